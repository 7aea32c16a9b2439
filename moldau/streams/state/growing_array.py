"""Resizes the arrays of large stores without copying them each time.

A large array lies at the start of a larger anonymous mapping, whose unused part takes no memory. Where Linux offers
huge pages, they spare a store most of its page faults, and a lookup most of its TLB misses.
"""

from __future__ import annotations

import mmap
from contextlib import suppress
from typing import Any, cast

import numpy as np
import numpy.typing as npt

MAPPED_FROM_BYTES = 256 << 10  # A larger array would leave holes in the heap as it grows.
_SMALL_MAPPING = 4 << 20  # A mapping of this size has no huge pages, because the last one would waste too much.
_HUGE_PAGE = 2 << 20
_RESERVE_FACTOR = 4


def resized(array: npt.NDArray[Any], length: int) -> npt.NDArray[Any]:
    """Return an array with another length, whose new items are undefined. `array` and its views become invalid."""
    size = length * array.itemsize
    mapping: Any = array.base
    if mapping is None and size < MAPPED_FROM_BYTES:
        array.resize(length, refcheck=False)
        return array
    if mapping is None or size > len(mapping):
        needed = max(size, array.nbytes)
        capacity = _SMALL_MAPPING if needed < _SMALL_MAPPING else _whole_pages(_RESERVE_FACTOR * needed)
        mapping = _moved(array, capacity)
    elif size < array.nbytes:
        kept = _whole_pages(size, _HUGE_PAGE if len(mapping) > _SMALL_MAPPING else mmap.PAGESIZE)
        if kept < len(mapping):
            mapping.madvise(mmap.MADV_DONTNEED, kept)
    return np.ndarray(length, array.dtype, mapping)


def _moved(array: npt.NDArray[Any], capacity: int) -> mmap.mmap:
    """Move an array to a larger mapping. Free the old memory on the way, so that the array never exists twice."""
    old: Any = array.base
    if old is not None and len(old) > _SMALL_MAPPING:
        # Linux moves the pages without copying them. Python raises SystemError where `mremap` is missing.
        with suppress(SystemError, OSError, BufferError):
            old.resize(capacity)
            return cast(mmap.mmap, old)
    mapping = mmap.mmap(-1, capacity, flags=mmap.MAP_PRIVATE)
    if advice := getattr(mmap, "MADV_HUGEPAGE" if capacity > _SMALL_MAPPING else "MADV_NOHUGEPAGE", None):
        with suppress(OSError):  # The kernel may lack huge pages.
            mapping.madvise(advice)
    for start in range(0, array.nbytes, _HUGE_PAGE):
        mapping.write(array.view(np.uint8)[start : start + _HUGE_PAGE].data)
        if old is not None:
            old.madvise(mmap.MADV_DONTNEED, start, _HUGE_PAGE)
    return mapping


def _whole_pages(size: int, page: int = _HUGE_PAGE) -> int:
    return -(-size // page) * page
