"""Runs one partition of a table of partial aggregates, by coordinating these classes.

AggregateStore   holds the rows
TableReplica     loads the changelog
TableChangelog   writes the changelog
TableRows        merges partial aggregates into the rows, and emits results
RowExpiry        finds expired rows in a table without windows
TableWindows     closes and deletes windows when `WindowRules` asks for it

Small batches are merged by `CombinedPartitions` for all partitions at once, before each partition commits.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.internal_formats import SourceTimes
from moldau.streams.aggregation.partial.row_expiry import RowExpiry
from moldau.streams.aggregation.partial.table_changelog import TableChangelog
from moldau.streams.aggregation.partial.table_replica import TableReplica
from moldau.streams.aggregation.partial.table_rows import ResultWriter, TableRows
from moldau.streams.aggregation.partial.table_windows import EarlyWriter, TableWindows
from moldau.streams.aggregation.partial.window_view import window_view
from moldau.streams.dsl.plan import TablePlan
from moldau.streams.dsl.topology import needs_old_values, needs_retractions
from moldau.streams.execution.changelog_writer import ChangelogWriter
from moldau.streams.execution.error_handling import ErrorPolicy
from moldau.streams.state.closed_windows import ClosedWindows
from moldau.streams.state.revision_horizon import RevisionHorizon
from moldau.streams.state.row_tuples import Row
from moldau.streams.state.snapshot_file import PendingSnapshot
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress


class TablePartition:
    """One partition of a table of partial aggregates. Call `resume` before using it."""

    def __init__(
        self,
        plan: TablePlan,
        changelog: ChangelogWriter,
        results: ResultWriter,
        early: EarlyWriter,
        policy: ErrorPolicy,
        inputs: Mapping[str, str],
        replica: TableReplica,
    ) -> None:
        """Set up a partition on a replica's store. `inputs` maps the input topics to their ids."""
        group = plan.what.group
        retracts = any(map(needs_retractions, plan.step.next))
        old_values = any(map(needs_old_values, plan.step.next))
        self.aggregator = aggregator = replica.aggregator
        self.changelog = changelog.topic
        self.partition = changelog.partition
        self.state = replica.store
        self._replica = replica
        # Windows close as if event time had reached at least this value. A rebuild sets it, to close the windows whose
        # results were already emitted.
        self.least_closing = UNKNOWN
        self.owns_total = False  # whether this partition holds the single row of a `group_all`
        self.horizon: RevisionHorizon | None = None  # that of the table's stage, which this partition stores
        self.times = SourceTimes()  # Tracks the time of each source partition, if the input is repartitioned.
        self.has_reports = False  # whether `times` has changed since the last commit; the caller sets it
        self._clock = policy.clock
        self._early = early
        self._has_merged = False  # whether `put_merged` was called since the last commit
        self._input: tuple[TimeProgress, int] | None = None  # the progress and `least_closing` of the last commit
        self._output = TimeProgress()
        self._log = TableChangelog(aggregator, changelog, inputs, retracts=retracts)
        self._rows = TableRows(aggregator, self.state, results, policy, self.partition, emits_old_values=old_values)
        self._expiry = None if group.ttl_ms is None else RowExpiry(self.state, group.ttl_ms)
        self._closings = ClosedWindows(group)
        self.view = window_view(self.state, aggregator, self._closings)  # includes uncommitted changes
        self._windows: TableWindows | None = None
        # These attributes describe the state as of the last commit.
        self.progress = TimeProgress()  # the time progress of the input
        self.queried = window_view(self.state.view, aggregator, self._closings)
        self.queried_before = UNKNOWN  # Queries treat windows that start before this time as closed.

    @property
    def offset(self) -> int:
        return self._log.offset

    @property
    def has_backlog(self) -> bool:
        """Whether some windows still have to be closed or deleted after the last commit."""
        return self._windows is not None and self._windows.has_backlog

    @property
    def is_idle(self) -> bool:
        """Whether the partition receives no records. Queries do not wait for an idle partition."""
        return self.progress.idle and self.progress.closing == UNKNOWN

    def resume(self, end: int, time: int, *, in_step: bool = False) -> None:
        """Start on the replica, which has the changelog up to `end`. Raise StateMismatch if it does not fit.

        `time` is the stream time of the source. It is used only if the input is not repartitioned. `in_step` is for
        `SourceTimes`.
        """
        stored = self._log.resume(self._replica, end)
        group = self.aggregator.what.group
        self.times = SourceTimes(stored.expected, stored.shown, in_step=in_step)
        if self.horizon is not None:
            self.horizon.restore(stored.horizon or ())
        if group.window is None:
            return
        if (final_before := stored.final_before) is None:  # An older checkpoint lacks this field, so derive it.
            time = self.times.progress().shown if stored.expected else time
            final_before = UNKNOWN if time == UNKNOWN else group.closed_before(time)
        self._closings.restore(final_before, stored.revisable, stored.expired, stored.cursor)
        self._windows = TableWindows(self._rows, self.view, self._log, self._closings, self._clock, self._early)
        self.state.committed()
        self.committed()

    def snapshot(self) -> PendingSnapshot:
        """Return a snapshot of the state as of the last commit."""
        return PendingSnapshot(self.offset, self.aggregator.columns_shape, self._checkpoint(), *self.state.contents())

    def as_replica(self) -> TableReplica | None:
        if not self.state.is_committed:
            return None
        self._replica.load_checkpoint(self._checkpoint())
        self._replica.has_shape = self._log.has_shape
        self.state.show_retired()
        return self._replica

    def _checkpoint(self) -> bytes:
        """Encode all state besides the rows."""
        checkpoint = self._log.checkpoint(self.times, self._closings, self.horizon)
        checkpoint.revisable = self._closings.revisable
        return msgspec.msgpack.encode(checkpoint)

    def only_merges(self, pane: int, progress: TimeProgress, now_ms: int) -> bool:
        """Return whether rows of a pane may be passed to `put_merged`, before a commit with these times."""
        if self._windows is not None:
            return self._windows.only_merges(pane, max(progress.closing, self.least_closing))
        return self._expiry is None or not self._expiry.is_scan_due(now_ms)

    def put_merged(self, rows: Sequence[Row], keys: Sequence[bytes], values: Sequence[bytes], now_ms: int) -> None:
        """Store rows that the caller has merged, and write their changelog records. The caller emits the results."""
        self._has_merged = True
        self.state.put_tuples(rows)
        self._log.put_encoded(keys, values)
        if self._windows is not None:
            self._windows.merged(rows, now_ms)
        elif self._expiry is not None:
            self._expiry.updated(now_ms)

    def emit(self, old: pl.DataFrame | None, changed: pl.DataFrame, headers: bytes | None) -> None:
        """Merge the rows of each window's panes, emit their results, and report the groups that fail."""
        before = None if old is None else self._rows.combined(old, self.view.combine)
        self._rows.emit(before, self._rows.combined(changed, self.view.combine), headers)

    def commit(self, added: pl.DataFrame | None, progress: TimeProgress, now_ms: int) -> TimeProgress:
        """Merge partial aggregates, and close the windows that have ended. Return the results' progress."""
        has_records = added is not None or self._has_merged
        if not (has_records or self.has_reports or self._is_due(progress, now_ms)):
            return self._output
        self._input = progress, self.least_closing
        if self._windows is None:
            self.progress = progress  # Even without windows, downstream joins need the time progress.
            self._commit_rows(added, now_ms)
        else:
            if progress.closing < self.least_closing:
                progress = progress._replace(closing=self.least_closing)
            self.progress = self._windows.rules.input_time(progress, now_ms, has_records=has_records)
            results = self._windows.commit(added, self.progress, now_ms)
            progress = TimeProgress(*results[:4], UNKNOWN if self.has_backlog else progress.read_ms)
        has_time = self.progress.shown != UNKNOWN or bool(self.horizon and self.horizon.stored and self.state.windows())
        self._log.save_checkpoint(
            self.times, self._closings, self.horizon, has_time=has_time, has_reports=self.has_reports
        )
        self._has_merged = self.has_reports = False
        self._output = progress
        return progress

    def _is_due(self, progress: TimeProgress, now_ms: int) -> bool:
        """Return whether new progress or a timer may give a commit without rows something to do."""
        if (progress, self.least_closing) != self._input:
            return True
        if self._windows is not None:
            return self._windows.is_due(now_ms)
        lacks_row = self.owns_total and self.aggregator.what.group.has_initial_row and not self.state.windows()
        return lacks_row or (self._expiry is not None and self._expiry.is_scan_due(now_ms))

    def committed(self) -> None:
        """Let queries see which windows the finished commit has closed."""
        if self._windows is not None:
            self.queried_before = self._windows.rules.closed_before

    def _commit_rows(self, added: pl.DataFrame | None, now_ms: int) -> None:
        """Update a table without windows: delete expired rows, merge `added`, and log and emit the changes."""
        if self._expiry is not None:
            expired = self._expiry.expired(added, now_ms)
            if expired is not None and expired.height:
                expired = expired.unique(self.aggregator.keys)
                self._log.delete(expired)
                self._rows.delete(expired)
            added = None if added is None else self._expiry.stamped(added, now_ms)
        if added is None and self.owns_total and self.aggregator.what.group.has_initial_row:
            added = None if self.state.windows() else self.aggregator.empty_total()
        if added is not None:
            old = self.state.get(added) if self._rows.emits_old_values else None
            changed = self._rows.merge(added)
            self._log.put(changed)
            self._rows.emit(old, changed)
