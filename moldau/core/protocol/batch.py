"""Record batches of version 2, the only record format on the wire and on the disk.

    base offset     int64    \\
    length          int32     | may be rewritten without a new checksum
    leader epoch    int32     |
    magic           int8 = 2 /
    crc             uint32   CRC-32C of everything after it
    attributes      int16    bits 0-2 codec, 3 append time, 4 transactional, 5 control, 6 delete horizon
    last offset delta int32 | base timestamp int64 | max timestamp int64
    producer id     int64 | producer epoch int16 | base sequence int32
    count           int32    then the records, compressed together

`length` is the size of the batch from the leader epoch field to the end. Numbers inside records are zig-zag varints.
The broker decodes records only where a topic's settings require it. Otherwise it reads only the header.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import google_crc32c

from moldau.core.base.errors import CorruptData, InvariantBroken
from moldau.core.protocol import compression as codecs
from moldau.core.protocol.primitives import Buffer, read_zigzag, read_zigzag64, zigzag

HEADER = struct.Struct(">qiibIhiqqqhii")
HEADER_SIZE = HEADER.size
_UNCOVERED = struct.Struct(">qiibI")  # the header up to and including the checksum
_COVERED = struct.Struct(">hiqqqhii")  # the rest of the header
LENGTH_FROM = 12  # `length` counts the bytes from this position on
CRC_FROM = 21  # the checksum covers the bytes from this position on
MAGIC = 2

CODEC_MASK = 0x07
APPEND_TIME = 0x08
TRANSACTIONAL = 0x10
CONTROL = 0x20
DELETE_HORIZON = 0x40

NO_TIMESTAMP = -1

# The minimum size of a record: one byte each for the length, attributes, two deltas, key length, value length and
# header count.
_LEAST_RECORD = 7
_LEAST_HEADER = 2

Headers = Sequence[tuple[str, bytes | None]]


class Record(NamedTuple):
    """One record; `offset` is absolute, `timestamp` in milliseconds since the epoch."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: Headers = ()


class ProducerSequence(NamedTuple):
    """Who produced a batch, and the sequence of its first record."""

    id: int
    epoch: int
    sequence: int


NO_PRODUCER = ProducerSequence(-1, -1, -1)


