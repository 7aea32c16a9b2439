"""The stage of a stateful operator.

Each partition has a task with its own store and changelog, so that it can move to another process. Running an operator
has a fixed cost of about a thousand rows. It therefore runs once for all tasks, unless the batch is large or a task has
unfinished work.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from operator import attrgetter

import numpy as np
import polars as pl

from moldau.streams.aggregation.columns import with_added_fields
from moldau.streams.columnar.owners import Owners, runs
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.row_versions import computes_versions
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.engine.combined_tasks import CombinedTasks
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.input_times import InputTimes, ProgressReport
from moldau.streams.engine.key_forms import SAMPLE_KEYS, key_forms
from moldau.streams.engine.operator_services import OperatorServices
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.engine.operator_traces import note_input
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.engine.step_horizons import step_horizon
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import ErrorPolicy
from moldau.streams.execution.input_rows import InputRows, Sender
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress
from moldau.streams.execution.recent_drops import RecentDrops
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.operators.factory import create_operator, traits_of
from moldau.streams.state.formats import shuffle_format
from moldau.streams.state.formats.shuffle_format import ShuffleChunk, ShuffleProgress
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.size_limit import SizeLimit
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

COMBINED_ROWS = 256  # Up to this many rows per partition, one run for all partitions is faster.
_IDLE = TimeProgress(idle=True)
_PARTITION = attrgetter("partition")
_DEFAULT_MESSAGE_BYTES = SizeLimit().message_bytes
_CACHED_BYTES = 256  # Only progress records are this small. Every partition gets the same ones.


def _unreported(policy: ErrorPolicy) -> ErrorPolicy:
    """Return a variant of an error policy that reports no drops and writes no dead letters.

    It is used for a step that the planner has duplicated, because the original step already reports the same records.
    """
    source = replace(policy.source, errors="skip", dead_letters=None) if policy.source.tolerant else policy.source
    return replace(policy, source=source, dropped=Counter(), recent=RecentDrops(), late_topic=None)


class OperatorStage(Stage):
    """Collects an operator's input, from memory and from its repartition topic, and runs it at the commit.

    `policies` has the error policy of each input. `changelog` returns a partition's writer. `source_ends` returns the
    end offsets of the topics that the operator waits for.
    """

    def __init__(
        self,
        plan: OperatorPlan,
        flow: Subtopology,
        policies: Sequence[ErrorPolicy],
        changelog: Callable[[int], ChangelogWriter],
        source_ends: Callable[[], Offsets],
        handover: Handover,
        memory: MemoryBudget,
    ) -> None:
        super().__init__([flow])
        self.plan = plan
        self.tasks: dict[int, OperatorTask] = {}
        self.total_partition = 0  # the partition that holds the single row of a `group_all`
        # Rows without a key cannot be traced to their partitions. That matters only for stored results of functions.
        self.combines_null_keys = False
        self.in_step: frozenset[int] = frozenset()  # see `InputTimes.in_step`
        self._horizon = step_horizon(plan.step)
        if computes_versions(plan.step):
            flow.policy = _unreported(flow.policy)
            policies = list(map(_unreported, policies))
        self._flow = flow
        self._policies = policies
        self._changelog = changelog
        self._source_ends = source_ends
        self._handover = handover
        self._memory = memory
        self._fields = {index: sender.what.fields for index, sender in plan.inputs.items()}
        self.traits = traits_of(plan.what)
        self._key_forms = key_forms(plan.what) if self.traits.joins_record_keys else None
        self._awaits_tables = bool(plan.awaited_topics)
        self._is_relayed = any(shuffle.is_relay for shuffle in flow.shuffles)
        self._combination = None if self._is_relayed else self.traits.combination
        self.has_timers = self.traits.has_timers or self._is_relayed
        self._services = OperatorServices(plan, 0, flow, policies)
        self.operator = create_operator(plan.what, self._services)
        self._combined: CombinedTasks | None = None
        self._shared: list[bytes | None] = []  # the values of `Combination.shared_keys` that `_combined` has read
        self._new: list[InputRows] = []
        self._unfinished: set[int] = set()  # the tasks that must run in the next commit
        self._reported: set[int] = set()  # the tasks with new progress
        self._inputs: dict[int, InputProgress] = {}
        self._results: dict[int, TimeProgress] = {}

    def open(self, partition: int, times: str, logs: Logs) -> None:  # noqa: ARG002
        log = logs[self.plan.changelog]
        changelog = self._changelog(partition)
        task = OperatorTask(self.operator, self.plan, self._flow, self._policies, changelog, log, self._memory)
        task.owns_total = partition == self.total_partition
        task.times.in_step = self.in_step
        task.share_horizon(self._horizon)
        self.tasks[partition] = task
        self._combined = None
        self.wake(partition)

    def close(self, partition: int) -> None:
        if task := self.tasks.pop(partition, None):
            task.close()
        self._combined = None
        self._unfinished.discard(partition)
        self._reported.discard(partition)
        self._results.pop(partition, None)

    def wake(self, partition: int) -> None:
        """Make the next commit run a task, even without input."""
        self.is_due = True
        self._unfinished.add(partition)
        self._reported.add(partition)

    def available(self) -> Iterable[int]:
        # The first fetch from the repartition topic makes the engine's caller look up the tables' end offsets.
        if self._awaits_tables and not self._source_ends():
            return ()
        return self.tasks.keys() - self.backlogged()

    def backlogged(self) -> set[int]:
        return {partition for partition in self._unfinished if self.tasks[partition].has_backlog}

    @property
    def awaits_calls(self) -> bool:
        return any(self.tasks[partition].cancel_calls for partition in self._unfinished)

    @property
    def needs_every_commit(self) -> bool:
        return bool(self._unfinished) or self.traits.follows_clock or super().needs_every_commit

    @property
    def pending_rows(self) -> int:
        """The number of rows that the next commit will process."""
        return sum(rows.frame.height for rows in self._new)

    # Input.

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        values = records.values
        for partition, start, stop in runs(owners, len(values)):
            (times,) = self._times_of([partition])
            for value in values[start:stop]:
                message = (_cached_message if len(value or b"") < _CACHED_BYTES else _message)(value or b"")
                if message.input not in self.plan.inputs:
                    raise StateMismatch(self.plan.what.name, "its repartition topic has records of a removed input")
                if isinstance(message, ProgressReport):
                    times.update(message)
                else:
                    times.await_report(Sender(message.input, message.partition))
                    frame = self._checked(message.input, shuffle_format.frame_from_bytes(message.rows))
                    self.add(frame, partition, message.input, message.partition)

    def add(self, frame: pl.DataFrame, owners: Owners, input: int, senders: Owners) -> None:
        """Take rows for the next commit."""
        self.is_due = True
        self._handover.count(frame)
        if self._key_forms is not None and not self._key_forms.is_decided:
            keys = frame[GROUP_KEY]
            keys = keys.drop_nulls() if keys.null_count() else keys
            self._key_forms.add(input, *keys.head(SAMPLE_KEYS).to_list())
        if causes := self._flow.policy.clock.causes:
            note_input(causes, self.plan.step, self.traits, frame)
        self._new.append(InputRows(input, frame, owners, senders))

    def report(self, partitions: Collection[int], report: ProgressReport) -> None:
        """Tell partitions how far the tasks before them have advanced."""
        for times in self._times_of(partitions):
            times.update(report)

    def await_silent_senders(self) -> None:
        for times in self._times_of(self.tasks):
            times.await_silent()

    def _times_of(self, partitions: Collection[int]) -> Iterable[InputTimes]:
        """Return the reports of these partitions for an update. No other partition shares the returned objects."""
        self.is_due = True
        self._reported.update(partitions)
        if len(partitions) == len(self.tasks):
            return {id(task.times): task.times for task in self.tasks.values()}.values()
        tasks = [self.tasks[partition] for partition in partitions]
        shared = {id(task.times): task.times for task in tasks}
        copies = {number: times.copy() for number, times in shared.items()}
        for task in tasks:
            task.times = copies[id(task.times)]
        return copies.values()

    def _checked(self, input: int, frame: pl.DataFrame) -> pl.DataFrame:
        """Return an input's rows, adapted to an edit of the aggregation's columns if there was one.

        Raise StateMismatch if they lack columns that the operator needs.
        """
        fields = self._fields[input]
        if self.plan.layout.is_edited and (aggregation := aggregation_of(self.plan.step)):
            frame = with_added_fields(frame, aggregation)
        if missing := set([VALUE] if fields is None else fields).difference(frame.columns):
            lacking = "whole values" if fields is None else ", ".join(sorted(missing))
            reason = f"records repartitioned by an earlier version of the program lack {lacking}"
            raise StateMismatch(self.plan.what.name, f"{reason}; run that version with --once first")
        return frame

    # Work.

    def commit(self, now_ms: int) -> None:
        reported = self._take_reports()
        if self._horizon is not None and self.tasks:
            self._horizon.note_rows(self._new, [self._inputs[partition] for partition in self.tasks], now_ms)
        written: set[int] = set()
        new: Sequence[InputRows] = self._new
        if (combined := self._combined_tasks()) is not None:
            new = combined.run(new, self._inputs[combined.partition], now_ms)
            written = combined.routed.changed
            combined.routed.changed = set()
        self._new = []
        due = self._unfinished.union(*(_partitions(rows.owners) for rows in new))
        if self._combination is not None:
            for partition in reported - due:
                self._pass_progress(self.tasks[partition])
        else:
            due |= reported
            if self.traits.follows_clock or (self.has_timers and self._services.clock.checks_timers):
                due.update(self._timed_partitions(now_ms))
        self._unfinished = set()
        for tasks, inputs in self._runs(due, new) if due else ():
            self._advance(tasks, inputs, now_ms)
        for partition in written - due:
            self.tasks[partition].write_changes()
        self._flow.commit(self._results, now_ms)

    def _timed_partitions(self, now_ms: int) -> Iterator[int]:
        """Yield the partitions that have work without new input."""
        saves_times = self._services.clock.checks_timers
        for partition, task in self.tasks.items():
            if task.state.is_due(now_ms) or (saves_times and task.has_unsaved_times):
                yield partition

    def _take_reports(self) -> set[int]:
        """Update the input progress of the tasks that have new reports, and return their partitions."""
        reported = self._reported
        self._reported = set()
        # Tasks usually have the same reports. Combining them for each task would take quadratic time.
        known: list[tuple[InputTimes, InputProgress]] = []
        for task in map(self.tasks.__getitem__, reported):
            own = task.times
            if (equal := next((pair for pair in known if pair[0] is own or pair[0] == own), None)) is None:
                known.append(equal := (own, own.progress()))
            task.times, self._inputs[task.partition] = equal
            task.progress = equal[1].combined
        for times, progress in known:
            times.watermark = progress.combined.shown
        return reported

    def _combined_tasks(self) -> CombinedTasks | None:
        """Return the instance that runs for all partitions, or None if the tasks must run one by one."""
        combination = self._combination
        tasks = self.tasks
        if combination is None or self._unfinished or self.pending_rows > COMBINED_ROWS * len(tasks):
            return None
        if all(isinstance(rows.owners, int) and rows.owners == self._new[0].owners for rows in self._new):
            return None
        needs_keys = combination.shared_keys or not self.combines_null_keys
        if needs_keys and any(rows.frame[GROUP_KEY].null_count() for rows in self._new):
            return None
        shared = [
            value for key in combination.shared_keys for value in {task.store.get(key) for task in tasks.values()}
        ]
        if len(shared) > len(combination.shared_keys):
            return None
        if self._combined is None or shared != self._shared:
            self._combined = CombinedTasks(self.operator, tasks, combination, self._flow, self._policies)
            self._shared = shared
        return self._combined

    def _pass_progress(self, task: OperatorTask) -> None:
        """Derive the progress of a task that has no work from the progress of its input."""
        inputs = self._inputs[task.partition]
        progress = inputs.combined if self.traits.has_event_time else _IDLE
        if inputs.read_ms != UNKNOWN:
            progress = progress._replace(read_ms=inputs.read_ms)
        self._results[task.partition] = progress
        for shuffle in self._flow.shuffles:
            if shuffle.reports_offsets:
                shuffle.include(task.partition, task.input_offsets.combined())

    def _runs(self, due: set[int], new: Sequence[InputRows]) -> list[tuple[list[OperatorTask], Sequence[InputRows]]]:
        """Divide the due tasks into the groups that run together, and return each group with its rows."""
        is_small = sum(rows.frame.height for rows in new) <= COMBINED_ROWS * len(self.tasks)
        may_combine = is_small and self.operator.combines_partitions
        groups: list[list[OperatorTask]] = []
        for task in (task for task in self.tasks.values() if task.partition in due):
            group = self._group_for(task, groups) if may_combine and not task.has_backlog else None
            if group is None:
                groups.append([task])
            else:
                group.append(task)
        if (limit := self._services.clock.size_limit.message_bytes) < _DEFAULT_MESSAGE_BYTES:
            new = [piece for rows in new for piece in _pieces(rows, limit // 2)]
        if len(groups) == 1:
            return [(groups[0], new)]
        by_partition = defaultdict(list)
        for rows in new:
            for owner, sender, frame in rows.frames():
                by_partition[owner].append(InputRows(rows.input, frame, owner, sender.partition))
        return [(group, [rows for task in group for rows in by_partition[task.partition]]) for group in groups]

    def _group_for(self, task: OperatorTask, groups: Iterable[list[OperatorTask]]) -> list[OperatorTask] | None:
        """Return a group whose tasks have the same input progress as this task, and no backlog."""
        own = self._inputs[task.partition]
        for group in groups:
            other = self._inputs[group[0].partition]
            if not group[0].has_backlog and (other is own or other == own):
                return group
        return None

    def _advance(self, tasks: list[OperatorTask], inputs: Sequence[InputRows], now_ms: int) -> None:
        """Run the operator once for a group of tasks, and write their changelogs."""
        services = self._services
        budget = services.clock.budget
        had_time = budget.has_time
        tasks.sort(key=_PARTITION)
        services.select([task.partition for task in tasks])
        ends = self._source_ends() if self._awaits_tables else {}
        for task in tasks:
            task.source_ends = ends
            task.begin()
        if self._is_relayed:
            (task,) = tasks
            task.relay.advance(frame for rows in inputs for _, _, frame in rows.frames())
        progress = self._inputs[services.partition]
        states = {task.partition: task.state for task in tasks}
        own = progress if self._horizon is None else self._horizon.for_operator(progress)
        results = self.operator.advance(states, inputs, own, now_ms)
        for task, result in zip(tasks, results, strict=True):
            task.has_backlog |= services.has_backlog
            self._results[task.partition] = task.finish(result, progress)
            if task.has_backlog or task.cancel_calls or task.state.is_waiting:
                self._unfinished.add(task.partition)
        if had_time and not budget.has_time:  # Let the other tasks go first in the next commit.
            last = {task.partition: task for task in tasks}
            self.tasks = {number: task for number, task in self.tasks.items() if number not in last} | last


def _partitions(owners: Owners) -> Iterable[int]:
    return [owners] if isinstance(owners, int) else np.bincount(owners).nonzero()[0].tolist()


def _pieces(rows: InputRows, most_bytes: int) -> Iterator[InputRows]:
    """Split rows into pieces of about `most_bytes`.

    An operator may store a frame as one value, and stores split their values only for the default record size.
    """
    for owner, sender, frame in rows.frames():
        for piece in frame.iter_slices(max(1, most_bytes // shuffle_format.row_bytes(frame))):
            yield InputRows(rows.input, piece, owner, sender.partition)


def _message(data: bytes) -> ShuffleChunk | ProgressReport:
    """Decode a record of a repartition topic."""
    message: ShuffleChunk | ShuffleProgress = shuffle_format.decode_message(data)
    if not isinstance(message, ShuffleProgress):
        return message
    time = TimeProgress(*message.progress, UNKNOWN if message.read_ms is None else message.read_ms, message.drained)
    offsets = {(topic, at): offset for topic, at, offset in message.offsets}
    return ProgressReport.of(message.input, message.partitions, {message.partition: time}, {message.partition: offsets})


_cached_message = lru_cache(1024)(_message)
