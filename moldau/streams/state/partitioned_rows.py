"""Presents the `SortedRows` of several partitions as one, so that a join can work on all of them in one batch.

A stored row's SEQUENCE is unique only in its partition. In the frames that this module takes and returns, its upper
bits hold the partition's position in the list. A row thereby names its partition, and keeps a unique number.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import TIME
from moldau.streams.columnar.frames import set_columns
from moldau.streams.columnar.owners import runs
from moldau.streams.state.sorted_rows import CODE, SEQUENCE, Chunk, Numbers, SortedRows, in_order

SEQUENCE_BITS = 48
SEQUENCE_MASK = (1 << SEQUENCE_BITS) - 1


class PartitionedRows:
    """Adds, finds and removes rows in several partitions. Frames need the columns CODE, TIME and SEQUENCE."""

    def __init__(self, parts: Sequence[SortedRows]) -> None:
        self._parts = parts

    def __bool__(self) -> bool:
        return any(part.chunks for part in self._parts)

    def add(self, frame: pl.DataFrame) -> None:
        """Add rows that are sorted by code and time."""
        if not frame.height:
            return
        if len(self._parts) == 1:
            self._parts[0].add(Chunk.of(frame))
            return
        sequences = frame[SEQUENCE].to_numpy()
        order, spans = _by_partition(sequences)
        rows = Chunk.of(set_columns(frame, [pl.Series(SEQUENCE, sequences & SEQUENCE_MASK)])).taken(order)
        for position, start, stop in spans:
            self._parts[position].add(rows.part(start, stop))

    def find(
        self, sequences: Numbers, codes: Numbers, earliest: Numbers, latest: Numbers
    ) -> tuple[Numbers, pl.DataFrame] | None:
        """Do the lookups of `SortedRows.find`, each in the partition of its sequence number.

        Return each match's index into `codes` and the matching rows, or None if there are none.
        """
        indexes = []
        found = []
        order, lookups = self._divided(sequences, codes, earliest, latest)
        for position, start, columns in lookups:
            for asked, rows in self._parts[position].find(*columns):
                indexes.append(asked)
                found.append((position, start, rows))
        if not found:
            return None
        starts = np.array([start for _, start, _ in found]).repeat(list(map(len, indexes)))
        return order[np.concatenate(indexes) + starts], _frame([(position, rows) for position, _, rows in found])

    def remove(self, frame: pl.DataFrame) -> pl.DataFrame | None:
        """Remove the stored rows that match `frame` by code, time and sequence. Return them, or None if none match."""
        frame = in_order(frame.select(CODE, TIME, SEQUENCE))
        codes, times, sequences = (column.to_numpy() for column in frame.get_columns())
        _, parts = self._divided(sequences, codes, times, sequences & SEQUENCE_MASK)
        removed = [(at, rows) for at, _, columns in parts for rows in self._parts[at].remove(*columns)]
        return _frame(removed) if removed else None

    def take_before(self, code: int) -> list[pl.DataFrame]:
        """Remove the rows whose code is below `code`, and return them as at most one frame."""
        taken = [(at, rows) for at, part in enumerate(self._parts) if part.chunks for rows in part.take_before(code)]
        return [_frame(taken)] if taken else []

    def _divided(
        self, sequences: Numbers, *columns: Numbers
    ) -> tuple[Numbers, Iterator[tuple[int, int, list[Numbers]]]]:
        """Divide columns among the partitions that have rows.

        Return the order that groups the rows by partition. Also return each partition's position, its start in that
        order, and its part of the columns.
        """
        size = len(sequences)
        if len(self._parts) == 1:
            return np.arange(size), iter([(0, 0, list(columns))] if size else [])
        order, spans = _by_partition(sequences)
        ordered = [column[order] for column in columns]
        used = (span for span in spans if self._parts[span[0]].chunks)
        return order, ((at, start, [column[start:stop] for column in ordered]) for at, start, stop in used)


def _by_partition(sequences: Numbers) -> tuple[Numbers, list[tuple[int, int, int]]]:
    """Return the stable order that groups rows by partition, and the span of each partition's position."""
    positions = sequences >> SEQUENCE_BITS
    order = positions.argsort(kind="stable")
    return order, runs(positions[order], len(order))


def _frame(chunks: Sequence[tuple[int, Chunk]]) -> pl.DataFrame:
    """Concatenate chunks, each of which comes with the position of its partition."""
    codes, times, rest = Chunk.joined([rows for _, rows in chunks])
    columns = [pl.Series(CODE, codes), pl.Series(TIME, times)]
    if any(position for position, _ in chunks):
        positions = np.array([position for position, _ in chunks]).repeat([len(rows.codes) for _, rows in chunks])
        columns.append(pl.Series(SEQUENCE, rest[SEQUENCE].to_numpy() | positions << SEQUENCE_BITS))
    return set_columns(rest, columns)
