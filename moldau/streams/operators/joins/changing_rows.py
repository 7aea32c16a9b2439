"""Joins two changing multisets of encoded rows. SQL joins, `join_current` and joins by foreign key all use this module.

The state consists of four `RowIndex`es, by join key:

    "A", "B"    the rows of the left and the right side
    "C", "D"    for each left or right row, the number of distinct rows that match it

"C" and "D" are kept only if the join has a condition, and only for a side whose rows can be emitted unpaired, as in an
outer, semi or anti join. Without a condition, a row has a match whenever the other side has its key.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.binary import Flags, nulls, numbered, taken
from moldau.streams.columnar.records import Numbers
from moldau.streams.dsl.join_results import LEFT, LEFT_ONLY, OUTER_SIDES
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.row_index import UNLIMITED, Changes, RowIndex, page_owner

# Decides which pairs match. It gets the indexes of changed rows, and a row of the other side for each of them.
Condition = Callable[[Numbers, pl.Series], Flags]


class Joined(NamedTuple):
    """Changes of a join's result, with signed counts. The row of a missing side is null."""

    keys: pl.Series
    lefts: pl.Series
    rights: pl.Series
    counts: Numbers


class ChangingJoin:
    """Computes how a join's result changes when the rows of one side change.

    `emit` gets the results in batches of bounded size. The argument `most` limits how many copies of a row are stored.
    """

    def __init__(self, store: KeyedStore, how: str, emit: Callable[[Joined], None], most: int = UNLIMITED) -> None:
        self.rows = [RowIndex(store, name, most) for name in (b"A", b"B")]
        self.partners = [RowIndex(store, name) for name in (b"C", b"D")]
        self._emit = emit
        self._is_semi = how == "semi"
        self._has_pairs = how not in LEFT_ONLY
        self._single_sides = (LEFT,) if self._is_semi else OUTER_SIDES[how]

    def apply(self, side: int, changes: Changes, condition: Condition | None = None) -> Numbers:
        """Store the changed rows of one side, and emit the resulting changes of the join.

        Each row must have a join key, and may occur only once in `changes`. Return how much each row's stored count has
        changed. That may be less than requested, because a count stays between 0 and its limit.
        """
        own = self.rows[side]
        other = self.rows[1 - side]
        if watches_keys := condition is None and 1 - side in self._single_sides:
            keys = taken(changes.keys, numbered(changes.keys)[0])
            had_rows = own.has_rows(keys)
        before = own.apply(changes)
        after = np.minimum(np.maximum(before + changes.counts, 0), own.most)
        changes = changes._replace(counts=after - before)
        presence = np.sign(after) - np.sign(before)
        if not np.count_nonzero(changes.counts):
            return changes.counts
        matches = self._match(side, changes, presence, condition)
        if side in self._single_sides:
            if condition is not None:
                steps = np.where(presence < 0, -UNLIMITED, matches * presence)
                matches = self.partners[side].apply(changes._replace(counts=steps)) + np.maximum(steps, 0)
            self.emit_alone(side, changes, matches > 0)
        # If a key has gained its first row or lost its last row on this side, the other side's rows with that key have
        # become matched or unmatched.
        if watches_keys:
            flipped = (own.has_rows(keys) != had_rows).nonzero()[0]
            for at, rows, copies in other.rows(taken(keys, flipped)):
                self._emit_flipped(1 - side, Changes(taken(keys, flipped[at]), rows, copies), had_rows[flipped[at]])
        return changes.counts

    def _match(self, side: int, changes: Changes, presence: Numbers, condition: Condition | None) -> Numbers:
        """Join changed rows with the other side's rows, and emit the pairs. Return each row's number of matches.

        A semi or anti join emits no pairs. It counts a row's matches only if that can affect the join's result.

        `presence` is 1 for a row's first copy, -1 for the removal of its last copy, and otherwise 0.
        """
        other = self.rows[1 - side]
        matches = np.zeros(len(presence), np.int64)
        if not self._has_pairs and condition is None:
            return matches + other.has_rows(changes.keys) if side == LEFT else matches
        if self._has_pairs:
            tested = changes.counts.nonzero()[0]
        elif side == LEFT:
            tested = (presence > 0).nonzero()[0]
        else:
            tested = presence.nonzero()[0]
        for owners, rows, copies in other.rows(taken(changes.keys, tested)):
            at = tested[owners]
            if condition is not None:
                kept = condition(at, rows).nonzero()[0]
                at = at[kept]
                rows = taken(rows, kept)
                copies = copies[kept]
            np.add.at(matches, at, 1)
            changed = changes.taken(at)
            if self._has_pairs:
                self._emit_rows(side, changed._replace(counts=changed.counts * copies), rows)
            if condition is not None and 1 - side in self._single_sides:
                self._recount(1 - side, Changes(changed.keys, rows, copies), presence[at])
        return matches

    def _recount(self, side: int, rows: Changes, steps: Numbers) -> None:
        """Update the match counts of stored rows. `steps` has the amount to add for each row.

        Emit the changed results of the rows that gain their first match or lose their last match.
        """
        firsts, steps = summed(steps, rows.keys, rows.rows)
        before = self.partners[side].apply(rows.taken(firsts)._replace(counts=steps))
        flipped = ((before > 0) != (before + steps > 0)).nonzero()[0]
        self._emit_flipped(side, rows.taken(firsts[flipped]), before[flipped] > 0)

    def emit_alone(self, side: int, changes: Changes, has_partner: Flags) -> None:
        """Emit unpaired rows: the matched rows of a semi join, or the unmatched rows of an outer or anti join."""
        at = ((has_partner == self._is_semi) & (changes.counts != 0)).nonzero()[0]
        if side in self._single_sides and len(at):
            self._emit_rows(side, changes.taken(at), nulls(len(at)))

    def _emit_flipped(self, side: int, rows: Changes, had_partner: Flags) -> None:
        """Emit or retract stored rows that have got their first partner or lost their last."""
        counts = np.where(had_partner == self._is_semi, -rows.counts, rows.counts)
        self._emit_rows(side, rows._replace(counts=counts), nulls(len(counts)))

    def _emit_rows(self, side: int, own: Changes, others: pl.Series) -> None:
        if len(others):
            self._emit(Joined(own.keys, *((own.rows, others) if side == LEFT else (others, own.rows)), own.counts))


def summed(counts: Numbers, *columns: pl.Series) -> tuple[Numbers, Numbers]:
    """Add up the counts of equal rows. Return the first index and the sum of each row whose sum is not 0."""
    firsts, numbers = numbered(*columns)
    if len(firsts) == np.count_nonzero(counts) == len(counts):
        return firsts, counts.astype(np.int64)
    sums = np.zeros(len(firsts), np.int64)
    np.add.at(sums, numbers, counts)
    return firsts[sums != 0], sums[sums != 0]


def join_key_of(key: bytes) -> bytes | None:
    """Return the join key to which a store entry belongs, or None if it is not a page of a `ChangingJoin`."""
    return page_owner(key) if key[0] in b"ABCD" else None
