"""Tracks which partitions this process owns in its consumer group, and opens and closes their tasks.

confluent-kafka's consumer runs the group protocol. Its partitions stay paused, because the bulk reader fetches them.

During a rebalance, the tasks that stay in this process keep their state. While new tasks restore their state, the
existing tasks get regular turns to work. With the eager `range` assignor, however, all tasks pause until the new
assignment is known. See `assignors`.

With standbys, a new process loads all state before it joins, and the stores of revoked tasks are kept. See `standbys`.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Protocol

from confluent_kafka import OFFSET_INVALID, Consumer, TopicPartition

from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.diagnostics.authorization_errors import GROUP, authorization_error
from moldau.client.groups.group_admin import CLASSIC, describe_group
from moldau.client.model import MemberDescription
from moldau.client.pipeline.reports import RestoreProgress
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.runtime.assignors import STRATEGY, TaskAssignor
from moldau.streams.runtime.input_partitions import PartitionWatch, keyed_topics, more_partitions
from moldau.streams.runtime.offset_metadata import OffsetMetadataCodec, has_ignored, start_offset, stored_frontiers
from moldau.streams.runtime.process_identity import ProcessIdentity
from moldau.streams.runtime.queries.peers import client_id_with_address
from moldau.streams.runtime.standbys import Standbys
from moldau.streams.runtime.state_restorer import RestoreInterrupted, StateRestorer
from moldau.streams.runtime.warm_start import WarmStart
from moldau.streams.runtime.worker_context import WorkerContext
from moldau.streams.state.changelog import Changelog

logger = logging.getLogger("moldau.streams")

_REQUEST_TIMEOUT_S = 30.0
_SESSION_TIMEOUT_MS = 9000  # how long until other processes take over from a killed process
# A member learns of a rebalance from its heartbeat. With standbys, that is most of the pause in a handover.
_HEARTBEAT_MS = 1000
_STANDBY_HEARTBEAT_MS = 200
# librdkafka joins at most once a second, and a partition moves only in the second of two rebalances.
_REJOIN_S = 1.0
_RESTORE_SLICE_S = 0.3  # a restore pauses after this long, so that the open tasks can work for one commit interval
# How long a new member without partitions waits for a second rebalance. In the first rebalance, the previous owners
# only give up the partitions.
_SECOND_ROUND_S = 3.0
# How long to wait for members with another assignor to leave. This is longer than a killed member usually stays in the
# group.
_REJECTED_S = 60.0
_RENEW_OFFSETS_S = 30.0  # commit at least this often, so that offsets cannot expire


class TaskRunner(Protocol):
    """What a rebalance needs from the session that runs the tasks."""

    def commit(self) -> bool:
        """Commit the pending work, and return whether there was any."""

    def pause_backlogged(self) -> None: ...

    def work_for_an_interval(self) -> None: ...

    def earliest(self, places: Iterable[Partition]) -> dict[Partition, int]:
        """Return the log start offset of each partition."""

    def start_reading(self, place: Partition, offset: int, log_start: int) -> None: ...

    def stop_reading(self, gone: set[Partition]) -> None: ...

    def expect_work(self, within_s: float) -> None: ...


class GroupMembership:
    """Takes part in the program's consumer group, and opens and closes tasks as partitions move."""

    def __init__(
        self, worker: WorkerContext, runner: TaskRunner, identity: ProcessIdentity, assignor: TaskAssignor
    ) -> None:
        self._assignor = assignor
        self.is_cooperative = assignor.is_cooperative
        self._app = worker.plan.app
        self._worker = worker
        self._runner = runner
        self._identity = identity
        group = worker.connection.settings.get("group.id", self._app)
        if self.is_cooperative and group != self._app:  # each assignment would wait for the app's group forever
            raise ConfigError(f"remove group.id={group}: a program's consumer group has its name, {self._app}")
        client_id = assignor.client_id(worker.connection.settings.get("client.id", "moldau"))
        client_id = client_id_with_address(client_id, worker.options.application_server)
        member = worker.connection.with_settings({"client.id": client_id, STRATEGY: assignor.strategy})
        self._consumer: Consumer = member.consumer(
            {
                "group.id": self._app,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "isolation.level": "read_committed",
                "session.timeout.ms": _SESSION_TIMEOUT_MS,
                "heartbeat.interval.ms": _STANDBY_HEARTBEAT_MS if worker.has_standbys else _HEARTBEAT_MS,
                "fetch.wait.max.ms": 100,
                "queued.max.messages.kbytes": 1024,
            }
        )
        self._engine: StreamEngine
        self.ids: OffsetMetadataCodec
        self.watch: PartitionWatch
        self.confirm_state: Callable[[], None] = lambda: None  # raises if a rebuild has replaced the state
        self._assigned: list[Partition] | None = None  # a new assignment that is not initialized yet
        self._owned: set[Partition] = set()  # the owned partitions; used only with cooperative rebalances
        self._joined_as = ""  # the member id of the last assignment
        # The member id for which `TaskAssignor.check` last ran. The check runs again when the id changes.
        self._checked_as = ""
        self._rejected_s = 0.0  # when the group began to reject this process
        self.problem = ""  # why the group rejects this process
        self._renew_s = time.monotonic() + _RENEW_OFFSETS_S
        self._is_revoked = False  # true while an eager rebalance is in progress
        self._is_closing = False
        self._is_revoking = False  # true while tasks work inside the consumer's callback
        self._slice_due_s = 0.0
        self._is_lost = False
        self._restorer: StateRestorer | None = None
        self._standbys: Standbys | None = None
        self.open: set[Partition] = set()  # the partitions that have a task
        # True if this member is sure that it owns the partitions in `open`. It is false during a rebalance.
        self.owns_partitions = False
        self._stored_offsets: dict[Partition, int] = {}  # the group's offsets, as last read or committed here

    @property
    def is_running(self) -> bool:
        """Whether this member owns its partitions and has restored their state."""
        return self.owns_partitions and self._restorer is None

    @property
    def restore_progress(self) -> RestoreProgress | None:
        restorer = self._restorer
        catching_up = None if self._standbys is None else self._standbys.progress
        return catching_up or (None if restorer is None else restorer.progress)

    @property
    def member(self) -> str:
        """The member id, or "" if there is none. The threads that serve queries may read it too."""
        # Do not call the consumer while another thread closes it. Older versions of confluent-kafka would crash.
        try:
            return "" if self._is_closing else self._consumer.memberid() or ""
        except RuntimeError:  # the consumer was closed after the check of `_is_closing`
            return ""

    @property
    def must_renew_offsets(self) -> bool:
        """Whether a commit is due even without records.

        With the cooperative assignor, the group subscribes to only one input topic. The broker expires the offsets of
        the other topics unless they are committed regularly.
        """
        return bool(self._assignor.anchor and self.open) and time.monotonic() >= self._renew_s

    def to_commit(self, changed: set[Partition]) -> set[Partition]:
        """Return the partitions whose offsets a transaction must include, given those that have changed.

        Any task may have written, and its next owner must wait for the transaction. That owner waits for the offsets of
        all its partitions, so one partition with the task's number is enough.
        """
        anchor = self._assignor.anchor
        if not anchor or self.must_renew_offsets or len(self.open) < len(self._owned):
            return self.open
        changed = changed & self.open
        uncovered = set(range(self._engine.partitions[anchor])).difference([number for _, number in changed])
        return changed | self.open.intersection([(anchor, number) for number in uncovered])

    def committed(self, positions: Collection[TopicPartition]) -> None:
        """Remember the offsets that were just committed."""
        self._stored_offsets |= {(entry.topic, entry.partition): entry.offset for entry in positions}
        if len(positions) == len(self.open):
            self._renew_s = time.monotonic() + _RENEW_OFFSETS_S

    def fetch_committed(self, place: Partition) -> int:
        """Fetch the group's current offset for a partition. Raise KafkaException if the request fails."""
        (stored,) = self._fetch_offsets([place])
        return stored.offset

    def _fetch_offsets(self, places: Iterable[Partition]) -> list[TopicPartition]:
        """Fetch the group's offsets. Raise KafkaError inside a rebalance callback, where that would end the process."""
        if self._is_revoking:
            raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS, "the group's offsets are needed during a rebalance")
        return self._consumer.committed([TopicPartition(*place) for place in places], _REQUEST_TIMEOUT_S)

    def subscribe(self, engine: StreamEngine) -> None:
        """Begin to join the group. With standbys, catch up with the other processes first."""
        self._engine = engine
        keyed = {topic: engine.partitions[topic] for topic in keyed_topics(engine.plan)}
        self.ids = OffsetMetadataCodec(engine.plan, engine.topic_ids, keyed)
        self.watch = PartitionWatch(self._worker.connection, engine.plan, engine.partitions)
        if self._worker.has_standbys:
            self._standbys = Standbys(self._worker, engine)
            start = WarmStart(self._worker, self._identity, self._assignor, self._members)
            start.run(self._standbys, report=partial(setattr, self, "problem"))
            if self._worker.stopping.is_requested:
                return
        # Joining would take partitions from a process that works alone, and so make its views inconsistent. A killed
        # predecessor is still a member, and is removed only after the join.
        if self._assignor.sole_partition is not None and not self._identity.predecessor:
            self._assignor.check(self._members())
        topics = self._assignor.subscription
        self._consumer.subscribe(topics, on_assign=self._assign, on_revoke=self._revoke, on_lost=self._lose)

    def follow_standbys(self) -> None:
        """Update the standbys, if there are any. Call this between transactions."""
        if self._standbys is not None:
            self._standbys.follow(self.open)

    def _members(self) -> Sequence[MemberDescription]:
        """Return the group's members. If they are unknown, return none, and leave any error to the join."""
        try:
            return describe_group(self._worker.connection, self._app, CLASSIC).members
        except KafkaError:
            return []

    def poll(self) -> None:
        """Run rebalances and open the tasks of new partitions. Raise KafkaError if the partitions are lost."""
        self._poll_group()
        if self._is_lost:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "our partitions were reassigned to other members")
        if self._assigned is not None:
            self._begin()

    def metadata(self) -> Any:
        """Return the group metadata for a transaction's offsets. Raise KafkaError if this member has expired."""
        # Check the member id here. If it were empty, the broker would accept the offsets without checking the
        # generation.
        if self.member != self._joined_as:
            raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "our partitions were reassigned to other members")
        return self._consumer.consumer_group_metadata()

    def close(self) -> None:
        self.owns_partitions = False  # do not commit when closing revokes the partitions
        self._is_closing = True
        self._consumer.close()
        if self._standbys is not None:
            self._standbys.close()

    def _poll_group(self) -> None:
        """Poll the consumer, which runs rebalances, and handle a rejection by the group.

        Other errors are ignored: they are transient, or will fail a later request.
        """
        # If this process replaces a killed one, remove the old member only after this process has begun to join.
        # Otherwise the group would become empty, and would wait for group.initial.rebalance.delay.ms.
        if self._identity.predecessor and (self.member or self.problem):
            self._identity.remove_predecessor(self._worker.connection)
        message = self._consumer.poll(0)
        denied = message and authorization_error(message.error(), "read", GROUP, self._app)
        if denied:
            raise denied
        error = None if message is None else message.error()
        # This error is also returned when a tenant has reached its limit on groups.
        if error is not None and error.code() == ErrorCode.GROUP_MAX_SIZE_REACHED:
            raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, f"cannot join group {self._app}: {error.str()}")
        if error is not None and error.code() == ErrorCode.INCONSISTENT_GROUP_PROTOCOL:
            self._wait_for_admission()

    def _wait_for_admission(self) -> None:
        """Warn that the group rejects this process, and raise KafkaError if that lasts too long.

        Meanwhile the consumer keeps trying to join.
        """
        if not self.problem:
            self._rejected_s = time.monotonic()
            self.problem = (
                f"group {self._app} is being rebuilt, or has members that do not use "
                f"{STRATEGY}={self._assignor.strategy}: this process starts when they have stopped. If they run a "
                "later release than 0.2, you can join them now by giving this process their strategy"
            )
            logger.warning("%s", self.problem)
        elif time.monotonic() - self._rejected_s > _REJECTED_S:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, self.problem)

    def _assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Record a new assignment. `poll` opens its tasks after this callback has returned."""
        (consumer.incremental_assign if self.is_cooperative else consumer.assign)(partitions)
        joined_before = self._joined_as
        self._joined_as = self.member
        self._identity.joined(self._joined_as)
        self.problem = ""
        self._engine.clock.rebalances += 1
        consumer.pause(partitions)  # the bulk reader fetches them
        assigned = self._tasks(partitions)
        if self.is_cooperative:
            self._owned.update(assigned)
            self._runner.expect_work(0 if self._owned else _SECOND_ROUND_S)
            if assigned or not self._owned:  # an unchanged assignment must not interrupt a restore
                self._assigned = list(self._owned)
            return
        self._assigned = assigned
        self._is_revoked = False
        # Close the tasks of moved partitions at once. Another member may process such a partition and later give it
        # back, and the state in memory would then be stale.
        # If the member id has changed, this member expired during the rebalance, which no callback reports. Any
        # partition may have moved meanwhile, so close all tasks.
        self._release(self.open.difference(assigned if self._joined_as == joined_before else ()))

    def _revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Commit the pending work, and give up the revoked partitions."""
        # Make no blocking consumer call here: confluent-kafka would abort the process at this poll's next callback.
        if self.is_running and self._standbys is not None and self.is_cooperative and self._tasks(partitions):
            self._work_until_rejoin()
        if self.owns_partitions:
            self._runner.commit()
        if not self.is_cooperative:
            self.owns_partitions = False
            self._is_revoked = True
            self._assigned = None
            consumer.unassign()
            return
        if not self._is_closing:  # when closing, keep the state for the last snapshot and for queries
            self._owned.difference_update(self._tasks(partitions))
            self._assigned = list(self._owned)
            self._release(self.open - self._owned)
        consumer.incremental_unassign(partitions)

    def _work_until_rejoin(self) -> None:
        """Keep running the revoked tasks until the consumer can rejoin. No other member can have them before that."""
        until_s = time.monotonic() + _REJOIN_S
        self._is_revoking = True
        try:
            while time.monotonic() < until_s and not self._worker.stopping.is_requested:
                self._runner.work_for_an_interval()
        finally:
            self._is_revoking = False

    def _lose(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        # Do not commit. Other members reprocess the uncommitted records, and may already have done so.
        if self.is_cooperative:
            consumer.incremental_unassign(partitions)
        else:
            consumer.unassign()
        self.owns_partitions = False
        self._is_lost = True

    def _tasks(self, partitions: list[TopicPartition]) -> list[Partition]:
        return self._assignor.tasks((entry.topic, entry.partition) for entry in partitions)

    def _release(self, gone: set[Partition]) -> None:
        """Stop reading these partitions and close their tasks."""
        self._runner.stop_reading(gone)
        if self._standbys is not None and gone:
            self._standbys.keep(gone)
        for place in gone:
            self._engine.close(*place)
        self.open -= gone

    def _begin(self) -> None:
        """Restore and open the tasks of newly assigned partitions. Tasks that are already open keep their state."""
        # Open joined tables before their streams, because a stream may start working while other partitions are being
        # restored.
        new = sorted(set(self._assigned or ()) - self.open, key=lambda at: (not self._engine.is_replayed(at[0]), at))
        self._assigned = None
        if self.is_cooperative and self._checked_as != self._joined_as:
            self._assignor.check(describe_group(self._worker.connection, self._app, CLASSIC).members)
            self._checked_as = self._joined_as
        if self.open and not self.owns_partitions and not self.is_cooperative:
            self.check_offsets()
        if not new:
            self.owns_partitions = True
            return
        grown = {topic for topic, partition in new if partition >= self._engine.partitions[topic]}
        if grown:
            raise more_partitions(sorted(grown))
        if self.owns_partitions:
            self._runner.commit()  # commit first, because the restore may exceed the transaction timeout
            self._runner.pause_backlogged()
        elif self.open:
            self.owns_partitions = True
        # A spare restores all tasks before it starts, because working with only some would make its views inconsistent.
        if not self.open or self._assignor.sole_partition is not None:
            self.owns_partitions = False
        self._check_keyed_topics()
        self.confirm_state()
        self._slice_due_s = time.monotonic() + _RESTORE_SLICE_S
        known = self._fetch_offsets(new)
        metadata = {place: stored.metadata or "" for place, stored in zip(new, known, strict=True)}
        offsets = {place: stored.offset for place, stored in zip(new, known, strict=True)}
        self._engine.start_offsets |= {(at.topic, at.partition): start_offset(at.metadata or "") for at in known}
        self._engine.stored_frontiers |= {(at.topic, at.partition): stored_frontiers(at.metadata or "") for at in known}
        # Use a short wait, because a fetch at the end of one changelog delays the fetch of the next changelog.
        reader = BulkReader(self._worker.connection, max_wait_ms=10)
        self._restorer = StateRestorer(reader, self._poll_while_restoring, self._engine.formats.restored_with_schemas)
        try:
            with closing(self._restorer):
                self._restore(self._restorer, metadata, offsets)
            self._restorer.log_result()
        except RestoreInterrupted:
            return
        finally:
            self._restorer = None
        self.owns_partitions = True
        logger.info("assigned %d partitions of %d topics", len(self.open), len({topic for topic, _ in self.open}))

    def check_offsets(self) -> None:
        """Raise KafkaError if the group's offsets no longer match the state in memory.

        This member can miss a whole rebalance without noticing. Meanwhile, another member may have processed this
        member's partitions and committed later offsets.
        """
        for stored in self._fetch_offsets(self.open):
            if stored.offset != self._stored_offsets[stored.topic, stored.partition]:
                reason = f"another member has read {stored.topic} meanwhile, or the cluster was restored from a backup"
                raise KafkaError(ErrorCode.ILLEGAL_GENERATION, reason)

    def _check_keyed_topics(self) -> None:
        """Raise KeysMoved if partitions were added to a topic whose keys must stay in their partitions.

        The check always reads the metadata of partition 0's committed offset, even if another process owns that
        partition. This process's own partitions may all be new, and then have no committed offsets to check.
        """
        if firsts := [(topic, 0) for topic in self.ids.keyed]:
            for stored in self._fetch_offsets(firsts):
                self.ids.times(stored.topic, stored.metadata or "")

    def _restore(
        self, restorer: StateRestorer, metadata: dict[Partition, str], committed: dict[Partition, int]
    ) -> None:
        """Restore and open the tasks of these partitions, one after the other.

        Raise RestoreInterrupted after a rebalance or a stop request. The tasks that were completely restored stay open.
        """
        times = {place: self.ids.times(place[0], metadata[place]) for place in committed}
        logs = {place: [(log, place[1]) for log in self._engine.logs(place[0])] for place in committed}
        needed = set[Partition]().union(*logs.values())
        warm = set() if self._standbys is None else self._standbys.finish(needed, self._poll_while_restoring)
        state = restorer.changelogs(needed - warm, self._worker.snapshots, self._engine.shape)
        first = self._runner.earliest(committed)
        for place, offset in committed.items():
            if self._standbys is not None:
                state |= {log: self._standbys.hand_over(log) for log in warm.intersection(logs[place])}
            self._open_task(place, times[place], {log[0]: state[log] for log in logs[place]})
            for log in self._engine.sent.keys() & logs[place]:
                # In a rolling upgrade, the last commit may come from a program version that does not write this
                # changelog. The results stored in it are then outdated, so discard them.
                if has_ignored(metadata[place], log[0]):
                    self._engine.sent[log].store.delete_range(b"")
            self._worker.incomplete.restore(place[0], metadata[place])
            start = first[place] if offset == OFFSET_INVALID else offset
            if self._engine.is_replayed(place[0]):
                start = state[place].end
            self._runner.start_reading(place, start, first[place])
            self._stored_offsets[place] = offset
            self.open.add(place)
        if warm:
            logger.info("took over %d of %d changelogs from standbys", len(warm), len(needed))

    def _open_task(self, place: Partition, times: str, logs: dict[str, Changelog]) -> None:
        """Open a task. If that fails, also close the standbys that it has not taken yet."""
        try:
            self._engine.open(*place, times, logs)
        except BaseException:
            for log in logs.values():
                log.close()
            raise

    def _poll_while_restoring(self) -> None:
        """Keep the membership alive during a restore, and let the open tasks work at intervals.

        Raise RestoreInterrupted after a rebalance or a stop request.
        """
        self._consumer.poll(0)
        if self._worker.stopping.is_requested or self._assigned is not None or self._is_revoked or self._is_lost:
            raise RestoreInterrupted
        if self.owns_partitions and self.open and time.monotonic() >= self._slice_due_s:
            self._runner.work_for_an_interval()
            self._slice_due_s = time.monotonic() + _RESTORE_SLICE_S
