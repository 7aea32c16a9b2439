"""Holds one partition of a stateful operator: restores its state, and writes its changelog."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.engine.input_times import InputTimes
from moldau.streams.engine.keyed_replica import KeyedReplica
from moldau.streams.engine.operator_services import StoreServices
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.engine.table_relay import TableRelay
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import ErrorPolicy
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import InputProgress, Operator, PartitionState
from moldau.streams.execution.source_offsets import InputOffsets
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.formats import shuffle_format
from moldau.streams.state.formats.shuffle_format import CHECKPOINT_KEY, OperatorCheckpoint
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.revision_horizon import RevisionHorizon
from moldau.streams.state.slotted_map import SLOTS_FORMAT
from moldau.streams.state.snapshot_file import PendingSnapshot
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class OperatorTask(StoreServices):
    """Holds one partition of an operator, and serves as that partition's context.

    The constructor restores the state, and raises StateMismatch if it does not fit the program.
    """

    def __init__(
        self,
        operator: Operator[Any],
        plan: OperatorPlan,
        flow: Subtopology,
        policies: Sequence[ErrorPolicy],
        changelog: ChangelogWriter,
        log: Changelog,
        memory: MemoryBudget,
    ) -> None:
        super().__init__(plan, changelog.partition, flow, policies)
        self._replica = KeyedReplica.restored(log, plan, memory)
        self.store = self._replica.store
        self._changelog = changelog
        self.offset = log.end  # All changelog records before this offset are included in the store.
        self._kept = self._replica.checkpoint  # the last checkpoint in the changelog
        stored = shuffle_format.decode_checkpoint(self._kept) if self._kept else OperatorCheckpoint("", UNKNOWN)
        self._shape = plan.layout.stored_shape(plan.what.shape)
        self._state_format = plan.what.state_format
        # A changelog keeps the format with which it began, so that processes of an older release can still share it.
        if stored.shape.endswith(SLOTS_FORMAT) or (self.traits.uses_slots and self._kept is None):
            self._state_format += SLOTS_FORMAT
            self.store.use_slots()
        if stored.shape.removesuffix(self._state_format) not in ("", self._shape, *plan.layout.earlier_shapes):
            raise StateMismatch(plan.what.name, f"it holds {stored.shape}, and the program needs {plan.what.shape}")
        self._labels = [plan.inputs[index].stored_label for index in sorted(plan.inputs)]
        if stored.labels != self._labels and sorted(stored.labels) == sorted(self._labels):
            raise StateMismatch(plan.what.name, f"its inputs were in another order: {', '.join(stored.labels)}")
        senders = {Sender(input, at): TimeProgress(shown, shown) for input, at, shown in stored.senders}
        offsets = InputOffsets.of(plan, stored.partitions)
        self.times = InputTimes(len(plan.inputs), stored.shown, stored.partitions, senders, offsets)
        self.progress = TimeProgress(stored.shown, stored.shown)  # the input's progress at the last commit
        self._stored_horizon = stored.horizon or []
        self._horizon: RevisionHorizon | None = None
        self.has_run = False
        self.has_unsaved_times = False  # whether the checkpoint lacks the latest progress
        self.relay = TableRelay(self, flow.shuffles, stored.relayed or {})
        self.state: PartitionState = operator.open(self)

    @property
    def input_offsets(self) -> InputOffsets:
        return self.times.offsets

    def share_horizon(self, horizon: RevisionHorizon | None) -> None:
        """Add this partition's stored horizon to that of its stage, and store that one from now on."""
        self._horizon = horizon
        if horizon is not None:
            horizon.restore(self._stored_horizon)

    def snapshot(self) -> PendingSnapshot:
        return self.store.snapshot(self.offset, self._shape, self._kept or b"")

    def as_replica(self) -> KeyedReplica | None:
        self._replica.checkpoint = self._kept
        return self._replica.if_committed()

    def _reached(self, offset: int) -> None:
        """Record that the changelog was written up to and including `offset`."""
        self.offset = offset + 1

    def begin(self) -> None:
        """Prepare for the operator's work in one commit."""
        self.has_backlog = False
        self.cancel_calls = None
        self.output_offsets = self.times.offsets.combined()

    def finish(self, progress: TimeProgress, inputs: InputProgress) -> TimeProgress:
        """Write the changelog after the operator has run. Return the progress of its results, with their read time."""
        for shuffle in self._flow.shuffles:
            shuffle.include(self.partition, {} if self.has_backlog or self.cancel_calls else self.output_offsets)
        # A checkpoint in which only the times have changed can wait, because the senders repeat them after a restart.
        is_due = self.write_changes() or self.relay.positions or self.clock.checks_timers or not self.has_run
        if is_due:
            self._write_checkpoint(is_used=bool(self._kept or self.times.partitions))
        self.has_unsaved_times = not is_due
        self.has_run = True
        read_ms = UNKNOWN if self.has_backlog else inputs.read_ms
        return progress if read_ms == progress.read_ms else progress._replace(read_ms=read_ms)

    def write_changes(self) -> bool:
        """Write the store's changes to the changelog, and return whether there were any."""
        keys, values = self.store.take_packed_changes()
        if not self._changelog.write(keys, values, self._reached):
            return False
        if self._kept is None:
            self._write_checkpoint(is_used=True)
        return True

    def _write_checkpoint(self, *, is_used: bool) -> None:
        """Write the state's schema and the senders' times if they have changed. An unused task writes nothing."""
        times = self.times
        senders = times.stored_senders()
        shape = self._shape + self._state_format
        relayed = self.relay.positions or msgspec.UNSET
        horizon = msgspec.UNSET if self._horizon is None else self._horizon.stored
        stored = shuffle_format.encode(
            OperatorCheckpoint(shape, times.watermark, times.partitions, senders, self._labels, relayed, horizon)
        )
        if is_used and stored != self._kept:
            self._kept = stored
            self._changelog.write([CHECKPOINT_KEY], [stored], self._reached)

    def close(self) -> None:
        if self.cancel_calls is not None:
            self.cancel_calls()
        self.store.close()
