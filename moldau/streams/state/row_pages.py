"""Reads and edits a single page of a `RowIndex`, which is faster for few rows than decoding pages as columns.

A page has the format of `columnar.binary.pack`, with one integer per item: the row's count. No row is null.
"""

from __future__ import annotations

from collections.abc import Iterator
from struct import Struct

_LENGTH = Struct(">i")
_HEAD = Struct("<iq")  # the size of a row, and its count
EMPTY_PAGE = _LENGTH.pack(0)  # This page is never stored.


def page_length(page: bytes) -> int:
    """Return the number of distinct rows in a page."""
    length: int = _LENGTH.unpack_from(page)[0]
    return length


def page_rows(page: bytes) -> Iterator[tuple[bytes, int]]:
    """Yield each row of a page with its count."""
    begin = _LENGTH.size + page_length(page) * _HEAD.size
    for size, count in _HEAD.iter_unpack(page[_LENGTH.size : begin]):
        yield page[begin : begin + size], count
        begin += size


def edited_page(page: bytes, row: bytes, added: int, most: int) -> tuple[bytes, int]:
    """Add to a row's count, which stays between 0 and `most`. Return the new page and the row's earlier count."""
    length = page_length(page)
    heads_end = _LENGTH.size + length * _HEAD.size
    heads, rows = page[_LENGTH.size : heads_end], page[heads_end:]
    head, begin, before = _find(heads, rows, row)
    after = min(max(before + added, 0), most)
    if after == before:
        return page, before
    if not before:
        parts = [_LENGTH.pack(length + 1), heads, _HEAD.pack(len(row), after), rows, row]
    elif after:
        parts = [_LENGTH.pack(length), heads[:head], _HEAD.pack(len(row), after), heads[head + _HEAD.size :], rows]
    else:
        rows = rows[:begin] + rows[begin + len(row) :]
        parts = [_LENGTH.pack(length - 1), heads[:head], heads[head + _HEAD.size :], rows]
    return b"".join(parts), before


def _find(heads: bytes, rows: bytes, row: bytes) -> tuple[int, int, int]:
    """Return a row's positions in `heads` and in `rows`, and its count. The count of an absent row is 0."""
    # The first occurrence of these bytes is only a lower bound, because it may lie inside other rows.
    if (earliest := rows.find(row)) >= 0:
        begin = 0
        for index, (size, count) in enumerate(_HEAD.iter_unpack(heads)):
            if begin >= earliest and rows[begin : begin + size] == row:
                return index * _HEAD.size, begin, count
            begin += size
    return 0, 0, 0
