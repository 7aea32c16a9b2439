"""A row that does not match is looked up again in both databases until `--wait` has passed.

It matches as soon as the copy has a state that the source had during that time. It is `changing` only if it changed on
both sides, and no column was wrong throughout. A row that changes only in the source is `different`.

Implementation:
This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

Rows = tuple[tuple[int, ...], ...]  # those with one identity, sorted; a row is a digest for each column

_BUSY_AFTER_CHANGES = 3


class Verdict(StrEnum):
    MISSING = "missing"  # from the copy
    EXTRA = "extra"
    DIFFERENT = "different"
    CHANGING = "changing"  # on both sides, so that no two states could be compared


class _Side:
    """What was seen of the rows with one identity in one database."""

    __slots__ = ("changed_columns", "changes", "rows")

    def __init__(self, rows: Rows) -> None:
        self.rows = rows
        self.changes = 0
        self.changed_columns = 0  # as bits

    def see(self, rows: Rows) -> None:
        if rows != self.rows:
            self.changes += 1
            self.changed_columns |= _differing(rows, self.rows)
            self.rows = rows


class Suspect:
    """The rows with one identity, over several looks at both databases."""

    __slots__ = ("_never_equal", "_source", "_source_states", "_target", "matches")

    def __init__(self, source: Rows, target: Rows) -> None:
        self._source, self._target = _Side(source), _Side(target)
        self._source_states = {hash(source)}
        self._never_equal = self._differing
        self.matches = source == target

    def see(self, source: Rows, target: Rows) -> None:
        """The copy lags, so it matches if it has any state that the source has had since the first look."""
        self._source.see(source)
        self._target.see(target)
        self._source_states.add(hash(source))
        self._never_equal &= self._differing
        self.matches = hash(target) in self._source_states

    @property
    def is_busy(self) -> bool:
        """Whether waiting for a match is of no use."""
        changes = min(self._source.changes, self._target.changes)
        return changes >= _BUSY_AFTER_CHANGES and self.verdict is Verdict.CHANGING

    @property
    def verdict(self) -> Verdict:
        """For a row that does not match. Lag explains neither a copy that stands still nor a column that does."""
        source, target = self._source, self._target
        surplus = len(target.rows) - len(source.rows)
        if source.changes and target.changes and (surplus or not self._never_equal & ~source.changed_columns):
            return Verdict.CHANGING
        return Verdict.DIFFERENT if not surplus else Verdict.EXTRA if surplus > 0 else Verdict.MISSING

    @property
    def _differing(self) -> int:
        return _differing(self._source.rows, self._target.rows)

    def columns(self, names: Sequence[str]) -> list[str]:
        """Those of these columns that differ."""
        differing = self._differing if len(self._source.rows) == len(self._target.rows) else 0
        return [name for index, name in enumerate(names) if differing >> index & 1]


def _differing(one: Rows, other: Rows) -> int:
    """The columns in which equally many rows differ, as bits. Otherwise all."""
    if len(one) != len(other):
        return -1
    pairs = zip(zip(*one, strict=True), zip(*other, strict=True), strict=True)
    return sum(1 << index for index, (ours, theirs) in enumerate(pairs) if ours != theirs)