class RecordBatch:
    """A zero-copy view of one batch. The checksum is verified only by `is_intact`."""

    __slots__ = (
        "attributes",
        "base_offset",
        "base_sequence",
        "base_timestamp",
        "buffer",
        "count",
        "crc",
        "epoch",
        "last_offset_delta",
        "length",
        "magic",
        "max_timestamp",
        "position",
        "producer_epoch",
        "producer_id",
    )

    base_offset: int
    length: int
    epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    count: int
    buffer: Buffer
    position: int

    def __init__(self, buffer: Buffer, position: int = 0) -> None:
        """Parse the batch header at `position`. Raise CorruptData if no whole version 2 batch starts there."""
        if len(buffer) - position < HEADER_SIZE:
            raise CorruptData("a batch ends before its header does")
        (
            self.base_offset,
            self.length,
            self.epoch,
            self.magic,
            self.crc,
            self.attributes,
            self.last_offset_delta,
            self.base_timestamp,
            self.max_timestamp,
            self.producer_id,
            self.producer_epoch,
            self.base_sequence,
            self.count,
        ) = HEADER.unpack_from(buffer, position)
        self.buffer = buffer
        self.position = position
        if self.magic != MAGIC:
            raise CorruptData(f"a batch has magic {self.magic}, not {MAGIC}")
        if self.length < HEADER_SIZE - LENGTH_FROM or position + LENGTH_FROM + self.length > len(buffer):
            raise CorruptData(f"a batch of length {self.length} does not fit its buffer")

    @property
    def size(self) -> int:
        """The total size in bytes."""
        return self.length + LENGTH_FROM

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def next_offset(self) -> int:
        return self.base_offset + self.last_offset_delta + 1

    @property
    def codec(self) -> int:
        return self.attributes & CODEC_MASK

    @property
    def is_append_time(self) -> bool:
        return self.attributes & APPEND_TIME != 0

    @property
    def is_transactional(self) -> bool:
        return self.attributes & TRANSACTIONAL != 0

    @property
    def is_control(self) -> bool:
        return self.attributes & CONTROL != 0

    def data(self) -> memoryview:
        """Return a view of the whole batch."""
        return memoryview(self.buffer)[self.position : self.position + self.size]

    def is_intact(self) -> bool:
        """Return whether the checksum is right."""
        start = self.position
        return checksum(memoryview(self.buffer)[start + CRC_FROM : start + LENGTH_FROM + self.length]) == self.crc

    def records(self, max_bytes: int = codecs.MAX_DECOMPRESSED) -> Iterator[Record]:
        """Decompress the batch and iterate over its records.

        Raise CorruptData if a record is malformed, or if the data expands to more than `max_bytes`.
        """
        packed = bytes(self.data()[HEADER_SIZE:])
        data = codecs.decompress(self.codec, packed, max_bytes) if self.codec else packed
        if self.count < 0 or self.count * _LEAST_RECORD > len(data):
            raise CorruptData(f"a batch of {len(data)} bytes cannot hold {self.count} records")
        return self._read(data)

    def _read(self, data: bytes) -> Iterator[Record]:
        """Yield the records in the batch's decompressed `data`."""
        position = 0
        for _ in range(self.count):
            try:
                record, position = self._record(data, position)
            except IndexError:
                raise CorruptData("a record is longer than its batch") from None
            yield record
        if position != len(data):
            raise CorruptData("a batch has bytes after its last record")

    def _record(self, data: bytes, position: int) -> tuple[Record, int]:
        """Decode the record at `position`, and return it with the position after it."""
        length, position = read_zigzag(data, position)
        stop = position + length
        if length < 0 or stop > len(data):
            raise CorruptData("a record is longer than its batch")
        position += 1  # skip the record's attributes, which are unused
        timestamp_delta, position = read_zigzag64(data, position)
        offset_delta, position = read_zigzag(data, position)
        key, position = _octets(data, position)
        value, position = _octets(data, position)
        count, position = read_zigzag(data, position)
        headers: Headers = ()
        if count:
            headers, position = _headers(data, position, count)
        if position != stop:
            raise CorruptData("a record does not match its declared length")
        timestamp = self.max_timestamp if self.is_append_time else self.base_timestamp + timestamp_delta
        return Record(self.base_offset + offset_delta, timestamp, key, value, headers), stop


def _octets(data: bytes, position: int) -> tuple[bytes | None, int]:
    """Read a nullable, length-prefixed key or value, and return it with the position after it."""
    length, position = read_zigzag(data, position)
    if length < 0:
        return None, position
    stop = position + length
    if stop > len(data):
        raise CorruptData("a key or value is longer than its batch")
    return data[position:stop], stop


def _headers(data: bytes, position: int, count: int) -> tuple[Headers, int]:
    """Read `count` record headers, and return them with the position after them."""
    if count < 0 or count * _LEAST_HEADER > len(data) - position:
        raise CorruptData(f"a record cannot hold {count} headers")
    headers: list[tuple[str, bytes | None]] = []
    for _ in range(count):
        key, position = _octets(data, position)
        if key is None:
            raise CorruptData("a record header has no key")
        value, position = _octets(data, position)
        headers.append((key.decode("utf-8", "replace"), value))
    return headers, position


def checksum(data: Buffer) -> int:
    """Return the CRC-32C checksum that record batches use."""
    return int(google_crc32c.value(data if isinstance(data, bytes) else bytes(data)))


def with_checksum(head: bytes, records: bytes) -> bytes:
    """Join a batch header and its records, and fill in the CRC."""
    covered = head[CRC_FROM:] + records
    return head[: CRC_FROM - 4] + checksum(covered).to_bytes(4, "big") + covered


