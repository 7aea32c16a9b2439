"""Tracks to which partition each row belongs, while the rows of several partitions are processed as one batch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import ORIGIN, ColumnBatch, concat_rows
from moldau.streams.columnar.frames import constant_column, take_rows
from moldau.streams.columnar.records import Numbers

Partition = tuple[str, int]
Owners = int | Numbers  # one partition number for all rows, or one for each row
Span = tuple[int, int, int]  # a partition, and the start and the end of its rows in a frame

TASK = "\0task"  # the column with each row's partition, while an operator works on several partitions


def owners_of(frame: pl.DataFrame, owners: Owners) -> Owners:
    """Return the partitions of a frame's rows, given those of the input records to which its column ORIGIN refers."""
    return owners if isinstance(owners, int) else owners[frame[ORIGIN].to_numpy()]


def owner_at(owners: Owners, index: int) -> int:
    return owners if isinstance(owners, int) else int(owners.item(index))


def runs(owners: Owners, size: int) -> list[Span]:
    """Return the partition, the start and the end of each series of consecutive rows with the same partition."""
    if isinstance(owners, int):
        return [(owners, 0, size)]
    starts = [0, *(np.flatnonzero(owners[1:] != owners[:-1]) + 1).tolist()]
    return list(zip(owners[starts].tolist(), starts, [*starts[1:], size], strict=True)) if size else []


def task_column(owners: Owners, size: int) -> pl.Series:
    """Return the column TASK for a frame with `size` rows."""
    if isinstance(owners, int):
        return constant_column(TASK, owners, pl.Int64, size)
    return pl.Series(TASK, owners.astype(np.int64, copy=False))


def span_owners(spans: Sequence[Span]) -> Owners:
    """Return the partitions of a frame's rows. The spans must cover the frame, in order."""
    if len(spans) == 1:
        return spans[0][0]
    return np.array([span[0] for span in spans], np.int64).repeat([stop - start for _, start, stop in spans])


def with_tasks(frame: pl.DataFrame, spans: Sequence[Span]) -> pl.DataFrame:
    """Return a frame with the column TASK. The spans must cover the frame, in order."""
    return frame.hstack([task_column(span_owners(spans), frame.height)])


def values_by_owner(values: Mapping[int, int], frame: pl.DataFrame) -> Numbers | int:
    """Return the value of each row's partition, or one number if all are equal. The frame needs the column TASK."""
    distinct = set(values.values())
    if len(distinct) == 1:
        return distinct.pop()
    return np.array([values[owner] for owner in frame.get_column(TASK).to_list()], np.int64)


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
