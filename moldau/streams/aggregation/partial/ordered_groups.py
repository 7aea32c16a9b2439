"""Reads the rows of several panes (time slices of a window) in pages, sorted by group.

The order stays the same after a restart, and when rows move from memory to disk.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import polars as pl

from moldau.streams.aggregation.partial.layered_frame import LayeredFrame, live_rows
from moldau.streams.aggregation.partial.partial_aggregates import WINDOW, Aggregator
from moldau.streams.aggregation.partial.spilled_rows import ORDER, group_order

_PAGE_ROWS = 1 << 14
# Each pane (time slice) supplies an equal share of a page's rows. With more panes than this, the shares stop shrinking
# and the page grows instead, because many tiny reads would be slow.
_PAGE_PANES = 16


def group_pages(
    panes: Sequence[LayeredFrame], aggregator: Aggregator, after: bytes = b""
) -> Iterator[tuple[pl.DataFrame, bytes]]:
    """Yield the rows of the panes (time slices of a window) in pages. No group is split between pages.

    The rows within a page are ordered by pane. Each page comes with the sort key of its last group. The iterator stays
    valid as long as the panes get no new rows, even across commits and moves of rows to disk.
    """
    size = max(1, _PAGE_ROWS // min(len(panes), _PAGE_PANES))
    runs = []
    for pane in panes:
        runs.append(_Run(_sorted_slices(pane.in_memory(), aggregator, after, size), size))
        if pane.spilled is not None:
            runs.append(_Run(pane.spilled.pages(after, size), size))
    while runs := [run for run in runs if run.fill()]:
        ends = [run.last_group for run in runs if not run.is_read]
        last_group = min(ends) if ends else max(run.last_group for run in runs)
        rows = pl.concat([run.take(last_group) for run in runs], how="diagonal")
        # A row in memory replaces the one on disk.
        yield live_rows(rows.unique([ORDER, WINDOW], keep="first", maintain_order=True)).drop(ORDER), last_group


class _Run:
    """A read buffer over a sequence of frames that are sorted by the ORDER column."""

    def __init__(self, frames: Iterator[pl.DataFrame], size: int) -> None:
        self._frames = frames
        self._size = size
        self._rows = next(frames, pl.DataFrame())
        self.is_read = False

    def fill(self) -> bool:
        """Read the next frame if the buffer is low, and return whether any rows are left."""
        if self._rows.height < self._size:
            if (more := next(self._frames, None)) is None:
                self.is_read = True
            else:
                self._rows = pl.concat([self._rows, more])
        return self._rows.height > 0

    @property
    def last_group(self) -> bytes:
        return bytes(self._rows[ORDER][-1])

    def take(self, last_group: bytes) -> pl.DataFrame:
        """Remove and return the buffered rows up to and including the group `last_group`."""
        count = int((self._rows[ORDER] <= pl.Series([last_group])).sum())
        taken = self._rows[:count]
        self._rows = self._rows[count:]
        return taken


def _sorted_slices(rows: pl.DataFrame, aggregator: Aggregator, after: bytes, size: int) -> Iterator[pl.DataFrame]:
    """Yield the rows whose groups sort after `after`, in sorted slices with the ORDER column."""
    if rows.height:
        order = pl.concat(pl.Series(ORDER, group_order(part, aggregator), pl.Binary) for part in rows.iter_slices())
        yield from rows.with_columns(order).filter(pl.col(ORDER) > after).sort(ORDER).iter_slices(size)
