"""Matches result records with the input records that they include. It does no I/O."""

from __future__ import annotations

import math
from dataclasses import dataclass

import msgspec

from bench.live.workloads import ResultRow


@dataclass(slots=True)
class _SentRecord:
    sent_s: float
    missing_results: int


class DelayTracker:
    """Collects the time from each record's send until all its views include it.

    A result counts only if its count and sum are exactly those after one of the records that were sent.
    """

    def __init__(self) -> None:
        self.delays_s: list[float] = []
        self.unanswered = 0  # the number of measured records that still lack a result
        self._measured = 0.0, math.inf  # the period in which the measured records are sent
        self._pending: dict[tuple[str, str], dict[ResultRow, _SentRecord]] = {}  # by view and group, oldest first
        self._expected: dict[tuple[str, str], ResultRow] = {}
        self._received: dict[tuple[str, str], ResultRow] = {}

    def measure_from(self, now_s: float) -> None:
        """Collect only the delays of the records that are sent from now on."""
        self._measured = now_s, math.inf
        self.delays_s = []
        self.unanswered = 0

    def measure_until(self, now_s: float) -> None:
        """Ignore the delays of the records that are sent from now on."""
        self._measured = self._measured[0], now_s

    def sent(self, results: list[ResultRow], now_s: float) -> None:
        record = _SentRecord(now_s, len(results))
        self.unanswered += bool(results) and self._is_measured(record)
        for row in results:
            self._expected[row.view, row.group] = row
            self._pending.setdefault((row.view, row.group), {})[row] = record

    def received(self, row: ResultRow, now_s: float) -> None:
        group = row.view, row.group
        self._received[group] = row
        pending = self._pending.get(group, {})
        while row in pending:
            record = pending.pop(next(iter(pending)))
            record.missing_results -= 1
            if not record.missing_results and self._is_measured(record):
                self.delays_s.append(now_s - record.sent_s)
                self.unanswered -= 1
        if not pending:
            self._pending.pop(group, None)

    def _is_measured(self, record: _SentRecord) -> bool:
        return self._measured[0] <= record.sent_s < self._measured[1]

    def is_complete(self) -> bool:
        """Return whether the latest rows of all groups are exactly those for the whole input."""
        return not self._pending and self._received == self._expected

    def differences(self) -> list[str]:
        return [
            f"{self._received.get(group)} instead of {self._expected.get(group)}"
            for group in self._expected | self._received
            if self._received.get(group) != self._expected.get(group)
        ]


def result_row(view: str, value: bytes | None) -> ResultRow | None:
    """Decode a record of a view or a captured table. Return None for a tombstone, or for a retraction of Pathway."""
    if value is None:
        return None
    row = msgspec.json.decode(value)
    if after := row.get("payload", row).get("after"):
        return ResultRow(view, after["id"], 1, after["amount"])
    if row.get("diff", 1) < 0:
        return None
    return ResultRow(view, row.get("account") or row.get("region", ""), row["n"], int(row["amount"] or 0))
