"""Tracks to which partition each row belongs, while the rows of several partitions are processed as one batch."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import ORIGIN, ColumnBatch, concat_rows
from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.records import Numbers

Partition = tuple[str, int]
Owners = int | Numbers  # one partition number for all rows, or one for each row


def owners_of(frame: pl.DataFrame, owners: Owners) -> Owners:
    """Return the partitions of a frame's rows, given those of the input records to which its column ORIGIN refers."""
    return owners if isinstance(owners, int) else owners[frame[ORIGIN].to_numpy()]


def owner_at(owners: Owners, index: int) -> int:
    return owners if isinstance(owners, int) else int(owners.item(index))


def runs(owners: Owners, size: int) -> list[tuple[int, int, int]]:
    """Return the partition, the start and the end of each series of consecutive rows with the same partition."""
    if isinstance(owners, int):
        return [(owners, 0, size)]
    starts = [0, *(np.flatnonzero(owners[1:] != owners[:-1]) + 1).tolist()]
    return list(zip(owners[starts].tolist(), starts, [*starts[1:], size], strict=True)) if size else []


def split_rows(frame: pl.DataFrame, owners: Owners) -> list[tuple[int, pl.DataFrame]]:
    """Split a frame by partition. The rows of each partition keep their order."""
    if isinstance(owners, int):
        return [(owners, frame)]
    order = owners.astype(np.min_scalar_type(owners.max(initial=0))).argsort(kind="stable")
    ordered = take_rows(frame, order)
    return [(owner, ordered.slice(start, stop - start)) for owner, start, stop in runs(owners[order], frame.height)]


def split_batch(batch: ColumnBatch, owners: Owners) -> list[tuple[int, ColumnBatch]]:
    """Split a batch by partition. `owners` has the partitions of its input records."""
    if isinstance(owners, int):
        return [(owners, batch)]
    return [(owner, batch.having(rows)) for owner, rows in split_rows(batch.frame, owners_of(batch.frame, owners))]


def concat_owned(parts: Sequence[tuple[pl.DataFrame, Owners]]) -> tuple[pl.DataFrame, Owners]:
    """Concatenate frames, and the partitions of their rows."""
    if len(parts) == 1:
        return parts[0]
    frame = concat_rows([rows for rows, _ in parts])
    first = parts[0][1]
    if all(isinstance(owners, int) and owners == first for _, owners in parts):
        return frame, first
    return frame, np.concatenate([np.full(rows.height, owners) for rows, owners in parts])
