"""Parses a row of CSV as in RFC 4180. The `csv` module is not used: its limit on a field's size is global."""

from __future__ import annotations

import re
from collections.abc import Sequence

from moldau.connect.parsing.common_fields import TYPES, CommonFields, typed
from moldau.connect.parsing.parsed_line import LineParser, ParsedLine
from moldau.connect.settings import BadSettings

_NAMED_DELIMITERS = {"tab": "\t", r"\t": "\t", "space": " "}  # a setting's value loses its outer whitespace


class CsvFormat:
    """A delimiter and a quote character, and the columns if the settings give them."""

    def __init__(self, delimiter: str, quote: str, columns: Sequence[str] | None, common: CommonFields) -> None:
        """Raises BadSettings."""
        self._delimiter = _NAMED_DELIMITERS.get(delimiter, delimiter)
        self._quote = "" if quote == "none" else quote
        self._common = common
        if len(self._delimiter) != 1:
            raise BadSettings({"parser.csv.delimiter": "must be one character, or the word tab or space"})
        if (len(quote) != 1 and quote != "none") or quote == self._delimiter:
            raise BadSettings({"parser.csv.quote": "must be one character other than the delimiter, or the word none"})
        self._columns = None if columns is None else _columns(columns)
        end, mark = re.escape(self._delimiter), re.escape(quote[0])
        self._cell = re.compile(rf"(?:{mark}((?:[^{mark}]++|{mark}{mark})*){mark}|(?!{mark})([^{end}]*+))({end}|\Z)")

    def parser(self, header: str = "") -> LineParser:
        """A parser for the given columns, or else for those of `header`. A row must have exactly these."""
        columns = self._columns or dict.fromkeys(_unique(self._cells(header.removeprefix("\ufeff")) or []), "string")
        with_type = [(name, kind) for name, kind in columns.items() if kind != "string"]

        def parse(line: str) -> ParsedLine | None:
            cells = self._cells(line)
            if cells is None or len(cells) != len(columns):
                return None
            fields = dict(zip(columns, cells, strict=True))
            try:
                fields.update((name, typed(fields[name], kind)) for name, kind in with_type)
            except ValueError:
                return None
            return self._common.extract(fields, line, are_columns=True)

        return parse

    def _cells(self, line: str) -> list[str] | None:
        """None for an empty line, and if a quote is not closed or text follows it."""
        quote = self._quote
        if not quote or quote not in line:
            return line.split(self._delimiter) if line else None
        cells, at = [], 0
        while found := self._cell.match(line, at):
            cells.append(found[2] if found[1] is None else found[1].replace(quote * 2, quote))
            if not found[3]:
                return cells
            at = found.end()
        return None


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
    found: dict[str, None] = {}
    for number, given in enumerate(names, 1):
        name = given.strip()
        while not name or name in found:
            name = f"{name or 'column'}_{number}"
        found[name] = None
    return list(found)
