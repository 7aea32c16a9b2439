"""The cells of a CSV row get the names and types of their columns.

- A column without a name, or with a repeated name, is named by its position: `column_4`, `user_5`. A repeated name
  causes a warning, because a transform that removes `user` leaves `user_5`.
- A row with another number of columns is not parsed. A row of units or totals is treated like any other row.
- Blank lines and rows of empty cells are skipped, and counted as `blank_lines`.
- A quoted cell may have line breaks, which become LF. Its row waits up to `multiline.wait.ms` for the closing quote.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from moldau.connect.parsing.common_fields import TYPES, CommonFields, typed
from moldau.connect.parsing.csv_cells import CsvDialect
from moldau.connect.parsing.csv_header import CsvHeader, find_header
from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.settings import BadSettings

_NAMED_DELIMITERS = {"tab": "\t", r"\t": "\t", "space": " "}  # a setting's value loses its outer whitespace


class CsvFormat:
    """The settings: a delimiter, a quote character, the columns if they are given, and whether files have a header."""

    def __init__(
        self, delimiter: str, quote: str, columns: Sequence[str] | None, common: CommonFields, *, has_header: bool
    ) -> None:
        """Raises BadSettings."""
        self.has_header = has_header
        self._delimiter = _NAMED_DELIMITERS.get(delimiter, delimiter)
        self._quote = "" if quote == "none" else quote
        self._common = common
        if len(self._delimiter) != 1:
            raise BadSettings({"parser.csv.delimiter": "must be one character, or the word tab or space"})
        if (len(quote) != 1 and quote != "none") or quote == self._delimiter:
            raise BadSettings({"parser.csv.quote": "must be one character other than the delimiter, or the word none"})
        self._columns = None if columns is None else _columns(columns)

    def table(self, first_lines: Sequence[str] = ()) -> CsvTable:
        """The table of a file that begins with these lines. Columns that are given replace those of its header."""
        if first_lines:
            header = find_header(first_lines, self._delimiter, self._quote)
        else:
            header = CsvHeader(CsvDialect(self._delimiter, self._quote), [], 0)
        if self._columns is not None:
            return CsvTable(header, self._columns, len(self._columns), self._common)
        columns = dict.fromkeys(_unique(header.cells[: header.row_width]), "string")
        return CsvTable(header, columns, header.row_width, self._common)


class CsvTable:
    """The columns of one file. A row must have `width` cells, of which any after the columns is empty."""

    def __init__(self, header: CsvHeader, columns: Mapping[str, str], width: int, common: CommonFields) -> None:
        self.header = header
        self.dialect = header.dialect
        self.width = width
        self._names = list(columns)
        self._with_type = [(name, kind) for name, kind in columns.items() if kind != "string"]
        self._common = common
        self._ends_with_delimiter = header.cells[-1:] == [""] and self._names[-1] == f"column_{len(header.cells)}"

    def fields(self, row: str) -> dict[str, Any] | None:
        """The value of each column. None if the row does not fit."""
        if self.header.has_directives and row.startswith("#"):
            return None
        cells, names = self.dialect.cells(row), self._names
        if cells is None or (len(cells) != len(names) and (len(cells) != self.width or cells[-1])):
            return None
        fields = dict(zip(names, cells, strict=False))
        if self._ends_with_delimiter and not cells[-1]:
            del fields[names[-1]]
        try:
            fields.update((name, typed(fields[name], kind)) for name, kind in self._with_type)
        except ValueError:
            return None
        return fields

    def parse(self, row: str) -> ParsedLine | None:
        """The row as a log line."""
        fields = self.fields(row)
        return None if fields is None else self._common.extract(fields, row, are_columns=True)


def _columns(given: Sequence[str]) -> dict[str, str]:
    columns = {}
    for column in given:
        name, colon, kind = column.partition(":")
        if colon and kind not in TYPES:
            raise BadSettings({"parser.csv.columns": f"unknown type in {column}; use one of {', '.join(TYPES)}"})
        columns[name] = kind or "string"
    if not columns or len(columns) < len(given):
        raise BadSettings({"parser.csv.columns": "must name each column once"})
    return columns


def _unique(names: Sequence[str]) -> list[str]:
    """A column without a name of its own is named by its position."""
    unique: dict[str, None] = {}
    for number, given in enumerate(names, 1):
        name = given.strip()
        while not name or name in unique:
            name = f"{name or 'column'}_{number}"
        unique[name] = None
    return list(unique)
