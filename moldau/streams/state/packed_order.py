"""Indexes the entries of a `PackedEntries` by key, for the range scans of the writing thread.

    _order     entry numbers, in a few runs that are each sorted by key
    _bounds    the positions in `_order` at which the runs begin and end

Writes cost nothing here. A scan first indexes the entries that were appended since the previous scan.
"""

from __future__ import annotations

from types import ModuleType

import numpy as np

from moldau.streams.columnar.binary import Flags
from moldau.streams.state.packed_entries import PackedEntries

_SKIPS_PER_ENTRY = 8  # Removing the replaced entries costs about as much as skipping each entry this often.


class PackedOrder:
    """Finds the live entries in a range of keys. `kernels` is the module `order_kernels`."""

    def __init__(self, table: PackedEntries, kernels: ModuleType) -> None:
        self._table = table
        self._kernels = kernels
        self._order = np.zeros(1, np.int32)
        self._bounds = np.zeros(1, np.int64)
        self._indexed = 1
        self._skipped = 0

    @property
    def memory_bytes(self) -> int:
        return self._order.nbytes

    def page(self, start: bytes, stop: bytes, reverse: bool, most: int) -> list[int]:
        """Return the first `most` live entries with `start <= key < stop`."""
        table = self._table
        if self._indexed < table.count:
            self._index_new()
        page = np.empty(most, np.int64)
        step = -1 if reverse else 1
        count, skipped = self._kernels.scan(
            table.bounds, table.data, table.flags, self._order, self._bounds, start, stop, step, page
        )
        self._skipped += skipped
        if self._skipped > _SKIPS_PER_ENTRY * table.count:
            self._keep(table.latest_before(table.count, with_deletions=False))
        return page[:count].tolist()  # type: ignore[no-any-return]

    def renumber(self, is_kept: Flags) -> None:
        """Follow a compaction of the table, which has kept the marked entries."""
        is_kept = is_kept[: self._indexed]
        self._keep(is_kept)
        order = self._order[: self._bounds[-1]]
        order[:] = is_kept.cumsum(dtype=np.int32)[order]
        self._indexed = 1 + int(np.count_nonzero(is_kept))

    def _index_new(self) -> None:
        """Add the entries that were appended since the last call."""
        table = self._table
        if len(self._order) < table.count:
            self._order = np.pad(self._order, (0, len(table.flags) - len(self._order)))
        runs = len(self._bounds) - 1
        bounds = np.empty(self._kernels.RUNS_MAX + 1, np.int64)
        bounds[: runs + 1] = self._bounds
        spare = np.empty_like(self._order)
        runs = self._kernels.add_entries(
            table.bounds, table.data, table.flags, self._order, spare, bounds, runs, self._indexed, table.count
        )
        self._bounds = bounds[: runs + 1]
        self._indexed = table.count

    def _keep(self, is_kept: Flags) -> None:
        """Remove all but the marked entries from the runs."""
        places = np.flatnonzero(is_kept[self._order[: self._bounds[-1]]])
        self._order[: len(places)] = self._order[places]
        self._bounds = np.unique(places.searchsorted(self._bounds))
        self._skipped = 0
