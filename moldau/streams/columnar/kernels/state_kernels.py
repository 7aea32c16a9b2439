"""Numba kernels that look up and edit packed state. `state/packed_entries` and `state/row_pages` have the layouts."""

from __future__ import annotations

from typing import Any
from zlib import crc32

import numpy as np
from llvmlite import ir  # type: ignore[import-untyped]
from numba import types
from numba.extending import intrinsic

from moldau.streams.columnar.kernels.jit import byte_at, copy_bytes, prefetch, scanner, word_at
from moldau.streams.columnar.kernels.span_kernels import are_equal

_LOW = (1 << 31) - 1
_USED = -1 << 31
_GROUP_KEYS = 64  # The cache misses of this many lookups overlap.
_AHEAD_ROWS = 8
_LENGTH_BYTES = 4
_HEAD_BYTES = 12
_CRC_BITS = (1 << 32) - 1
# What each byte adds to a checksum, by the number of bytes that follow it.
_CRC_TABLES = np.array(
    [[crc32(bytes([octet]) + bytes(later), _CRC_BITS) ^ _CRC_BITS for octet in range(256)] for later in range(16)],
    np.uint32,
)


def _call_hash(_typing: Any, _function: Any, _address: Any, _size: Any) -> Any:
    """Define the intrinsic that calls the C function at an address with a pointer and a size."""

    def generate(_context: Any, builder: Any, _signature: Any, arguments: Any) -> Any:
        word = ir.IntType(64)
        function = builder.inttoptr(arguments[0], ir.FunctionType(word, [word, word]).as_pointer())
        return builder.call(function, arguments[1:])

    return types.int64(types.int64, types.int64, types.int64), generate


call_hash: Any = intrinsic(_call_hash)


def _call_pread(_typing: Any, _function: Any, _descriptor: Any, _address: Any, _size: Any, _position: Any) -> Any:
    """Define the intrinsic that calls the C function `pread` at an address."""

    def generate(_context: Any, builder: Any, _signature: Any, arguments: Any) -> Any:
        word = ir.IntType(64)
        half = ir.IntType(32)
        function = builder.inttoptr(arguments[0], ir.FunctionType(word, [half, word, word, word]).as_pointer())
        return builder.call(function, [builder.trunc(arguments[1], half), *arguments[2:]])

    return types.int64(types.int64, types.int64, types.int64, types.int64, types.int64), generate


call_pread: Any = intrinsic(_call_pread)


@scanner
def read_ranges(function: int, descriptor: int, address: int, positions: Any, lengths: Any) -> bool:
    """Read ranges of a file into the buffer at `address`, one after the other. Return whether all were read in full."""
    for index in range(len(positions)):
        if call_pread(function, descriptor, address, lengths[index], positions[index]) != lengths[index]:
            return False
        address += lengths[index]
    return True


@scanner
def hash_values(function: int, address: int, begins: Any, sizes: Any, hashes: Any) -> None:
    """Compute Python's `hash` of the byte strings in the buffer at `address`, with the interpreter's own function."""
    for index in range(len(begins)):
        code = call_hash(function, address + begins[index], sizes[index]) if sizes[index] > 0 else 0
        hashes[index] = -2 if code == -1 else code


@scanner
def find_entries(
    slots: Any,
    entry_mask: int,
    bounds: Any,
    data: Any,
    keys: Any,
    begins: Any,
    sizes: Any,
    hashes: Any,
    first: int,
    latest: Any,
) -> None:
    """Fill `latest` with the latest entry of each key, or with 0.

    Unless `first` is 0, the entries from that number on then become the keys' latest ones. They must exist already.
    """
    mask = len(slots) - 1
    for start in range(0, len(hashes), _GROUP_KEYS):
        stop = min(start + _GROUP_KEYS, len(hashes))
        # These two loops have no dependent branches, so the CPU loads the memory of many keys at once.
        for index in range(start, stop):
            entry = slots[hashes[index] & mask] ^ (hashes[index] >> 32 | _USED) & ~entry_mask
            latest[index] = entry * (entry & ~entry_mask == 0)
        for index in range(start, stop):
            prefetch(data, bounds[2 * latest[index]])
        for index in range(start, stop):
            tag = (hashes[index] >> 32 | _USED) & ~entry_mask
            at = hashes[index] & mask
            size = sizes[index]
            while slots[at]:
                if slots[at] & ~entry_mask == tag:
                    entry = slots[at] & entry_mask
                    begin: Any = np.int64(bounds[2 * entry])
                    if bounds[2 * entry + 1] - begin == size and are_equal(data, begin, keys, begins[index], size):
                        break
                at = at + 1 & mask
            latest[index] = slots[at] & entry_mask
            if first:
                slots[at] = tag | first + index


@scanner
def place_slots(slots: Any, hashes: Any, added: Any) -> None:
    """Put each of the `added` values into the first free slot at or after its hash."""
    mask = len(slots) - 1
    for index in range(len(added)):
        prefetch(slots, hashes[min(index + _GROUP_KEYS, len(added) - 1)] & mask)
        at = hashes[index] & mask
        while slots[at]:
            at = at + 1 & mask
        slots[at] = added[index]


