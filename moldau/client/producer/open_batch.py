"""Encodes record batches for our producers: gradually with `OpenBatch`, or at once with `transactional_batch`."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, Protocol

from moldau.client.producer.same_key_encoder import OFFSET_DELTAS, RECORDS_MAX
from moldau.core.protocol.batch import HEADER, HEADER_SIZE, pack_batch, with_checksum
from moldau.core.protocol.compression import CompressionCodec, by_name
from moldau.core.protocol.primitives import zigzag

BATCH_BYTES = 512 << 10  # a batch is sent at this uncompressed size
# This is more than a record needs besides its key and value. It also keeps a batch within `RECORDS_MAX`.
RECORD_BYTES = 32

_CACHED_VARINTS_MAX = 1 << 14
_NULL = b"\1"
_ZERO = b"\0"
_PLAIN_START = b"\0\0"  # the start of a record with no attributes and a timestamp delta of 0
_COMPRESSED_FROM_BYTES = 512  # a smaller batch would hardly shrink
# The broker decompresses each batch of a compacted topic. For a smaller batch, that costs more than writing it.
_COMPRESSED_CHANGES_FROM_BYTES = 4096
_UNCOMPRESSED = by_name("none")

RecordHeaders = Sequence[tuple[str, str | bytes | None]]
# A record's topic, key, value, timestamp, partition (or -1), headers, and a callback that receives its offset.
RecordTuple = tuple[
    str, bytes | None, bytes | None, int | None, int, RecordHeaders | None, Callable[[int], None] | None
]


Producer = tuple[int, int, int]  # a producer id, an epoch and a sequence number


class EncodedBatch(NamedTuple):
    """A record batch that lacks only its producer. `written` receives the offset of its last record."""

    data: bytes
    records: int
    written: Callable[[int], None] | None = None

    def with_producer(self, producer: Producer) -> bytes:
        """Return the finished batch."""
        *fields, _, _, _, count = HEADER.unpack_from(self.data)
        return with_checksum(HEADER.pack(*fields, *producer, count), self.data[HEADER_SIZE:])


class KeyValueBatch:
    """A transactional batch that is being filled with records without headers. It is used like `EncodedBatch`."""

    __slots__ = ("_codec", "_parts", "_room", "_timestamp", "records", "written")

    def __init__(self, most_bytes: int, timestamp: int, codec: CompressionCodec) -> None:
        self.records = 0
        self.written: Callable[[int], None] | None = None
        self._parts: list[bytes] = []
        self._room = most_bytes
        self._timestamp = timestamp
        self._codec = codec

    def fill(self, keys: Sequence[bytes | None], values: Sequence[bytes | None], start: int) -> int:
        """Add the records from the index `start` on, as long as they fit. Return the index of the next record.

        An empty batch takes a record of any size.
        """
        for index in range(start, len(keys)):
            key = keys[index]
            value = values[index]
            body = b"".join(
                (
                    _PLAIN_START,
                    OFFSET_DELTAS[self.records],
                    _NULL if key is None else _VARINTS[len(key)] + key,
                    _NULL if value is None else _VARINTS[len(value)] + value,
                    _ZERO,
                )
            )
            self._room -= RECORD_BYTES + len(body)
            if self._room < 0 and self.records:
                return index
            self._parts += _VARINTS[len(body)], body
            self.records += 1
        return len(keys)

    def with_producer(self, producer: Producer) -> bytes:
        """Return the finished batch."""
        data = b"".join(self._parts)
        return pack_batch(
            data,
            count=self.records,
            timestamp=self._timestamp,
            compression=self._codec if len(data) >= _COMPRESSED_CHANGES_FROM_BYTES else _UNCOMPRESSED,
            producer=producer,
            transactional=True,
        )


OutgoingBatch = list[RecordTuple] | EncodedBatch | KeyValueBatch


class OutgoingRecord(Protocol):
    """The fields of a record that the bulk producer reads. A timestamp of None means the current time."""

    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...
    @property
    def timestamp(self) -> int | None: ...
    @property
    def headers(self) -> Sequence[tuple[str, bytes | None]]: ...
    @property
    def partition(self) -> int | None: ...


class _Varints(dict[int, bytes]):
    """A bounded cache of zigzag varint encodings, by number."""

    def __missing__(self, number: int) -> bytes:
        """Encode a number as a zigzag varint, and cache the result."""
        if len(self) >= _CACHED_VARINTS_MAX:
            self.clear()
        written = self[number] = zigzag(number)
        return written


_VARINTS = _Varints()


class OpenBatch:
    """A partition's batch that is being filled. Records without their own timestamp get `timestamp`."""

    __slots__ = ("began_s", "count", "max_timestamp", "parts", "size", "timestamp")

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.count = self.size = 0
        self.began_s = time.monotonic()
        self.timestamp = time.time_ns() // 1_000_000
        self.max_timestamp = -1

    @property
    def is_full(self) -> bool:
        return self.size >= BATCH_BYTES or self.count == RECORDS_MAX

    def add_encoded(self, written: bytes, count: int) -> None:
        """Add `count` records that are already encoded with the batch's timestamp."""
        self.parts.append(written)
        self.count += count
        self.size += len(written)
        self.max_timestamp = max(self.max_timestamp, self.timestamp)

    def fill(self, records: Iterator[OutgoingRecord]) -> int:
        """Encode and add records until the batch is full or the iterator ends. Return the largest record's size."""
        varints = _VARINTS
        join = b"".join
        parts = self.parts
        room = BATCH_BYTES - self.size
        before = len(parts)
        largest = 0
        timed = 0
        headers: Sequence[tuple[str, bytes | None]] = ()  # the previous record's headers, which often repeat
        written_headers = _ZERO
        # The offset deltas are the first argument of `zip`. When they run out, `zip` stops without taking another
        # record from the iterator.
        for delta, record in zip(map(OFFSET_DELTAS.__getitem__, range(self.count, RECORDS_MAX)), records, strict=False):
            key = record.key
            value = record.value
            start = _PLAIN_START
            if timestamp := record.timestamp:  # as in librdkafka, a timestamp of 0 means the current time
                start = _ZERO + varints[timestamp - self.timestamp]
                self.max_timestamp = max(self.max_timestamp, timestamp)
                timed += 1
            if record.headers is not headers:
                headers = record.headers
                written_headers = encode_headers(headers)
            body = join(
                (
                    start,
                    delta,
                    _NULL if key is None else varints[len(key)] + key,
                    _NULL if value is None else varints[len(value)],
                    value or b"",
                    written_headers,
                )
            )
            size = len(body)
            parts += varints[size], body
            if size > largest:
                largest = size
            room -= size
            if room <= 0:
                break
        taken = (len(parts) - before) // 2
        self.count += taken
        self.size = BATCH_BYTES - room
        if taken > timed:
            self.max_timestamp = max(self.max_timestamp, self.timestamp)
        return largest


