"""Where the columns of an aggregation are in its stored rows, after any number of edits. Does not import polars.

A stored row has one or more cells for each column, which are identified by their positions:

    n=count(), total=sum(...)       [n, total]
    `total` is removed              [n, null]
    `total` is added again          [n, null, total]

A cell never moves, and a position is never used again. So every earlier row stays valid, in changelogs and repartition
topics alike: it only lacks the last cells, which count as empty. No row is converted, so a crash cannot interrupt a
conversion. The manifest stores the layout before any task uses it. A rebuild starts with a new one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

_decode_cells = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


class ColumnLayout(msgspec.Struct, frozen=True, omit_defaults=True):
    """The cells of an aggregation's rows. Until the first edit, they are in the program's order.

    Attributes:
        cells: The name of the cell at each position, or None for that of a removed column.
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
        """Return the shape for changelogs and snapshots. A program that lacks this layout rejects it."""
        return f"{shape} after column edit {len(self.earlier_shapes)}" if self.is_edited else shape


UNEDITED = ColumnLayout()


class CellOrder:
    """Moves the cells of a row between the program's order, `names`, and their stored positions.

    `before` and `after` count the row's other values, such as its group. `empty` has the cells of no records.
    """

    def __init__(
        self, layout: ColumnLayout, names: Sequence[str], empty: Sequence[Any] = (), before: int = 0, after: int = 0
    ) -> None:
        cells = layout.cells if layout.is_edited else tuple(names)
        self.is_edited, self.empty = layout.is_edited, empty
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
        """Return a stored row of any age in the program's order."""
        end = len(row) - self._after
        stored = row[self._before : end]
        cells = [stored[at] if at < len(stored) else self.empty[index] for index, at in enumerate(self.positions)]
        return [*row[: self._before], *cells, *row[end:]]

    def reordered(self, data: bytes) -> bytes:
        """Apply `from_stored` to a msgpack array."""
        return msgspec.msgpack.encode(self.from_stored(_decode_cells(data)))
