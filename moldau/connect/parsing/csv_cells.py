"""Splits CSV into rows and cells as in RFC 4180.

Python's `csv` module is not used, because its limit on a cell's size is global to the process.
"""

from __future__ import annotations

import re
from collections.abc import Sequence


class CsvDialect:
    """Splits CSV text with a given delimiter and quote character.

    An empty `quote` turns quoting off. With `is_padded`, the spaces around each cell are removed.
    """

    def __init__(self, delimiter: str, quote: str, *, is_padded: bool = False) -> None:
        self.delimiter = delimiter
        self.quote = quote
        self._is_padded = is_padded
        self._filler = f"{delimiter} \t\r\n"
        end = re.escape(delimiter)
        mark = re.escape(quote or '"')
        pad = " *+" if is_padded else ""
        quoted = rf"{mark}((?:[^{mark}]++|{mark}{mark})*)"
        self._cell = re.compile(rf"{pad}(?:{quoted}{mark}{pad}|(?!{mark})([^{end}]*+))({end}|\Z)")
        self._open_cell = re.compile(pad + quoted)

    def is_blank(self, line: str) -> bool:
        """Return whether a line has only delimiters and whitespace, as an empty spreadsheet row does."""
        return not line.strip(self._filler)

    def cells(self, row: str) -> list[str] | None:
        """Split a row into its cells. Return None if the row is empty or its quotes are malformed."""
        if not self.quote or self.quote not in row:
            cells = row.split(self.delimiter) if row else None
            return [cell.strip(" ") for cell in cells] if cells and self._is_padded else cells
        cells, rest = self._leading_cells(row)
        return cells if rest is None else None

    def row_end(self, lines: Sequence[str], first: int, cells_max: int) -> int | None:
        """Return the index of the line after the CSV row that begins at line `first`.

        Return None if a quoted cell is still open after the last line. Several lines are joined into one row only if
        the result is valid and has at most `cells_max` cells. A stray quote therefore affects only its own line.
        """
        quote = self.quote
        count = 1
        if not quote or lines[first].count(quote) % 2 == 0:
            return first + 1
        for index in range(first, len(lines)):
            if quote not in lines[index]:
                continue
            cells, rest = self._leading_cells(lines[index] if index == first else quote + lines[index])
            count += len(cells) - (rest is None)
            if count > cells_max or (rest is not None and not self._open_cell.fullmatch(rest)):
                return first + 1
            if rest is None:
                return index + 1
        return None

    def _leading_cells(self, row: str) -> tuple[list[str], str | None]:
        """Return the valid cells at the start of a row, and the remaining text, or None if nothing remains."""
        cells = []
        at = 0
        quote = self.quote
        while cell := self._cell.match(row, at):
            if cell[1] is not None:
                cells.append(cell[1].replace(quote * 2, quote))
            else:
                cells.append(cell[2].rstrip(" ") if self._is_padded else cell[2])
            if not cell[3]:
                return cells, None
            at = cell.end()
        return cells, row[at:]
