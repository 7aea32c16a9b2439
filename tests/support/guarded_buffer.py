"""Memory for testing kernels, which do not check the bounds of arrays."""

from __future__ import annotations

import ctypes
import mmap
from typing import Any

import numpy as np


def guarded_buffer(size: int) -> Any:
    """Return an array of bytes. An access beyond its end stops the process."""
    end = size + -size % mmap.PAGESIZE
    array = np.frombuffer(mmap.mmap(-1, end + mmap.PAGESIZE), np.uint8)
    assert ctypes.CDLL(None).mprotect(ctypes.c_void_p(array.ctypes.data + end), mmap.PAGESIZE, 0) == 0
    return array[end - size : end]
