"""Tracks where each column of an aggregation is stored in a row, as columns are added and removed.

A stored row has one or more cells for each column. A cell is identified by its position:

    n=count(), total=sum(...)       [n, total]
    `total` is removed              [n, null]
    `total` is added again          [n, null, total]

A cell never moves, and a position is never reused. Older rows in changelogs and repartition topics therefore stay
valid: they only lack the last cells, which count as empty. No row is converted, so a crash cannot interrupt a
conversion. The layout is saved in the program's stored description (its manifest) before any task uses it. A rebuild
starts with a new layout.

This module does not import polars.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

_decode_cells = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class ColumnLayout(msgspec.Struct, frozen=True, omit_defaults=True):
    """The order of the cells in an aggregation's stored rows.

    The cells are in the same order as the program's columns until the first edit. Here, an edit means adding or
    removing a column.

    Attributes:
        cells: The name of the cell at each position, or None if its column was removed.
        first_cells: `cells` before the first edit.
        earlier_shapes: The `stored_shape` before each edit.
    """

    cells: tuple[str | None, ...] = ()
    first_cells: tuple[str | None, ...] = ()
    earlier_shapes: tuple[str, ...] = ()

    @property
    def is_edited(self) -> bool:
        return bool(self.earlier_shapes)

    def stored_shape(self, shape: str) -> str:
        """Return the schema text to store in changelogs and snapshots.

        The text includes the number of column edits, so that a program without this layout rejects the state.
        """
        return f"{shape} after column edit {len(self.earlier_shapes)}" if self.is_edited else shape


UNEDITED = ColumnLayout()


class CellOrder:
    """Converts rows between the program's column order, which `names` lists, and the stored order.

    `before` and `after` are the numbers of other values, such as the group, that precede and follow the cells. `empty`
    holds the value of each cell for a group without records.
    """

    def __init__(
        self, layout: ColumnLayout, names: Sequence[str], empty: Sequence[Any] = (), before: int = 0, after: int = 0
    ) -> None:
        cells = layout.cells if layout.is_edited else tuple(names)
        self.is_edited = layout.is_edited
        self.empty = empty
        self.positions = [cells.index(name) for name in names]
        self._sources = [None if cell is None else before + names.index(cell) for cell in cells]
        self._before, self._after = before, after

    def to_stored(self, row: Sequence[Any], unused: Any = None) -> Sequence[Any]:
        """Return a row, or a list of columns, as it is stored. `unused` fills the positions of removed columns."""
        if not self.is_edited:
            return row
        cells = [unused if source is None else row[source] for source in self._sources]
        return [*row[: self._before], *cells, *row[len(row) - self._after :]]

    def from_stored(self, row: Sequence[Any]) -> list[Any]:
        """Return a stored row in the program's order. Cells that an older row lacks get their empty values."""
        end = len(row) - self._after
        stored = row[self._before : end]
        cells = [stored[at] if at < len(stored) else self.empty[index] for index, at in enumerate(self.positions)]
        return [*row[: self._before], *cells, *row[end:]]

    def reordered(self, data: bytes) -> bytes:
        """Rearrange a msgpack-encoded row from the stored order into the program's order."""
        return msgspec.msgpack.encode(self.from_stored(_decode_cells(data)))
