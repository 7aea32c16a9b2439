"""Follows the commits of a program, and compares its views with DuckDB's results at the committed input offsets."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Any, NamedTuple

from tests.streams.consistency.workloads import Input, Rows, Workload

Partition = tuple[str, int]
Change = tuple[bytes | None, bytes | None]  # a record's key and value


class Commit(NamedTuple):
    offsets: Mapping[Partition, int]
    changes: Mapping[str, Sequence[Change]]  # by view; a view without changes is left out
    is_alone: bool  # whether its process owned all partitions
    is_finished: bool = False  # whether it is known to have left no work for later commits


class CommitChecker:
    """Checks each commit of a process that is alone. The commits of several processes are only applied."""

    def __init__(self, workload: Workload) -> None:
        self.offsets: dict[Partition, int] = {}
        self.checked_writes = 0  # the number of checked commits that changed a view
        self._workload = workload
        self._sources: dict[tuple[Partition, int], Any] = {}
        self._views: dict[str, Rows] = {view: {} for view in workload.views}
        self._compared_at: dict[str, int] = {}  # for each view that was right: how many records had been read

    def sent(self, record: Input, offset: int) -> None:
        if record.source is not None:
            self._sources[(record.topic, record.partition), offset] = record.source

    def lost(self, place: Partition, offset: int) -> None:
        """Forget an input record that was deleted before the program read it."""
        self._sources.pop((place, offset), None)

    def add(self, commit: Commit) -> None:
        """Apply the next commit. Raise AssertionError if it is wrong."""
        self.offsets |= commit.offsets
        is_checked = commit.is_alone and not self._workload.waits
        for view, changes in commit.changes.items():
            if is_checked and view not in self._workload.with_each_change:
                self._require_net_changes(view, changes)
            self._views[view] = _applied(self._views[view], changes)
            self._compared_at.pop(view, None)
        if is_checked:
            self.compare(self._views if commit.is_finished else self._related(commit.changes))
            self.checked_writes += bool(commit.changes)

    def compare(self, views: Collection[str]) -> None:
        """Raise AssertionError unless these views equal their queries at the committed offsets."""
        read = self._read()
        if changed := {view: self._views[view] for view in views if self._compared_at.get(view) != len(read)}:
            self._workload.compare(changed, read)
            self._compared_at |= dict.fromkeys(changed, len(read))

    def _related(self, written: Collection[str]) -> list[str]:
        """Return the written views, and those that share an input with them. A query may read them together."""
        topics = {topic for view in written for topic in self._workload.views[view]}
        return [view for view, inputs in self._workload.views.items() if inputs & topics]

    def _require_net_changes(self, view: str, changes: Sequence[Change]) -> None:
        """Raise AssertionError if a commit writes an intermediate row, or a record that changes nothing."""
        old = self._views[view]
        counts = Counter(key for key, _ in changes)
        for key, value in changes:
            if self._workload.skips_equal_rows:
                assert old.get(key) != value, f"the key {key!r} of {view} already has the value {value!r}"
            if counts[key] > 1:
                assert view in self._workload.with_shared_keys, f"the key {key!r} of {view} is written more than once"
                self._workload.compare({view: _applied(old, [*changes, (key, value)])}, self._read())

    def _read(self) -> list[Any]:
        return [source for (place, offset), source in self._sources.items() if offset < self.offsets.get(place, 0)]


def _applied(rows: Rows, changes: Sequence[Change]) -> Rows:
    return {key: value for key, value in {**rows, **dict(changes)}.items() if value is not None}