def transactional_batch(records: Sequence[RecordTuple], now_ms: int, producer: Producer, compression: str) -> bytes:
    """Encode at most `RECORDS_MAX` records as one batch. A timestamp of None or 0 means `now_ms`."""
    varints = _VARINTS
    parts: list[bytes] = []
    first_ms = latest_ms = records[0][3] or now_ms
    for index, (_, key, value, timestamp, _, headers, _) in enumerate(records):
        time_ms = timestamp or now_ms
        if time_ms > latest_ms:
            latest_ms = time_ms
        body = b"".join(
            (
                _ZERO,
                varints[time_ms - first_ms],
                OFFSET_DELTAS[index],
                _NULL if key is None else varints[len(key)] + key,
                _NULL if value is None else varints[len(value)] + value,
                encode_headers(headers) if headers else _ZERO,
            )
        )
        parts += varints[len(body)], body
    data = b"".join(parts)
    return pack_batch(
        data,
        count=len(records),
        timestamp=first_ms,
        max_timestamp=latest_ms,
        compression=compression if len(data) >= _COMPRESSED_FROM_BYTES else _UNCOMPRESSED,
        producer=producer,
        transactional=True,
    )


def encode_headers(headers: RecordHeaders) -> bytes:
    """Encode a record's headers: their count, then each name and value."""
    parts = [_VARINTS[len(headers)]]
    for name, value in headers:
        written = name.encode()
        parts += _VARINTS[len(written)], written
        if isinstance(value, str):  # librdkafka accepts text too
            value = value.encode()
        parts += (_NULL,) if value is None else (_VARINTS[len(value)], value)
    return b"".join(parts)
