"""Reads and edits the pages of a `RowIndex`, singly or in batches.

A page has the format of `columnar.binary.pack`, with one integer per item: the row's count. No row is null.
"""

from __future__ import annotations

from struct import Struct
from typing import NamedTuple

import numpy as np

from moldau.streams.columnar.binary import spans_of_list
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans

_LENGTH = Struct(">i")
_HEAD = Struct("<iq")  # the size of a row, and its count
_FIRST_HEAD = _LENGTH.size
_HEAD_BYTES = _HEAD.size
_ABSENT = 0, 0, 0
EMPTY_PAGE = _LENGTH.pack(0)  # This page is never stored.
KERNEL_ROWS = 64  # Fewer changes than this are not worth loading the compiled code.


class EditedPages(NamedTuple):
    """The result of `edited_pages`."""

    pages: ValueSpans  # null for a page that is empty or unchanged
    lengths: Numbers  # each page's number of rows, or -1 if it is unchanged
    before: Numbers  # each row's earlier count


def edited_pages(pages: ValueSpans, owners: Numbers, rows: ValueSpans, added: Numbers, most: int) -> EditedPages:
    """Add to the counts of rows, which stay between 0 and `most`.

    `owners` has the index of each row's page. The rows of one page must be distinct. A null page has no rows.
    """
    if len(owners) < KERNEL_ROWS or (kernels := load_kernels("state_kernels")) is None:
        return _edited_in_python(pages, owners, rows, added, most)
    count = len(pages.sizes)
    size = int(np.maximum(pages.sizes, _LENGTH.size).sum() + rows.sizes.sum()) + len(owners) * _HEAD.size
    results = ValueSpans(np.empty(size, np.uint8), np.empty(count, np.int64), np.empty(count, np.int64))
    edited = EditedPages(results, np.empty(count, np.int64), np.empty(len(owners), np.int64))
    order = owners.astype(np.min_scalar_type(count)).argsort(kind="stable")
    edits = order, np.bincount(owners, minlength=count).cumsum(), added, edited.before
    items = np.empty((int(pages.sizes.max(initial=0)) // _HEAD.size + len(owners), 3), np.int64)
    kernels.edit_pages(tuple(pages), tuple(rows), edits, most, items, tuple(results), edited.lengths)
    return edited


def _edited_in_python(pages: ValueSpans, owners: Numbers, rows: ValueSpans, added: Numbers, most: int) -> EditedPages:
    counts = [dict(page_rows(page or EMPTY_PAGE)) for page in pages.to_list()]
    before = []
    changed = set()
    for owner, row, amount in zip(owners.tolist(), rows.to_list(), added.tolist(), strict=True):
        before.append(count := counts[owner].get(row, 0))
        counts[owner][row] = min(max(count + amount, 0), most)
        if counts[owner][row] != count:
            changed.add(owner)
    results: list[bytes | None] = [None] * len(counts)
    lengths = np.full(len(counts), -1)
    for owner in changed:
        kept = {row: count for row, count in counts[owner].items() if count}
        lengths[owner] = len(kept)
        if kept:
            results[owner] = b"".join([_LENGTH.pack(len(kept)), *map(_HEAD.pack, map(len, kept), kept.values()), *kept])
    return EditedPages(spans_of_list(results), lengths, np.array(before, np.int64))


def page_length(page: bytes) -> int:
    """Return the number of distinct rows in a page."""
    length: int = _LENGTH.unpack_from(page)[0]
    return length


def page_rows(page: bytes) -> list[tuple[bytes, int]]:
    """Return each row of a page with its count."""
    begin = _FIRST_HEAD + _LENGTH.unpack_from(page)[0] * _HEAD_BYTES
    rows = []
    for size, count in _HEAD.iter_unpack(page[_FIRST_HEAD:begin]):
        rows.append((page[begin : begin + size], count))
        begin += size
    return rows


def has_row(page: bytes, row: bytes) -> bool:
    return _find(page, _FIRST_HEAD + _LENGTH.unpack_from(page)[0] * _HEAD_BYTES, row) is not _ABSENT


def edited_page(page: bytes, row: bytes, added: int, most: int) -> tuple[bytes, int]:
    """Add to a row's count, which stays between 0 and `most`. Return the new page and the row's earlier count."""
    (length,) = _LENGTH.unpack_from(page)
    heads_end = _FIRST_HEAD + length * _HEAD_BYTES
    head, begin, before = _find(page, heads_end, row) if row in page else _ABSENT
    after = before + added
    if not 0 <= after <= most:
        after = 0 if after < 0 else most
    if after == before:
        return page, before
    next_head = head + _HEAD_BYTES
    if not before:
        new_head = _HEAD.pack(len(row), after)
        parts = [_LENGTH.pack(length + 1), page[_FIRST_HEAD:heads_end], new_head, page[heads_end:], row]
    elif after:
        parts = [page[:head], _HEAD.pack(len(row), after), page[next_head:]]
    else:
        parts = [_LENGTH.pack(length - 1), page[_FIRST_HEAD:head], page[next_head:begin], page[begin + len(row) :]]
    return b"".join(parts), before


def _find(page: bytes, heads_end: int, row: bytes) -> tuple[int, int, int]:
    """Return the positions of a row's head and of its bytes in a page, and its count. An absent row has the count 0."""
    # The first occurrence of these bytes is only a lower bound, because it may lie inside other rows.
    earliest = page.find(row, heads_end)
    begin = heads_end
    for index, (size, count) in enumerate(_HEAD.iter_unpack(page[_FIRST_HEAD:heads_end])):
        if begin >= earliest and page[begin : begin + size] == row:
            return _FIRST_HEAD + index * _HEAD_BYTES, begin, count
        begin += size
    return _ABSENT
