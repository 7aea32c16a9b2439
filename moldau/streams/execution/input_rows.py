"""Holds the rows that an operator has received for several partitions, and divides them without copying."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np
import polars as pl

from moldau.streams.columnar.batch import STREAM_TIME
from moldau.streams.columnar.binary import Flags
from moldau.streams.columnar.frames import take_rows
from moldau.streams.columnar.owners import Owners, concat_owned, task_column
from moldau.streams.columnar.records import Numbers
from moldau.streams.columnar.row_ranges import RowRange

_NO_TIMES = np.empty(0, np.int64)


class Sender(NamedTuple):
    """Identifies a task that writes to an operator, by the operator's input number and the task's partition."""

    input: int
    partition: int


class InputRows(NamedTuple):
    """Rows of one input, with the partitions that own them and the upstream partitions that have sent them.

    Unless the input is one of the operator's `sender_inputs`, all rows may be attributed to one of their senders.
    """

    input: int
    frame: pl.DataFrame
    owners: Owners
    senders: Owners

    def part(self, start: int, stop: int) -> InputRows:
        """Return the rows from `start` to `stop`."""
        owners, senders = (numbers if isinstance(numbers, int) else numbers[start:stop] for numbers in self[2:])
        return InputRows(self.input, self.frame.slice(start, stop - start), owners, senders)

    def only(self, is_kept: Flags) -> InputRows:
        """Return the marked rows."""
        owners, senders = (numbers if isinstance(numbers, int) else numbers[is_kept] for numbers in self[2:])
        return InputRows(self.input, self.frame.filter(is_kept), owners, senders)

    def ranges(self, *, by_time: bool = False) -> Iterator[tuple[int, int, RowRange]]:
        """Group the rows by owner and sender, and yield each pair with its rows, in ascending order.

        The rows of a pair keep their order. With `by_time`, they are sorted by stream time.
        """
        frame = self.frame
        keys = [numbers for numbers in (self.owners, self.senders) if not isinstance(numbers, int)]
        times = frame.get_column(STREAM_TIME).to_numpy() if STREAM_TIME in frame.columns else _NO_TIMES
        if not keys and not by_time:
            yield self.owners, self.senders, RowRange(frame, 0, frame.height, times)  # type: ignore[misc]
            return
        pairs = _pair_numbers(keys, frame.height)
        needs_times = by_time and np.any(times[1:] < times[:-1])
        order = np.lexsort([times, pairs]) if needs_times else pairs.argsort(kind="stable")
        frame = take_rows(frame, order)
        times = times[order] if len(times) else times
        pairs = pairs[order]
        starts = [0, *((pairs[1:] != pairs[:-1]).nonzero()[0] + 1).tolist()]
        owners, senders = (_numbers_at(numbers, order[starts]) for numbers in self[2:])
        for owner, sender, (start, stop) in zip(owners, senders, pairwise([*starts, frame.height]), strict=True):
            yield owner, sender, RowRange(frame, start, stop, times[start:stop])

    def frames(self) -> Iterator[tuple[int, Sender, pl.DataFrame]]:
        """Do the same as `ranges`, but yield frames."""
        for owner, sender, rows in self.ranges():
            yield owner, Sender(self.input, sender), rows.sliced()


def _pair_numbers(keys: Sequence[Numbers], size: int) -> Numbers:
    """Combine up to two columns of partition numbers into one. A small type makes sorting it much faster."""
    if not keys:
        return np.zeros(size, np.uint8)
    pairs = keys[0] if len(keys) == 1 else keys[0].astype(np.int64) * (int(keys[1].max()) + 1) + keys[1]
    return pairs.astype(np.min_scalar_type(pairs.max()))


def _numbers_at(numbers: Owners, indexes: Numbers) -> list[int]:
    return [numbers] * len(indexes) if isinstance(numbers, int) else numbers[indexes].tolist()


def merged_rows(inputs: Sequence[InputRows]) -> pl.DataFrame:
    """Return at least one `InputRows` as one frame with the column TASK."""
    frame, owners = concat_owned([(rows.frame, rows.owners) for rows in inputs])
    return frame.hstack([task_column(owners, frame.height)])
