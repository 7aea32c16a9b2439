"""Tuning of the memory allocator and of Python's garbage collector."""

from __future__ import annotations

import atexit
import ctypes
import gc
import io
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

# A collection of the youngest generation takes only about ten microseconds, but full collections cause long pauses.
# High thresholds make them rare. This is safe because processing records creates no reference cycles.
GC_THRESHOLDS = (50_000, 20, 100)
_BUFFERED_FILES = (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom)

# The ids of `mallopt` parameters, from glibc's malloc.h.
M_TRIM_THRESHOLD = -1
M_MMAP_THRESHOLD = -3
M_ARENA_MAX = -8
KEPT_FREE_BYTES = 48 << 20
MAPPED_FROM_BYTES = 8 << 20


def keep_freed_memory(libc: Any = None) -> bool:
    """Make glibc keep some freed memory and reuse it for batches. Returns False without glibc.

    By default each 1 MB batch is mapped, faulted in and unmapped again. That costs half of a broker's CPU in a bulk
    produce, and a quarter of a producer's.
    """
    libc = ctypes.CDLL(None) if libc is None else libc
    if not hasattr(libc, "mallopt"):
        return False
    return bool(libc.mallopt(M_TRIM_THRESHOLD, KEPT_FREE_BYTES) and libc.mallopt(M_MMAP_THRESHOLD, MAPPED_FROM_BYTES))


def share_heap_between_threads() -> None:
    """Make glibc use one heap for all threads. Call this before any thread starts.

    By default there are up to eight heaps per core, and each keeps megabytes after one large allocation. Threads that
    mostly hold the GIL gain no speed from separate heaps.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):
        mallopt(M_ARENA_MAX, 1)


def release_unused_memory() -> None:
    """Collect all reference cycles, and make glibc return its free memory to the system."""
    gc.collect()
    if trim := getattr(ctypes.pythonapi, "malloc_trim", None):
        trim(ctypes.c_size_t(0))


def reduce_gc_frequency() -> None:
    """Run the garbage collector less often, and exempt all existing objects from it.

    With Python's defaults, a sink connector spends half of its CPU time on collections.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


@contextmanager
def exempt_from_gc() -> Iterator[None]:
    """Run a block of imports without garbage collection, and then exempt all existing objects from it."""
    was_enabled = gc.isenabled()
    gc.collect()
    gc.disable()
    try:
        yield
        gc.freeze()
    finally:
        if was_enabled:
            gc.enable()


def collect_all_at_exit() -> None:
    """Let the last garbage collection include the exempted objects. Call this in a process that runs a user's code.

    Files that a module leaves open are flushed before it.
    """
    atexit.unregister(_prepare_last_collection)
    atexit.register(_prepare_last_collection)


def _prepare_last_collection() -> None:
    """Flush all open files, because the collector skips a file that something still refers to, such as a thread."""
    gc.unfreeze()
    for file in [each for each in gc.get_objects() if type(each) in _BUFFERED_FILES]:
        with suppress(OSError, ValueError):  # The file is closed, or its reader is gone.
            if file.writable():
                file.flush()
