"""Kernels that sort and search the entries of a `PackedEntries` by key. `state.packed_order` describes the arrays.

`entries` is the array `PackedEntries.bounds`.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.kernels.jit import byte_at, kernel, scanner, stack_numbers, word_at
from moldau.streams.columnar.records import Numbers

RUNS_MAX = 64
_NOT_LIVE = 3  # the flags of deletions and replaced entries
_LOWEST_BITS = np.uint64(0x0101010101010101)


@scanner
def _is_less(data: Octets, begin: int, size: int, other: Any, other_begin: int, other_size: int) -> Any:
    """Return whether a span of `data` sorts before a span of `other`."""
    common = min(size, other_size)
    at = 0
    while at + 8 <= common:
        left = word_at(data, begin + at)
        right = word_at(other, other_begin + at)
        if left != right:
            different = left ^ right
            # The mask covers the bytes up to the first one that differs, which then decides the comparison.
            mask = ((different ^ (different - np.uint64(1))) & _LOWEST_BITS) * np.uint64(255)
            return left & mask < right & mask
        at += 8
    while at < common:
        difference = byte_at(data, begin + at) - byte_at(other, other_begin + at)
        if difference:
            return difference < 0
        at += 1
    return size < other_size


@scanner
def _key(entries: Any, entry: int) -> Any:
    """Return the position and the size of an entry's key."""
    begin = np.int64(entries[2 * entry])
    return begin, entries[2 * entry + 1] - begin


@scanner
def _precedes(entries: Any, data: Octets, left: int, right: int) -> Any:
    """Return whether the key of the entry `left` is less than that of the entry `right`."""
    left_begin, left_size = _key(entries, left)
    right_begin, right_size = _key(entries, right)
    return _is_less(data, left_begin, left_size, data, right_begin, right_size)


@scanner
def _bisect(entries: Any, data: Octets, order: Any, low: int, high: int, key: bytes) -> int:
    """Return the first position in the run `order[low:high]` whose key is not less than `key`."""
    while low < high:
        middle = (low + high) // 2
        begin, size = _key(entries, order[middle])
        if _is_less(data, begin, size, key, 0, len(key)):
            low = middle + 1
        else:
            high = middle
    return low


@scanner
def _merge(entries: Any, data: Octets, order: Any, spare: Any, low: int, middle: int, high: int) -> None:
    """Merge two adjacent runs in place. `spare` must have room for the second one."""
    for at in range(middle, high):
        spare[at - middle] = order[at]
    left = middle - 1
    for right in range(high - middle - 1, -1, -1):
        while left >= low and _precedes(entries, data, spare[right], order[left]):
            order[left + right + 1] = order[left]
            left -= 1
        order[left + right + 1] = spare[right]


@kernel
def add_entries(
    entries: Any, data: Octets, flags: Any, order: Any, spare: Any, bounds: Numbers, runs: int, first: int, stop: int
) -> int:
    """Index the entries from `first` up to `stop`, and return the new number of runs.

    A run is merged unless it is less than half as long as the previous one. `spare` must be as long as `order`.
    """
    size = bounds[runs]
    for entry in range(first, stop):
        if not flags[entry] & _NOT_LIVE:
            order[size] = entry
            size += 1
    while bounds[runs] < size:
        end = bounds[runs] + 1
        while end < size and _precedes(entries, data, order[end - 1], order[end]):
            end += 1
        while runs == RUNS_MAX or (runs and bounds[runs] - bounds[runs - 1] <= 2 * (end - bounds[runs])):
            _merge(entries, data, order, spare, bounds[runs - 1], bounds[runs], end)
            runs -= 1
        runs += 1
        bounds[runs] = end
    return runs


@kernel
def scan(
    entries: Any,
    data: Octets,
    flags: Any,
    order: Any,
    bounds: Numbers,
    start: bytes,
    stop: bytes,
    step: int,
    page: Numbers,
) -> tuple[int, int]:
    """Fill `page` with the first live entries with `start <= key < stop`. `step` is 1, or -1 to descend.

    Return the number of these entries, and the number of replaced entries that were skipped.
    """
    runs = len(bounds) - 1
    heads = stack_numbers(RUNS_MAX)
    ends = stack_numbers(RUNS_MAX)
    for run in range(runs):
        low = _bisect(entries, data, order, bounds[run], bounds[run + 1], start)
        # Searching the whole run again visits mostly the same entries, which are in the CPU cache now.
        high = max(low, _bisect(entries, data, order, bounds[run], bounds[run + 1], stop))
        heads[run] = low if step > 0 else high - 1
        ends[run] = high if step > 0 else low - 1
    skipped = 0
    for count in range(len(page)):
        best = -1
        for run in range(runs):
            while heads[run] != ends[run] and flags[order[heads[run]]] & _NOT_LIVE:
                heads[run] += step
                skipped += 1
            if heads[run] == ends[run]:
                continue
            if best < 0 or _precedes(entries, data, order[heads[run]], order[heads[best]]) == (step > 0):
                best = run
        if best < 0:
            return count, skipped
        page[count] = order[heads[best]]
        heads[best] += step
    return len(page), skipped