@scanner
def _add_to_checksum(code: int, data: Any, at: int, size: int) -> int:
    """Add 4 to 16 bytes to a checksum. Only the first four depend on `code`, so the CPU looks up the others early."""
    added = 0
    for place in range(4, size):
        added ^= _CRC_TABLES[size - 1 - place, byte_at(data, at + place)]
    for place in range(4):
        added ^= _CRC_TABLES[size - 1 - place, (code >> 8 * place & 0xFF) ^ byte_at(data, at + place)]
    return added


@scanner
def checksums(data: Any, begins: Any, sizes: Any, result: Any) -> None:
    """Compute the CRC-32 of each value, as zlib does."""
    for index in range(len(sizes)):
        at = begins[index]
        end = at + sizes[index]
        code = _CRC_BITS
        while at + 16 <= end:
            code = _add_to_checksum(code, data, at, 16)
            at += 16
        while at + 4 <= end:
            code = _add_to_checksum(code, data, at, 4)
            at += 4
        for rest in range(at, end):
            code = code >> 8 ^ _CRC_TABLES[0, (code ^ byte_at(data, rest)) & 0xFF]
        result[index] = code ^ _CRC_BITS


@scanner
def _put_head(target: Any, to: int, size: int, count: int) -> None:
    for at in range(4):
        target[np.uint64(to + at)] = size >> 8 * at
    for at in range(8):
        target[np.uint64(to + 4 + at)] = count >> 8 * at


@scanner
def _read_page(data: Any, begin: int, size: int, items: Any) -> int:
    """Write the position, the size and the count of each row of a page into `items`. Return the number of rows."""
    length = 0
    for at in range(min(size, _LENGTH_BYTES)):
        length = length << 8 | byte_at(data, begin + at)
    position = begin + _LENGTH_BYTES + length * _HEAD_BYTES
    for item in range(length):
        head = begin + _LENGTH_BYTES + item * _HEAD_BYTES
        items[item, 0] = position
        items[item, 1] = np.int64(word_at(data, head)) & _LOW
        items[item, 2] = np.int64(word_at(data, head + 4))
        position += items[item, 1]
    return length


@scanner
def _write_page(data: Any, rows: Any, items: Any, old_length: int, length: int, target: Any, to: int) -> Any:
    """Write a page of the items whose count is not 0. Return its end and its number of rows.

    The first `old_length` items are in `data`, and the others in `rows`.
    """
    kept = 0
    for item in range(length):
        if items[item, 2]:
            _put_head(target, to + _LENGTH_BYTES + kept * _HEAD_BYTES, items[item, 1], items[item, 2])
            kept += 1
    for at in range(_LENGTH_BYTES):
        target[to + at] = kept >> 8 * (_LENGTH_BYTES - 1 - at)
    to += _LENGTH_BYTES + kept * _HEAD_BYTES
    run = 0  # the size of the adjacent old rows that are not copied yet
    for item in range(old_length):
        if items[item, 2]:
            run += items[item, 1]
            if item + 1 == old_length or not items[item + 1, 2]:
                copy_bytes(data, items[item, 0] + items[item, 1] - run, target, to, run)
                to += run
                run = 0
    for item in range(old_length, length):
        if items[item, 2]:
            copy_bytes(rows, items[item, 0], target, to, items[item, 1])
            to += items[item, 1]
    return to, kept


@scanner
def edit_pages(pages: Any, rows: Any, edits: Any, most: int, items: Any, results: Any, lengths: Any) -> None:
    """Add to the counts of rows in pages, as `row_pages.edited_pages` describes.

    `pages`, `rows` and `results` are the arrays of `ValueSpans`. `edits` has the indexes of the rows ordered by page,
    each page's end in that order, the amounts to add, and an array for the earlier counts. `items` is scratch space.
    """
    data, page_begins, page_sizes = pages
    row_data, row_begins, row_sizes = rows
    order, ends, added, before = edits
    target, target_begins, target_sizes = results
    to: Any = np.int64(0)
    start = 0
    for page in range(len(page_sizes)):
        old_length = length = _read_page(data, page_begins[page], page_sizes[page], items)
        is_changed = False
        for at in range(start, ends[page]):
            # The rows are visited in the order of their pages, so each would be a cache miss.
            prefetch(row_data, row_begins[order[min(at + _AHEAD_ROWS, len(order) - 1)]])
            row = order[at]
            begin = row_begins[row]
            size = row_sizes[row]
            item = 0
            while item < old_length and not (
                items[item, 1] == size and are_equal(data, items[item, 0], row_data, begin, size)
            ):
                item += 1
            if item == old_length:
                item = length
                length += 1
                items[item, 0] = begin
                items[item, 1] = size
                items[item, 2] = 0
            before[row] = items[item, 2]
            items[item, 2] = min(max(before[row] + added[row], 0), most)
            is_changed |= items[item, 2] != before[row]
        start = ends[page]
        target_begins[page] = to
        lengths[page] = -1
        if is_changed:
            to, lengths[page] = _write_page(data, row_data, items, old_length, length, target, to)
        target_sizes[page] = to - target_begins[page] if lengths[page] > 0 else -1
