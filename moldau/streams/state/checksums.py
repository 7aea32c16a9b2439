"""Computes the CRC-32 of many byte strings at once."""

from __future__ import annotations

from zlib import crc32

import numpy as np

from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans

_KERNEL_VALUES = 192  # Fewer values than this are not worth loading the compiled code.


def checksums_of(values: ValueSpans) -> Numbers:
    """Return the CRC-32 of each value, as zlib computes it. No value may be null."""
    count = len(values.sizes)
    if count < _KERNEL_VALUES or (kernels := load_kernels("state_kernels")) is None:
        return np.array([crc32(value or b"") for value in values.to_list()], np.int64)
    checksums = np.empty(count, np.int64)
    kernels.checksums(*values, checksums)
    return checksums
