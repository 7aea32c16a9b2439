"""The stage of a stateful operator.

Each partition has a task with its own store and changelog, so that it can move to another process. Running a task has
a fixed cost of about a thousand rows. The operators of tables therefore run once for all partitions, as
`CombinedTasks`, unless the batch is large or a task has unfinished work.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import replace

import polars as pl

from moldau.streams.aggregation.columns import with_added_fields
from moldau.streams.columnar.owners import Owners, split_rows
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.plan import OperatorPlan
from moldau.streams.dsl.processors import ProcessNode
from moldau.streams.dsl.row_versions import computes_versions
from moldau.streams.dsl.table_lookups import TableLookupNode
from moldau.streams.dsl.tables import MatchNode, TableJoinNode
from moldau.streams.dsl.windowing import aggregation_of
from moldau.streams.engine.combined_tasks import CombinedTasks, InputRows
from moldau.streams.engine.frontiers import grouping_of
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.input_times import ProgressReport
from moldau.streams.engine.key_forms import SAMPLE_KEYS, key_forms
from moldau.streams.engine.operator_task import OperatorTask
from moldau.streams.engine.operator_traces import note_input
from moldau.streams.engine.stages.stage import Logs, Stage
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.errors import StateMismatch
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import ErrorPolicy
from moldau.streams.execution.operator import GROUP_KEY, VALUE, InputProgress, Sender
from moldau.streams.execution.recent_drops import RecentDrops
from moldau.streams.execution.source_offsets import Offsets
from moldau.streams.operators.captured_table import CapturedTable
from moldau.streams.operators.combinations import Combination, combination_of
from moldau.streams.state.formats import shuffle_format
from moldau.streams.state.formats.shuffle_format import ShuffleProgress
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress

COMBINED_ROWS = 256  # Up to this many rows per partition, one run for all partitions is faster.
_IDLE = TimeProgress(idle=True)
_TABLE_JOINS = (TableJoinNode, MatchNode, TableLookupNode)


def _unreported(policy: ErrorPolicy) -> ErrorPolicy:
    """Return a variant of an error policy that reports no drops and writes no dead letters.

    It is used for a step that the planner has duplicated, because the original step already reports the same records.
    """
    source = replace(policy.source, errors="skip", dead_letters=None) if policy.source.tolerant else policy.source
    return replace(policy, source=source, dropped=Counter(), recent=RecentDrops())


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
        self._key_forms = key_forms(plan.what) if type(plan.what) in _TABLE_JOINS else None
        self._awaits_tables = bool(plan.awaited_topics)
        is_relayed = any(shuffle.is_relay for shuffle in flow.shuffles)
        self._combination = None if is_relayed else combination_of(plan.what)
        self.has_timers = self._combination is None
        group = grouping_of(plan.step)
        self._follows_clock = isinstance(plan.what, ProcessNode) or (group is not None and group.follows_clock)
        self._combined: CombinedTasks | None = None
        self._shared: list[bytes | None] = []  # the values of `Combination.shared_keys` that `_combined` has read
        self._new: list[InputRows] = []
        self._unfinished: set[int] = set()  # the tasks that must run in the next commit
        self._reported: set[int] = set()  # the tasks with new progress
        self._inputs: dict[int, InputProgress] = {}
        self._results: dict[int, TimeProgress] = {}

    def open(self, partition: int, times: str, logs: Logs) -> None:  # noqa: ARG002
        log = logs[self.plan.changelog]
        task = OperatorTask(self.plan, self._flow, self._policies, self._changelog(partition), log, self._memory)
        task.owns_total = partition == self.total_partition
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
        return bool(self._unfinished) or self._follows_clock or super().needs_every_commit

    @property
    def pending_rows(self) -> int:
        """The number of rows that the next commit will process."""
        return sum(rows.frame.height for rows in self._new)

    # Input.

    def feed(self, owners: Owners, records: RecordColumns) -> None:
        assert isinstance(owners, int)
        for value in records.values:
            message = shuffle_format.decode_message(value or b"")
            sender = Sender(message.input, message.partition)
            if sender.input not in self.plan.inputs:
                raise StateMismatch(self.plan.what.name, "its repartition topic has records of a removed input")
            if isinstance(message, ShuffleProgress):
                self.report([owners], _decoded_report(message))
            else:
                self.tasks[owners].await_report(sender)
                self._reported.add(owners)
                self.add(self._checked(sender.input, shuffle_format.frame_from_bytes(message.rows)), owners, sender)

    def add(self, frame: pl.DataFrame, owners: Owners, sender: Sender) -> None:
        """Take rows for the next commit."""
        self.is_due = True
        self._handover.count(frame)
        if self._key_forms is not None and not self._key_forms.is_decided:
            keys = frame[GROUP_KEY]
            keys = keys.drop_nulls() if keys.null_count() else keys
            self._key_forms.add(sender.input, *keys.head(SAMPLE_KEYS).to_list())
        if causes := self._flow.policy.clock.causes:
            note_input(causes, self.plan.step, frame)
        self._new.append(InputRows(sender, frame, owners))

    def report(self, partitions: Collection[int], report: ProgressReport) -> None:
        """Tell partitions how far the tasks before them have advanced."""
        self.is_due = True
        self._reported.update(partitions)
        for partition in partitions:
            self.tasks[partition].report(report)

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
        written: set[int] = set()
        new: Sequence[InputRows] = self._new
        if (combined := self._combined_tasks()) is not None:
            new = combined.run(new, self._inputs[combined.partition], now_ms)
            written = combined.routed.changed
            combined.routed.changed = set()
        self._new = []
        due = self._distribute(new) | self._unfinished
        if self._combination is not None:
            for partition in reported - due:
                self._pass_progress(self.tasks[partition], self._combination)
        elif self._follows_clock or self._flow.policy.clock.checks_timers:
            due.update(self.tasks)
        else:
            due |= reported
        self._advance(due, now_ms)
        for partition in written - due:
            self.tasks[partition].write_changes()
        self._flow.commit(self._results, now_ms)

    def _take_reports(self) -> set[int]:
        """Update the input progress of the tasks that have new reports, and return their partitions."""
        reported = self._reported
        self._reported = set()
        previous = None
        for task in map(self.tasks.__getitem__, reported):
            # Tasks usually have the same reports. Combining them for each task would take quadratic time.
            if previous is None or task.times != previous.times:
                previous = task
                self._inputs[task.partition] = task.times.progress()
            self._inputs[task.partition] = self._inputs[previous.partition]
        for task in map(self.tasks.__getitem__, reported):
            task.progress = self._inputs[task.partition].combined
            task.times.watermark = task.progress.shown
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
            self._combined = CombinedTasks(tasks, combination, self._flow, self._policies)
            self._shared = shared
        return self._combined

    def _distribute(self, inputs: Sequence[InputRows]) -> set[int]:
        """Pass rows to their tasks, and return the partitions that got any."""
        if self._awaits_tables:
            ends = self._source_ends()
            for task in self.tasks.values():
                task.source_ends = ends
        partitions = set()
        for sender, frame, owners in inputs:
            for partition, rows in split_rows(frame, owners):
                self.tasks[partition].add(sender, rows)
                partitions.add(partition)
        return partitions

    def _pass_progress(self, task: OperatorTask, combination: Combination) -> None:
        """Derive the progress of a task that has no work from the progress of its input."""
        inputs = self._inputs[task.partition]
        progress = inputs.combined if combination.has_event_time else _IDLE
        if inputs.read_ms != UNKNOWN:
            progress = progress._replace(read_ms=inputs.read_ms)
        self._results[task.partition] = progress
        for shuffle in self._flow.shuffles:
            if shuffle.reports_offsets:
                shuffle.include(task.partition, task.input_offsets.combined())

    def _advance(self, due: set[int], now_ms: int) -> None:
        """Run tasks one by one."""
        budget = self._flow.policy.clock.budget
        self._unfinished = set()
        for task in [task for task in self.tasks.values() if task.partition in due] if due else ():
            partition = task.partition
            had_time = budget.has_time
            self._results[partition] = task.advance(self._inputs[partition], now_ms)
            is_waiting = isinstance(task.operator, CapturedTable) and task.operator.is_waiting
            if task.has_backlog or task.cancel_calls or is_waiting:
                self._unfinished.add(partition)
            if had_time and not budget.has_time:  # Let the other tasks go first in the next commit.
                self.tasks = {number: other for number, other in self.tasks.items() if other is not task} | {
                    partition: task
                }


def _decoded_report(message: ShuffleProgress) -> ProgressReport:
    time = TimeProgress(*message.progress, UNKNOWN if message.read_ms is None else message.read_ms)
    offsets = {(topic, at): offset for topic, at, offset in message.offsets}
    return ProgressReport.of(message.input, message.partitions, {message.partition: time}, {message.partition: offsets})
