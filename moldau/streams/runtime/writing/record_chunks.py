"""Encodes and compresses many records at once, in chunks of about half a megabyte, without a Python call for each.

A chunk is an ordinary record batch with a record per key, so the broker can compact it.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, partial

import numpy as np

from moldau.client.producer.open_batch import BATCH_BYTES, RECORD_BYTES, EncodedBatch
from moldau.core.protocol.batch import HEADER_SIZE, pack_batch
from moldau.core.protocol.compression import CompressionCodec, by_name
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.records import Numbers, ValueSpans

CHUNK_RECORDS_MIN = 1024  # A shorter list is not worth loading the compiled encoder.
# This level is twice as fast as the default for rows with ids and times, and its output is a tenth larger.
_LZ4_LEVEL = -7


class ChunkEncoder:
    """Encodes transactional batches. Only a batch with a single record can exceed the given `batch_bytes`."""

    def __init__(self, batch_bytes: int, compression: str) -> None:
        self.batch_bytes = min(batch_bytes - HEADER_SIZE, BATCH_BYTES)  # the room for records
        self._compression = compression

    @property
    def codec(self) -> CompressionCodec:
        return _codec(self._compression)

    @staticmethod
    def is_available() -> bool:
        """Return whether `chunks` can be called. It needs Numba."""
        return load_kernels("span_kernels") is not None

    def chunks(self, keys: ValueSpans, values: ValueSpans, timestamps: Numbers) -> Iterator[EncodedBatch]:
        """Encode records as batches that are as full as possible."""
        kernels = load_kernels("span_kernels")
        assert kernels is not None
        sizes = RECORD_BYTES + np.maximum(keys.sizes, 0) + np.maximum(values.sizes, 0)
        bounds = np.concatenate([[0], sizes.cumsum()])
        start = 0
        while start < len(sizes):
            stop = max(start + 1, int(bounds.searchsorted(bounds[start] + self.batch_bytes, "right")) - 1)
            part = slice(start, stop)
            buffer = np.empty(bounds[stop] - bounds[start], np.uint8)
            first_ms = int(timestamps[part].min())
            size = kernels.write_records(*keys.taken(part), *values.taken(part), timestamps[part] - first_ms, buffer)
            data = pack_batch(
                buffer[:size].tobytes(),
                count=stop - start,
                timestamp=first_ms,
                max_timestamp=int(timestamps[part].max()),
                compression=self.codec,
                transactional=True,
            )
            yield EncodedBatch(data, stop - start)
            start = stop


@cache
def _codec(name: str) -> CompressionCodec:
    """Return a codec by its name. For lz4, prefer the package `lz4`, because cramjam lacks the fast levels."""
    codec = by_name(name)
    if name != "lz4":
        return codec
    try:
        from lz4.frame import compress
    except ImportError:
        return codec
    # Kafka's reader needs independent blocks.
    return codec._replace(
        compress=partial(compress, compression_level=_LZ4_LEVEL, block_linked=False, store_size=False)
    )
