"""Finds the header and the delimiter of a CSV file from its first lines.

Spreadsheet exports may have other lines above the header:

    sep=;                    names the delimiter
    Orders of March;;        a title
    ;;
    id; user; price          the header

The header is the first row that is not a title and has as many columns as the rows below it. If that is unclear, the
first non-blank line is used. In the logs of IIS, Exchange and Zeek, the header is the `#Fields` line.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise, takewhile
from typing import NamedTuple

from moldau.connect.parsing.csv_cells import CsvDialect

DEFAULT_DELIMITER = ","
_OTHER_DELIMITERS = ";\t|"
_SEPARATOR_LINE = re.compile(r'"?sep=(.)"?[,;]*', re.IGNORECASE)
_FIELDS_DIRECTIVE = re.compile(r"#Fields: *|#fields\t")  # the second form is used by Zeek
_ROWS_COMPARED = 5
_CELLS_MAX = 65_536
_NUMBER_OR_TIME = re.compile(r"[+-]?[0-9][0-9 .,:/TZ+-]*")


class CsvHeader(NamedTuple):
    """The header of a CSV file, and the dialect that was detected with it."""

    dialect: CsvDialect
    cells: list[str]
    line_count: int  # the number of lines up to and including the header
    title_count: int = 0
    row_width: int = 0  # cells per data row; a trailing delimiter can make it differ from the header's
    text: str = ""
    has_directives: bool = False  # whether lines that begin with # are directives instead of rows


class _Row(NamedTuple):
    text: str
    cells: list[str]
    end: int  # the index of the first line after this row
    is_before_blank: bool


def find_header(lines: Sequence[str], delimiter: str, quote: str) -> CsvHeader:
    """Return the header of a CSV file that begins with `lines`, skipping any title lines.

    If `delimiter` is the default, other usual delimiters are tried too, and the best fit is used.
    """
    first = next((index for index, line in enumerate(lines) if line.strip()), len(lines))
    delimiters = delimiter + _OTHER_DELIMITERS if delimiter == DEFAULT_DELIMITER else delimiter
    if first < len(lines) and (named := _SEPARATOR_LINE.fullmatch(lines[first])) and named[1] != quote:
        first = first + 1
        delimiters = named[1] if delimiter == DEFAULT_DELIMITER else delimiter
    if directive := _directive_header(lines, first, delimiters, quote):
        return directive
    choices = []
    for candidate in delimiters.replace(quote, ""):
        rows = _rows(lines, first, CsvDialect(candidate, quote, is_padded=candidate != " "))
        index = _header_index(rows, is_guess=candidate != delimiters[0])
        if index is not None:
            fits_all = all(_fits(rows[index], row) for row in _rows_after(rows, index))
            is_plausible = not _splits_text(rows[index], _rows_after(rows, index), candidate, quote)
            choices.append(((fits_all, -index, is_plausible, len(rows[index].cells)), candidate, rows, index))
        elif candidate == delimiters[0]:
            choices.append(((False, -len(lines), False, 0), candidate, rows, 0))
    _, delimiter, rows, index = max(choices, key=lambda choice: choice[0])
    if not rows:
        return CsvHeader(CsvDialect(delimiter, quote), [], len(lines))
    header = rows[index]
    dialect = CsvDialect(delimiter, quote, is_padded=_is_padded(header.text, delimiter, quote))
    return CsvHeader(
        dialect, header.cells, header.end, index, _row_width(header, _rows_after(rows, index)), header.text
    )


def is_other_header(header: CsvHeader, line: str) -> bool:
    """Return whether a line among the data rows is a new, different header.

    A new header is either another `#Fields` line, or has all the current column names, reordered or with additions.
    """
    line = line.removeprefix("\ufeff")
    if header.has_directives:
        return line != header.text and _FIELDS_DIRECTIVE.match(line) is not None
    names, cells = ([cell.strip() for cell in row] for row in (header.cells, header.dialect.cells(line) or []))
    return len(set(names) - {""}) > 1 and cells != names and set(names) <= set(cells) and are_names(cells)


def header_marks(header: CsvHeader) -> list[str]:
    """Return substrings that any later CSV header must contain. They are used to rule out other lines quickly."""
    return ["#", "ields"] if header.has_directives else [cell.strip() for cell in header.cells]


def are_names(cells: Sequence[str]) -> bool:
    """Return whether cells could be column names, because none of them is a number or a time."""
    return not any(map(_NUMBER_OR_TIME.fullmatch, cells))


def _directive_header(lines: Sequence[str], first: int, delimiters: str, quote: str) -> CsvHeader | None:
    """Return the header from a `#Fields` line among a log's leading `#` lines, or None if there is none."""
    directives = list(takewhile(lambda line: line.startswith("#"), lines[first:]))
    for line in reversed(directives):
        if directive := _FIELDS_DIRECTIVE.match(line):
            names = line[directive.end() :].strip()
            dialect = CsvDialect(next((mark for mark in delimiters if mark in names), " "), quote)
            if cells := dialect.cells(names):
                return CsvHeader(dialect, cells, first + len(directives), len(directives) - 1, len(cells), line, True)
    return None


