"""Joins two changing multisets of encoded rows. SQL joins, `join_current` and joins by foreign key all use this module.

The state consists of four `RowIndex`es, by join key:

    "A", "B"    the rows of the left and the right side
    "C", "D"    for each left or right row, the number of distinct rows that match it

"C" and "D" are kept only if the join has a condition, and only for a side whose rows can be results on their own.
Without a condition, a row has a match whenever the other side has its key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, compress, islice
from operator import itemgetter

from moldau.streams.dsl.join_results import LEFT, LEFT_ONLY, OUTER_SIDES
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.row_index import Applied, Change, RowIndex

TESTED_PAIRS = 1 << 14  # how many pairs a condition gets at once
_ALL = 1 << 62

# A change of the result: the join key, the row of the changed side, the row of the other side, and a signed count.
Joined = tuple[bytes, bytes | None, bytes | None, int]
Pair = tuple[Applied, bytes, int]  # a changed row, and a row of the other side with its count
Condition = Callable[[list[Pair]], Iterable[bool]]


class ChangingJoin:
    """Computes how a join's result changes when the rows of one side change.

    With `is_distinct`, a row is stored at most once.
    """

    def __init__(self, store: KeyedStore, how: str, *, is_distinct: bool = False) -> None:
        self.rows = [RowIndex(store, name, 1 if is_distinct else _ALL) for name in (b"A", b"B")]
        self.partners = [RowIndex(store, name) for name in (b"C", b"D")]
        self._is_semi = how == "semi"
        self._has_pairs = how not in LEFT_ONLY
        self._single_sides = (LEFT,) if self._is_semi else OUTER_SIDES[how]

    def is_result(self, side: int, *, has_partner: bool) -> bool:
        """Return whether a row is a result on its own: with a match in a semi join, or without one in an outer join."""
        return side in self._single_sides and has_partner == self._is_semi

    def apply(
        self, side: int, changes: Sequence[Change], condition: Condition | None = None
    ) -> tuple[list[Applied], Iterator[Joined]]:
        """Store the changes of one side, which must concern distinct rows. Return them as applied, and the results.

        The results are computed on demand, because one change can have millions. Read them all before the next call.
        """
        watched = list(dict.fromkeys(map(itemgetter(0), changes))) if 1 - side in self._single_sides else []
        had_rows = dict(zip(watched, self.rows[side].has_rows(watched), strict=True))
        applied = list(filter(itemgetter(2), self.rows[side].apply(changes)))
        if condition is not None:
            return applied, self._with_condition(side, applied, condition)
        return applied, chain(self._by_key(side, applied), self._rematched(side, had_rows))

    def _by_key(self, side: int, changes: list[Applied]) -> Iterator[Joined]:
        """Yield the results of the changed rows, for a join without a condition."""
        alone = [self.is_result(side, has_partner=has_partner) for has_partner in (False, True)]
        others = self.rows[1 - side].rows(list(map(itemgetter(0), changes)))
        for (key, row, count, _), partners in zip(changes, others, strict=True):
            if alone[bool(partners)]:
                yield key, row, None, count
            elif self._has_pairs:
                for partner, copies in partners:
                    yield key, row, partner, count * copies

    def _rematched(self, side: int, had_rows: dict[bytes, bool]) -> Iterator[Joined]:
        """Yield the results of the other side's rows whose key has got its first row on `side`, or lost its last."""
        has_rows = zip(had_rows, self.rows[side].has_rows(had_rows), strict=True)
        keys = [key for key, has_row in has_rows if has_row != had_rows[key]]
        for key, rows in zip(keys, self.rows[1 - side].rows(keys), strict=True):
            for row, copies in rows:
                yield key, None, row, -copies if had_rows[key] == self._is_semi else copies

    def _with_condition(self, side: int, changes: list[Applied], condition: Condition) -> Iterator[Joined]:
        """Yield the results of a join with a condition, and update the numbers of partners."""
        # In a semi or anti join, the stored number of partners decides about a left row that is already known.
        tested = changes if self._has_pairs or side != LEFT else [change for change in changes if not change[3]]
        others = zip(tested, self.rows[1 - side].rows(list(map(itemgetter(0), tested))), strict=True)
        candidates = ((change, row, copies) for change, rows in others for row, copies in rows)
        matches = Counter[Applied]()
        while pairs := list(islice(candidates, TESTED_PAIRS)):
            pairs = list(compress(pairs, condition(pairs)))
            matches.update(map(itemgetter(0), pairs))
            if self._has_pairs:
                yield from ((key, row, partner, count * copies) for (key, row, count, _), partner, copies in pairs)
            if 1 - side in self._single_sides:
                yield from self._recounted(1 - side, pairs)
        if side in self._single_sides:
            counts = {change[:2]: change[2] for change in changes}
            steps = [(*change[:2], (0, matches[change], -_ALL)[_presence(change)]) for change in changes]
            for key, row, step, before in self.partners[side].apply(steps):
                if self.is_result(side, has_partner=before > 0 or step > 0):
                    yield key, row, None, counts[key, row]

    def _recounted(self, side: int, pairs: list[Pair]) -> Iterator[Joined]:
        """Update the numbers of partners of the unchanged `side`, and yield the results that this changes."""
        steps, copies = Counter[tuple[bytes, bytes]](), {}
        for change, row, count in pairs:
            steps[change[0], row] += _presence(change)
            copies[change[0], row] = count
        for key, row, step, before in self.partners[side].apply([(*name, step) for name, step in steps.items()]):
            if (before > 0) != (before + step > 0):
                yield key, None, row, -copies[key, row] if (before > 0) == self._is_semi else copies[key, row]


def _presence(change: Applied) -> int:
    """Return 1 if a change adds the first copy of its row, -1 if it removes the last copy, and otherwise 0."""
    _, _, count, before = change
    return bool(before + count) - bool(before)
