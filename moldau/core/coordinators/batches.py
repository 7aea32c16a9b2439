"""Builds and reads the record batches of a coordinator's log.

Loading reads every batch and needs only keys and values, so this reader skips all other fields for speed.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import IntEnum
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, InvariantBroken
from moldau.core.base.options import KIB
from moldau.core.coordinators.shard import CoordinatorRecord
from moldau.core.log.segments.batch_scan import ATTRIBUTES, LENGTH, MAGIC_BYTE, RECORD_COUNT, BatchHeader
from moldau.core.protocol.batch import (
    CODEC_MASK,
    CONTROL,
    HEADER,
    HEADER_SIZE,
    LENGTH_FROM,
    MAGIC,
    NO_PRODUCER,
    TRANSACTIONAL,
    ProducerSequence,
    RecordBatch,
    pack_batch,
)
from moldau.core.protocol.compression import MAX_DECOMPRESSED, decompress
from moldau.core.protocol.primitives import read_uvarint, uvarint_tail, zigzag

NOT_PLAIN = CODEC_MASK | TRANSACTIONAL | CONTROL

# Large batches are replayed in pieces of about this size. A piece has a few hundred records, and takes about a
# millisecond.
PIECE_BYTES = 8 * KIB

_CONTROL_KEY = struct.Struct(">hh")  # version, type


class ControlRecordType(IntEnum):
    ABORT = 0
    COMMIT = 1


RecordKeyValue = tuple[bytes, bytes | None]


class CoordinatorBatch(NamedTuple):
    """The fields of a batch that replay needs."""

    producer_id: int
    is_transactional: bool
    is_control: bool
    pairs: list[RecordKeyValue]


def build(records: list[CoordinatorRecord], wall_ms: int, producer: ProducerSequence | None = None) -> bytes:
    """Build one uncompressed batch, transactional if `producer` is given. The log assigns its offsets."""
    if not records:
        raise InvariantBroken("a batch needs at least one record")
    parts: list[bytes] = []
    for delta, (key, value) in enumerate(records):
        value_size = zigzag(-1 if value is None else len(value))
        # The zeros are the attributes, the timestamp delta and the header count.
        body = b"".join((b"\0\0", zigzag(delta), zigzag(len(key)), key, value_size, value or b"", b"\0"))
        parts += zigzag(len(body)), body
    return pack_batch(
        b"".join(parts),
        count=len(records),
        timestamp=wall_ms,
        producer=producer or NO_PRODUCER,
        transactional=producer is not None,
    )


def read_plain(data: bytes) -> list[RecordKeyValue] | None:
    """Return a batch's keys and values, or None if it is compressed, transactional, a control batch or malformed.

    This is the fast path. Use `read` for the other batches.
    """
    if len(data) < HEADER_SIZE:
        return None
    header = HEADER.unpack_from(data)
    end = header[LENGTH] + LENGTH_FROM
    if header[MAGIC_BYTE] != MAGIC or header[ATTRIBUTES] & NOT_PLAIN or end > len(data):
        return None
    try:
        return _read_pairs(data, HEADER_SIZE, end, header[RECORD_COUNT])
    except IndexError:
        return None


def split_batches(stored: Iterable[bytes]) -> Iterator[bytes]:
    """Split large batches into smaller ones, so that loading them does not block the event loop for long.

    Compressed, transactional and corrupt batches stay whole.
    """
    for data in stored:
        header = HEADER.unpack_from(data) if len(data) > PIECE_BYTES else None
        if header is None or header[MAGIC_BYTE] != MAGIC or header[ATTRIBUTES] & NOT_PLAIN:
            yield data
        else:
            yield from _split(data, header)


def _split(data: bytes, header: BatchHeader) -> Iterator[bytes]:
    """Split an uncompressed batch at record boundaries into batches of about `PIECE_BYTES`."""
    begin = position = HEADER_SIZE
    left = header[RECORD_COUNT]
    count = 0  # records since `begin`
    # Ignore corruption here. It is reported when the rest of the batch is replayed.
    with suppress(IndexError, CorruptData):
        while count < left:
            size, after = read_uvarint(data, position)
            position = after + (size >> 1)
            count += 1
            if position - begin >= PIECE_BYTES:
                yield _with_records(header, data[begin:position], count)
                begin = position
                left = left - count
                count = 0
    if left:
        yield _with_records(header, data[begin:], left)


def _with_records(header: BatchHeader, records: bytes, count: int) -> bytes:
    """Return a batch of `count` encoded records, with the header's length and count adjusted."""
    fields = list(header)
    fields[LENGTH] = HEADER_SIZE - LENGTH_FROM + len(records)
    fields[RECORD_COUNT] = count
    return HEADER.pack(*fields) + records


def read(data: bytes) -> CoordinatorBatch:
    """Decode a stored batch of any kind. Raise CorruptData if it is damaged."""
    batch = RecordBatch(data)
    position = HEADER_SIZE
    end = batch.size
    if batch.codec:
        data = decompress(batch.codec, data[HEADER_SIZE:end], MAX_DECOMPRESSED)
        position = 0
        end = len(data)
    try:
        pairs = _read_pairs(data, position, end, batch.count)
    except IndexError:
        raise CorruptData(f"a record goes past the end of the batch at offset {batch.base_offset}") from None
    return CoordinatorBatch(batch.producer_id, batch.is_transactional, batch.is_control, pairs)


def transaction_end(contents: CoordinatorBatch) -> ControlRecordType | None:
    """Return the type of the marker in a control batch, COMMIT or ABORT, or None if it has neither."""
    for key, _ in contents.pairs:
        if len(key) >= _CONTROL_KEY.size:
            _, kind = _CONTROL_KEY.unpack_from(key)
            if kind in (ControlRecordType.ABORT, ControlRecordType.COMMIT):
                return ControlRecordType(kind)
    return None


def _read_pairs(data: bytes, position: int, end: int, count: int) -> list[RecordKeyValue]:
    """Decode the keys and values of `count` records. Raise IndexError if a record is cut off."""
    # | length | attributes 1 | timestamp delta | offset delta | key length | key | value length | value | headers |
    # Numbers are zig-zag varints: one byte up to 63, which most are. Nothing after the value is read.
    pairs: list[RecordKeyValue] = []
    for _ in range(count):
        size = data[position]
        position += 1
        if size > 0x7F:
            size, position = uvarint_tail(data, position, size)
        after = position + (size >> 1)
        position += 1
        while data[position] > 0x7F:
            position += 1
        position += 1
        while data[position] > 0x7F:
            position += 1
        size = data[position + 1]
        position += 2
        if size > 0x7F:
            size, position = uvarint_tail(data, position, size)
        key_end = position if size & 1 else position + (size >> 1)
        size = data[key_end]
        value_at = key_end + 1
        if size > 0x7F:
            size, value_at = uvarint_tail(data, value_at, size)
        value_end = value_at if size & 1 else value_at + (size >> 1)
        if value_end > after or after > end:
            raise IndexError
        pairs.append((data[position:key_end], None if size & 1 else data[value_at:value_end]))
        position = after
    return pairs