def _splits_text(header: _Row, rows: Sequence[_Row], delimiter: str, quote: str) -> bool:
    """Return whether a delimiter seems to be punctuation in a column name, as in `Price (EUR, net)`."""
    if any(cell.count("(") != cell.count(")") for cell in header.cells):
        return True
    return _is_padded(header.text, delimiter, quote) and not all(_is_padded(row.text, delimiter, quote) for row in rows)


def _rows(lines: Sequence[str], first: int, dialect: CsvDialect) -> list[_Row]:
    """Split the lines from index `first` on into CSV rows, skipping blank rows."""
    rows = []
    while first < len(lines):
        end = dialect.row_end(lines, first, _CELLS_MAX) or first + 1
        if not dialect.is_blank(text := "\n".join(lines[first:end])):
            is_before_blank = end < len(lines) and dialect.is_blank(lines[end])
            rows.append(_Row(text, dialect.cells(text) or [], end, is_before_blank))
        first = end
    return rows


def _rows_after(rows: Sequence[_Row], index: int) -> Sequence[_Row]:
    return rows[index + 1 : index + 1 + _ROWS_COMPARED]


def _header_index(rows: Sequence[_Row], *, is_guess: bool) -> int | None:
    """Return the index of the header among a file's first rows, or None if no multi-column header is found.

    `is_guess` means that the rows were split with a guessed delimiter, which needs more evidence.
    """
    for index, row in enumerate(rows):
        later = _rows_after(rows, index)
        is_fitted = any(_fits(row, other) for other in later)
        if _is_title(row, is_fitted=is_fitted or not later) or _groups_columns(row, later):
            continue
        if not index:
            return None if is_guess and later and all(len(other.cells) == 1 for other in later) else 0
        is_sure = (is_fitted or not later) and not _may_be_one_column(rows, index, is_guess=is_guess)
        return index if is_sure and _has_names(row) else None
    return None


def _may_be_one_column(rows: Sequence[_Row], index: int, *, is_guess: bool) -> bool:
    """Return whether the CSV file may have just one column.

    The first line is then the header and not a title. The row at `index` is then a value that happens to contain the
    delimiter.
    """
    first = rows[0]
    row = rows[index]
    later = _rows_after(rows, index)
    if len(first.cells) > 1 or first.text.startswith("#") or any(title.is_before_blank for title in rows[:index]):
        return False
    is_word = " " not in first.text
    has_numbers = any(_fits(row, other) and not _has_names(other) for other in later)
    if is_guess:
        return is_word or not has_numbers
    return not has_numbers and (is_word or ", " in row.text)


def _is_title(row: _Row, *, is_fitted: bool) -> bool:
    """Return whether a CSV row looks like a title or comment above the header.

    `is_fitted` says whether the row has as many columns as a row below it.
    """
    if not any(row.cells[1:]):
        return True
    if is_fitted and row.cells[-1]:
        return False
    if is_fitted:  # A title can be as wide as the table, because spreadsheets pad each row with empty cells.
        return row.is_before_blank or not _has_names(row) or row.cells[0].endswith(":")
    is_text = row.text.startswith("#") or " " in row.text or not _has_names(row)
    return row.is_before_blank or (is_text and (len(row.cells) <= 2 or row.text.startswith("#")))


def _groups_columns(row: _Row, later: Sequence[_Row]) -> bool:
    """Return whether a row has merged cells that group the columns, with the real header in the next row."""
    if row.cells.count("") < 2 or len(later) < 2 or not _fits(row, later[0]):
        return False
    return all(later[0].cells) and _has_names(later[0]) and not any(map(_has_names, later[1:]))


def _has_names(row: _Row) -> bool:
    return are_names(row.cells)


def _fits(header: _Row, row: _Row) -> bool:
    """Return whether a row has as many cells as the header, allowing for a trailing delimiter."""
    shorter, longer = sorted((header.cells, row.cells), key=len)
    return len(longer) == len(shorter) or (len(longer) == len(shorter) + 1 > 2 and not longer[-1])


def _row_width(header: _Row, rows: Sequence[_Row]) -> int:
    """Return the number of cells in a data row. A trailing delimiter can make it differ from the header's width.

    An extra empty cell counts as a trailing delimiter only if several rows have it. If only one row has it, it may come
    from an unquoted delimiter inside a value.
    """
    widths = {len(row.cells) if _fits(header, row) else 0 for row in rows}
    is_agreed = len(widths) == 1 and 0 not in widths and (len(rows) > 1 or not header.cells[-1])
    return widths.pop() if is_agreed else len(header.cells)


def _is_padded(header: str, delimiter: str, quote: str) -> bool:
    """Return whether every delimiter in the header has a space next to it."""
    parts = ("x".join(header.split(quote)[::2]) if quote else header).split(delimiter)
    return len(parts) > 1 and all(left.endswith(" ") or right.startswith(" ") for left, right in pairwise(parts))
