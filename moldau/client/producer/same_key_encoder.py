"""Encodes thousands of records that have the same key, without a Python loop. A record has this layout:

    length, attributes: 0, timestamp delta: 0 | offset delta | key, value length | value | headers

Everything except the offset delta and the value depends only on the value's length, and is cached by length.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, pairwise

from moldau.core.protocol.primitives import zigzag

# The most records in one batch. The encoding of each offset delta is precomputed.
RECORDS_MAX = 1 << 14

OFFSET_DELTAS = [zigzag(place) for place in range(RECORDS_MAX)]
# The offset deltas at which the varint grows by a byte.
_VARINT_BOUNDS = (0, 1 << 6, 1 << 13, RECORDS_MAX)
_CACHED_LENGTHS_MAX = 1 << 12  # the most value lengths for which encoded bytes are cached
_BEFORE_PLACE = b"\0\0"
_NO_HEADERS = b"\0"


class _Pieces(dict[int, bytes]):
    """A cache of the record bytes that depend only on the value's length, keyed by that length.

    Without `place_size`, an entry is the encoded key followed by the value's length.

    With `place_size` (the size of the offset delta in bytes), an entry holds all bytes between the previous record's
    value and this record's offset delta. It thus starts with the previous record's headers. Caching these bytes
    together leaves fewer byte strings to join.
    """

    def __init__(self, key: bytes, headers: bytes, place_size: int = 0) -> None:
        self._key = key
        self._headers = headers
        self._place_size = place_size

    def __missing__(self, size: int) -> bytes:
        """Build and cache the constant bytes of a record, for one value length. `size` is that length in bytes."""
        if len(self) >= _CACHED_LENGTHS_MAX:
            self.clear()
        piece = self._key + zigzag(size)
        if self._place_size:
            length = len(_BEFORE_PLACE) + self._place_size + len(piece) + size + len(self._headers)
            piece = self._headers + zigzag(length) + _BEFORE_PLACE
        self[size] = piece
        return piece


class SameKeyEncoder:
    """Encodes records that share one key. `headers` are already encoded with their count; tombstones get none."""

    def __init__(self, key: bytes, headers: bytes = _NO_HEADERS) -> None:
        self._headers = headers
        self._key = written = zigzag(len(key)) + key
        self._before_value = _Pieces(written, headers).__getitem__
        self._before_place = [_Pieces(written, headers, size).__getitem__ for size in (1, 2, 3)]

    def write(self, first: int, values: Sequence[bytes]) -> bytes:
        """Encode records whose offset deltas start at `first`. The last delta must be below `RECORDS_MAX`."""
        if not values:
            return b""
        sizes = list(map(len, values))
        last = first + len(values)
        before_place = chain.from_iterable(
            map(piece, sizes[max(begin - first, 0) : max(end - first, 0)])
            for piece, (begin, end) in zip(self._before_place, pairwise(_VARINT_BOUNDS), strict=True)
        )
        pieces = [self._headers] * (4 * len(values) + 1)  # filling slices is twice as fast as chaining tuples
        pieces[0:-1:4] = before_place
        pieces[1::4] = OFFSET_DELTAS[first:last]
        pieces[2::4] = map(self._before_value, sizes)
        pieces[3::4] = values
        pieces[0] = pieces[0][len(self._headers) :]
        return b"".join(pieces)

    def write_tombstone(self, place: int) -> bytes:
        """Encode a tombstone with the offset delta `place`."""
        record = _BEFORE_PLACE + OFFSET_DELTAS[place] + self._key + b"\1" + _NO_HEADERS
        return zigzag(len(record)) + record
