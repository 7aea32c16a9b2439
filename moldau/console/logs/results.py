"""Collects the result of a log search. The list and all counts come from the same masked records."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable
from operator import itemgetter

from moldau.console.logs.histogram import LogHistogram
from moldau.console.logs.lines import LogLine, line_of, severity_of, time_of
from moldau.console.logs.selection import LogSelection
from moldau.console.records.display import DisplayRecord


class LogResults:
    """The newest `limit` lines of a selection, and the counts of all its lines.

    `severities` also counts the severities that are not selected, so that the user sees what choosing them would add.
    """

    def __init__(self, selection: LogSelection, limit: int, now_ms: int) -> None:
        self.selection = selection
        self.histogram = LogHistogram()
        self.severities: Counter[str] = Counter()
        self.matched = 0
        self.lines: list[LogLine] = []
        self._limit = limit
        self._listable = 0
        if selection.since_ms is not None:
            self.histogram.cover(selection.since_ms)
            self.histogram.cover(now_ms if selection.until_ms is None else selection.until_ms - 1)

    @property
    def next_page(self) -> str:
        """The parameter `before` for the next older lines, or an empty string if there are none."""
        return ":".join(map(str, _position(self.lines[-1]))) if self._listable > self._limit else ""

    def add(self, records: Iterable[DisplayRecord], *, is_live: bool = False) -> None:
        """Count records, and merge the newest of them into the list.

        Live records go to the top whatever their time, so that a sender with a slow clock is not hidden.
        """
        selection = self.selection
        candidates = []
        for record in records:
            time_ms = time_of(record)
            if not selection.covers(time_ms):
                continue
            severity = severity_of(record)
            self.severities[severity] += 1
            if selection.severities and severity not in selection.severities:
                continue
            self.matched += 1
            self.histogram.add(time_ms, severity)
            position = (time_ms, record.partition, record.offset)
            if not selection.before or position < selection.before:
                candidates.append((position, record))
        self._listable += len(candidates)
        newest = heapq.nlargest(self._limit, candidates, key=itemgetter(0))
        lines = [line_of(record) for _, record in newest] + self.lines
        if not is_live:
            lines.sort(key=_position, reverse=True)
        self.lines = lines[: self._limit]


def _position(line: LogLine) -> tuple[int, int, int]:
    return line.time_ms, line.partition, line.offset
