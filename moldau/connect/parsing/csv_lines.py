"""Converts CSV rows to fields with the names and types of their columns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from moldau.connect.parsing.common_fields import TYPES, CommonFields, typed
from moldau.connect.parsing.csv_cells import CsvDialect
from moldau.connect.parsing.csv_header import CsvHeader, find_header
from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.settings import BadSettings

# Whitespace delimiters need names, because whitespace is stripped from the values of settings.
_NAMED_DELIMITERS = {"tab": "\t", r"\t": "\t", "space": " "}


class CsvFormat:
    """The validated CSV settings, from which a `CsvTable` is created for each file."""

    def __init__(
        self, delimiter: str, quote: str, columns: Sequence[str] | None, common: CommonFields, *, has_header: bool
    ) -> None:
        """Validate and store the CSV settings. Raise BadSettings if one is invalid."""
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
        """Return the row parser for a file that begins with these lines. Configured columns override its header."""
        if first_lines:
            header = find_header(first_lines, self._delimiter, self._quote)
        else:
            header = CsvHeader(CsvDialect(self._delimiter, self._quote), [], 0)
        if self._columns is not None:
            return CsvTable(header, self._columns, len(self._columns), self._common)
        columns = dict.fromkeys(_unique(header.cells[: header.row_width]), "string")
        return CsvTable(header, columns, header.row_width, self._common)


class CsvTable:
    """Parses the rows of one CSV file by its columns.

    `width` is the number of cells in a row. It may include an empty cell after the last column.
    """

    def __init__(self, header: CsvHeader, columns: Mapping[str, str], width: int, common: CommonFields) -> None:
        self.header = header
        self.dialect = header.dialect
        self.width = width
        self._names = list(columns)
        self._with_type = [(name, kind) for name, kind in columns.items() if kind != "string"]
        self._common = common
        self._ends_with_delimiter = header.cells[-1:] == [""] and self._names[-1] == f"column_{len(header.cells)}"

    def fields(self, row: str) -> dict[str, Any] | None:
        """Return a row's values by column name, or None if the row does not fit the columns or their types."""
        if self.header.has_directives and row.startswith("#"):
            return None
        cells = self.dialect.cells(row)
        names = self._names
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
        """Parse a CSV row as a log line, or return None if it does not fit the columns."""
        fields = self.fields(row)
        return None if fields is None else self._common.extract(fields, row, are_columns=True)


def _columns(given: Sequence[str]) -> dict[str, str]:
    """Parse the `name` or `name:type` entries of `parser.csv.columns`, and return each column's type."""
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
    """Return unique column names. An empty or repeated name gets its position, as in `column_4` or `user_5`."""
    unique: dict[str, None] = {}
    for number, cell in enumerate(names, 1):
        name = cell.strip()
        while not name or name in unique:
            name = f"{name or 'column'}_{number}"
        unique[name] = None
    return list(unique)
