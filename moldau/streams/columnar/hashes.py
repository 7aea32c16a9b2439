"""Computes Python's `hash` for many byte strings at once, so that single keys and batches can share a hash table."""

from __future__ import annotations

import ctypes
import sys
from functools import cache

import numpy as np

from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans


def hashes_of(values: ValueSpans) -> Numbers:
    """Return the hash of each value. No value may be null."""
    kernels = load_kernels("state_kernels")
    if kernels is None or (function := _hash_function()) is None:
        return np.fromiter(map(hash, values.to_list()), np.int64, len(values.sizes))
    hashes = np.empty(len(values.sizes), np.int64)
    kernels.hash_values(function, values.data.ctypes.data, values.begins, values.sizes, hashes)
    return hashes


@cache
def _hash_function() -> int | None:
    """Return the address of the C function that hashes bytes (PEP 456), or None if it is not available."""
    if sys.hash_info.cutoff or sys.hash_info.width != 64 or not hasattr(ctypes.pythonapi, "PyHash_GetFuncDef"):
        return None
    definition = ctypes.PYFUNCTYPE(ctypes.POINTER(ctypes.c_void_p))(("PyHash_GetFuncDef", ctypes.pythonapi))
    return int(definition()[0])
