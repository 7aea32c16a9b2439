"""Decides whether a mismatched row is really different, or whether the target database is just lagging. Does no I/O.

Such a row, a *suspect*, is looked up repeatedly in both databases. It matches as soon as the target row equals any
version that the source row had during that time.

A row that never matches is reported as `changing` if it changed on both sides, and lag can explain every differing
column. Otherwise it is reported as `missing`, `extra` or `different`.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum

Rows = tuple[tuple[int, ...], ...]  # the sorted rows with one key; each row has a digest for each column

_BUSY_AFTER_CHANGES = 3


class Verdict(StrEnum):
    MISSING = "missing"  # the row is missing from the target
    EXTRA = "extra"
    DIFFERENT = "different"
    CHANGING = "changing"  # the row kept changing on both sides, so it could not be compared


class _Side:
    """Tracks how the rows with one key change in one database."""

    __slots__ = ("changed_columns", "changes", "rows")

    def __init__(self, rows: Rows) -> None:
        self.rows = rows
        self.changes = 0
        self.changed_columns = 0  # a bit mask with one bit for each column

    def see(self, rows: Rows) -> None:
        """Record the result of another lookup, and note which columns have changed."""
        if rows != self.rows:
            self.changes += 1
            self.changed_columns |= _differing(rows, self.rows)
            self.rows = rows


class Suspect:
    """Tracks a key whose rows did not match, over repeated lookups in the source and the target database."""

    __slots__ = ("_never_equal", "_source", "_source_states", "_target", "matches")

    def __init__(self, source: Rows, target: Rows) -> None:
        self._source, self._target = _Side(source), _Side(target)
        self._source_states = {hash(source)}
        self._never_equal = self._differing
        self.matches = source == target

    def see(self, source: Rows, target: Rows) -> None:
        """Record another lookup. The target may lag, so its rows match if they equal any version seen in the source."""
        self._source.see(source)
        self._target.see(target)
        self._source_states.add(hash(source))
        self._never_equal &= self._differing
        self.matches = hash(target) in self._source_states

    @property
    def is_busy(self) -> bool:
        """Whether the row changes so often on both sides that waiting for a match is useless."""
        changes = min(self._source.changes, self._target.changes)
        return changes >= _BUSY_AFTER_CHANGES and self.verdict is Verdict.CHANGING

    @property
    def verdict(self) -> Verdict:
        """The kind of mismatch: missing, extra, different or changing.

        A row is `changing` only if it has changed in both databases, and lag can explain the mismatch. Lag is ruled out
        if a column stayed constant in the source and still never matched.
        """
        source, target = self._source, self._target
        surplus = len(target.rows) - len(source.rows)
        if source.changes and target.changes and (surplus or not self._never_equal & ~source.changed_columns):
            return Verdict.CHANGING
        if not surplus:
            return Verdict.DIFFERENT
        return Verdict.EXTRA if surplus > 0 else Verdict.MISSING

    @property
    def _differing(self) -> int:
        """A bit mask of the columns that differ between the source and the target."""
        return _differing(self._source.rows, self._target.rows)

    def columns(self, names: Sequence[str]) -> list[str]:
        """Return the names of the columns that differ between the source and the target.

        The list is empty if the two sides have different numbers of rows.
        """
        differing = self._differing if len(self._source.rows) == len(self._target.rows) else 0
        return [name for index, name in enumerate(names) if differing >> index & 1]


def _differing(one: Rows, other: Rows) -> int:
    """Return a bit mask of the columns in which two groups of rows differ. All bits are set if their sizes differ."""
    if len(one) != len(other):
        return -1
    pairs = zip(zip(*one, strict=True), zip(*other, strict=True), strict=True)
    return sum(1 << index for index, (ours, theirs) in enumerate(pairs) if ours != theirs)