def read_batches(buffer: Buffer, *, cut_tail: bool = False, verify: bool = True) -> Iterator[RecordBatch]:
    """Iterate over consecutive batches in a buffer.

    An incomplete last batch raises CorruptData. `cut_tail` ignores it instead, as Fetch responses require. With
    `verify`, a wrong checksum also raises CorruptData.
    """
    position = 0
    size = len(buffer)
    while position < size:
        try:
            batch = RecordBatch(buffer, position)
        except CorruptData:
            rest = size - position
            if cut_tail and (rest < HEADER_SIZE or rest < LENGTH_FROM + HEADER.unpack_from(buffer, position)[1]):
                return
            raise
        end = position + LENGTH_FROM + batch.length
        if verify and google_crc32c.value(bytes(buffer[position + CRC_FROM : end])) != batch.crc:
            raise CorruptData(f"the checksum of the batch at offset {batch.base_offset} is wrong")
        yield batch
        position = end


def build_batch(
    records: Sequence[Record],
    *,
    base_offset: int = 0,
    leader_epoch: int = 0,
    compression: str = "none",
    producer: ProducerSequence = NO_PRODUCER,
    transactional: bool = False,
    control: bool = False,
) -> bytes:
    """Encode records as one batch with CreateTime timestamps. Their offsets must ascend from `base_offset`."""
    if not records:
        raise InvariantBroken("a batch needs at least one record")
    base_timestamp = records[0].timestamp
    parts: list[bytes] = []
    for record in records:
        body = _encode(record, record.timestamp - base_timestamp, record.offset - base_offset)
        parts += (zigzag(len(body)), body)
    return pack_batch(
        b"".join(parts),
        count=len(records),
        timestamp=base_timestamp,
        max_timestamp=max(record.timestamp for record in records),
        last_delta=records[-1].offset - base_offset,
        base_offset=base_offset,
        leader_epoch=leader_epoch,
        compression=compression,
        producer=producer,
        transactional=transactional,
        control=control,
    )


def pack_batch(
    records: bytes,
    *,
    count: int,
    timestamp: int,
    max_timestamp: int | None = None,
    last_delta: int | None = None,
    base_offset: int = 0,
    leader_epoch: int = 0,
    compression: str | codecs.CompressionCodec = "none",
    producer: tuple[int, int, int] = NO_PRODUCER,
    transactional: bool = False,
    control: bool = False,
) -> bytes:
    """Compress `count` encoded records, and put a batch header before them.

    By default, the header gives them one timestamp and consecutive offsets.
    """
    codec = codecs.by_name(compression) if isinstance(compression, str) else compression
    producer_id, producer_epoch, base_sequence = producer
    covered = _COVERED.pack(
        codec.number | (TRANSACTIONAL if transactional else 0) | (CONTROL if control else 0),
        count - 1 if last_delta is None else last_delta,
        timestamp,
        timestamp if max_timestamp is None else max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        count,
    )
    covered += codec.compress(records) if codec.number else records
    length = CRC_FROM - LENGTH_FROM + len(covered)
    return _UNCOVERED.pack(base_offset, length, leader_epoch, MAGIC, google_crc32c.value(covered)) + covered


def renumbered(data: bytes, count: int) -> bytes:
    """Return the encoded records with consecutive offset deltas, starting at 0."""
    parts: list[bytes] = []
    position = 0
    for number in range(count):
        length, start = read_zigzag(data, position)
        position = start + length
        # A record starts with its attributes, its time, and its offset within the batch.
        _, offset_at = read_zigzag64(data, start + 1)
        _, rest = read_zigzag(data, offset_at)
        body = data[start:offset_at] + zigzag(number) + data[rest:position]
        parts += (zigzag(len(body)), body)
    return b"".join(parts)


def _encode(record: Record, timestamp_delta: int, offset_delta: int) -> bytes:
    """Encode one record of a batch, without its length prefix."""
    parts = [b"\0", zigzag(timestamp_delta), zigzag(offset_delta)]
    for octets in (record.key, record.value):
        parts += (b"\1",) if octets is None else (zigzag(len(octets)), octets)
    parts.append(zigzag(len(record.headers)))
    for key, value in record.headers:
        name = key.encode()
        parts += (zigzag(len(name)), name)
        parts += (b"\1",) if value is None else (zigzag(len(value)), value)
    return b"".join(parts)
