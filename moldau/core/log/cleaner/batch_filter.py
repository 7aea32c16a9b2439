"""Compacts one batch in memory: decides which records are retained and rebuilds the header.

Retained records are copied, not re-encoded. Offsets, the last offset delta, the sequence and the producer are
preserved, so consumers and producers notice nothing.

The delete horizon (KIP-534) is the time after which a batch's tombstones or transaction marker may be removed. The
cleaner sets the horizon when it first sees such a batch. The horizon is stored in place of the base timestamp, and an
attribute bit records this. Each record's timestamp delta must then be recalculated.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

import google_crc32c

from moldau.core.base.options import LONG_MAX
from moldau.core.log.cleaner.offset_map import OffsetMap
from moldau.core.log.cleaner.record_scan import RecordSpans, scan_records, timestamp_delta
from moldau.core.log.cleaner.transaction_metadata import CleanedTransactionMetadata, marker_type
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    BASE_TIMESTAMP,
    CHECKSUM,
    LAST_OFFSET_DELTA,
    LENGTH,
    MAX_TIMESTAMP,
    PRODUCER_EPOCH,
    PRODUCER_ID,
    RECORD_COUNT,
    BatchHeader,
)
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.protocol.batch import (
    APPEND_TIME,
    CODEC_MASK,
    CONTROL,
    CRC_FROM,
    DELETE_HORIZON,
    HEADER,
    HEADER_SIZE,
    LENGTH_FROM,
    NO_TIMESTAMP,
    TRANSACTIONAL,
    with_checksum,
)
from moldau.core.protocol.compression import BY_NUMBER, decompress
from moldau.core.protocol.primitives import read_zigzag, zigzag


class LastRecord(NamedTuple):
    """The last offset of a producer's latest data batch (-1 for none), and its epoch."""

    offset: int
    epoch: int


class CleaningParams(NamedTuple):
    """The parameters that are the same for every batch in one compaction of a log."""

    now_ms: int
    delete_retention_ms: int
    upto: int  # The end offset of the cleanable range. The last batch of the range is kept even if it becomes empty.
    producers: dict[int, LastRecord]
    max_bytes: int  # limit for one decompressed batch
    keeps_deletions: bool = False  # tombstones and markers stay even after their delete horizon


class _RetainedRecords(NamedTuple):
    """The retained records of a batch, their number, and how many of them are tombstones."""

    content: bytes
    kept: int
    tombstones: int


class CleanedBatch(NamedTuple):
    """A compacted batch; `content` is empty if the batch is dropped."""

    content: bytes
    max_timestamp: int
    kept: int  # the number of records that remain
    read: int
    tombstones: int = 0  # among the records that remain


def decompressed_records(batch: bytes, header: BatchHeader, max_bytes: int) -> bytes:
    """Return the decompressed records of a batch. Raise CorruptData if its checksum is wrong."""
    if google_crc32c.value(batch[CRC_FROM:]) != header[CHECKSUM]:
        raise DamagedSegment(f"the batch at offset {header[BASE_OFFSET]} does not match its checksum")
    packed = batch[HEADER_SIZE:]
    codec = header[ATTRIBUTES] & CODEC_MASK
    # A batch that an earlier compaction emptied may still name a codec, but has nothing to decompress.
    return decompress(codec, packed, max_bytes) if codec and packed else packed


def index_batch(
    batch: bytes,
    header: BatchHeader,
    offset_map: OffsetMap,
    transactions: CleanedTransactionMetadata,
    start: int,
    max_bytes: int,
) -> bool:
    """Add the keys of the batch to the offset map, from offset `start` on. Return False if the map is full.

    Markers and aborted transactions are skipped. Raise CorruptData if the batch is damaged.
    """
    last = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
    if not track_transactions(batch, header, transactions, max_bytes):
        for records in scan_records(decompressed_records(batch, header, max_bytes), header[RECORD_COUNT]):
            if not offset_map.put(records.keys, records.deltas, header[BASE_OFFSET], start):
                return False
    if last >= start:
        offset_map.latest = max(offset_map.latest, last)
    return True


def track_transactions(
    batch: bytes, header: BatchHeader, transactions: CleanedTransactionMetadata, max_bytes: int
) -> bool:
    """Record the batch in `transactions`. Return True if it is a marker or was aborted.

    Compaction ignores the keys of such batches. Raise CorruptData if a marker is damaged.
    """
    attributes = header[ATTRIBUTES]
    last = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
    if attributes & CONTROL:
        transactions.marker(header[PRODUCER_ID], last, marker_type(decompressed_records(batch, header, max_bytes)))
        return True
    return bool(attributes & TRANSACTIONAL) and transactions.batch(header[PRODUCER_ID], header[BASE_OFFSET], last)


def clean_batch(
    batch: bytes,
    header: BatchHeader,
    offset_map: OffsetMap,
    transactions: CleanedTransactionMetadata,
    rules: CleaningParams,
) -> CleanedBatch:
    """Return the batch without the records that compaction removes. Raise CorruptData if it is damaged."""
    _, _, _, _, _, attributes, _, base_timestamp, _, producer_id, _, _, count = header
    last = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
    content = decompressed_records(batch, header, rules.max_bytes)
    horizon = base_timestamp if attributes & DELETE_HORIZON else None
    expired = horizon is not None and horizon <= rules.now_ms and not rules.keeps_deletions
    marker_unused = False
    if attributes & CONTROL:
        marker_unused = transactions.marker(producer_id, last, marker_type(content))
        discard = marker_unused and expired
    else:
        discard = bool(attributes & TRANSACTIONAL) and transactions.batch(producer_id, header[BASE_OFFSET], last)
    has_state = _has_producer_state(header, rules.producers.get(producer_id), transactions)
    keep_header = has_state or last + 1 == rules.upto
    if discard and not keep_header:
        return CleanedBatch(b"", NO_TIMESTAMP, 0, count)
    if discard:
        return CleanedBatch(empty_batch(header), header[MAX_TIMESTAMP], 0, count)
    if attributes & CONTROL:
        retained = _RetainedRecords(content, count, 0)
    else:
        retained = _retained_records(content, header, offset_map, expired)
    if not retained.kept:
        return CleanedBatch(empty_batch(header) if keep_header else b"", header[MAX_TIMESTAMP], 0, count)
    sets_horizon = horizon is None and (marker_unused or retained.tombstones > 0)
    if retained.kept == count and not sets_horizon:
        return CleanedBatch(batch, header[MAX_TIMESTAMP], count, count, retained.tombstones)
    new_horizon = min(rules.now_ms + rules.delete_retention_ms, LONG_MAX) if sets_horizon else None
    return _rebuilt(header, retained, new_horizon)


def without_records(batch: bytes, header: BatchHeader, below: Mapping[bytes, int], max_bytes: int) -> CleanedBatch:
    """Remove each record whose offset is lower than `below[key]`. The batch header is always kept.

    Raise CorruptData if the batch is damaged.
    """
    content = decompressed_records(batch, header, max_bytes)
    count = header[RECORD_COUNT]
    pieces: list[bytes] = []
    kept = count
    for records in () if header[ATTRIBUTES] & CONTROL else scan_records(content, count):
        gone = [
            number
            for number, key in enumerate(records.keys)
            if key is not None and key in below and header[BASE_OFFSET] + records.deltas[number] < below[key]
        ]
        kept -= len(gone)
        _keep(content, records, gone, pieces)
    if kept == count:
        return CleanedBatch(batch, header[MAX_TIMESTAMP], count, count)
    if not kept:  # Keep the base timestamp, because the stream index uses it to recognize the batch.
        return CleanedBatch(empty_batch(header, header[BASE_TIMESTAMP]), header[MAX_TIMESTAMP], 0, count)
    return _rebuilt(header, _RetainedRecords(b"".join(pieces), kept, 0), None)


def empty_batch(header: BatchHeader, base_timestamp: int = NO_TIMESTAMP) -> bytes:
    """Return a batch without records that preserves the offsets, producer and sequence of `header`."""
    attributes = header[ATTRIBUTES] & (APPEND_TIME | TRANSACTIONAL | CONTROL)
    return _build_batch(header, b"", attributes, base_timestamp, header[MAX_TIMESTAMP], 0)


def _has_producer_state(
    header: BatchHeader, newest: LastRecord | None, transactions: CleanedTransactionMetadata
) -> bool:
    """Return whether this is its producer's latest data batch, or else the marker that records its epoch.

    The header of that batch must be kept, because the broker needs it to validate the producer's next batch.
    """
    if newest is None or header[PRODUCER_ID] < 0:
        return False
    if newest.offset >= 0:
        return header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] == newest.offset
    is_of_epoch = bool(header[ATTRIBUTES] & CONTROL) and header[PRODUCER_EPOCH] == newest.epoch
    return is_of_epoch and transactions.keeps_epoch(header[PRODUCER_ID])


def _retained_records(
    content: bytes, header: BatchHeader, offset_map: OffsetMap, tombstones_go: bool
) -> _RetainedRecords:
    """Return the records of a batch that are still needed. `tombstones_go` also removes the tombstones."""
    pieces: list[bytes] = []
    kept = tombstones = 0
    for records in scan_records(content, header[RECORD_COUNT]):
        gone = offset_map.obsolete(records.keys, records.deltas, header[BASE_OFFSET])
        if tombstones_go and records.tombstones:
            gone = sorted({*gone, *_in_map(records, header[BASE_OFFSET], offset_map.latest)})
        kept += len(records.keys) - len(gone)
        tombstones += len(set(records.tombstones).difference(gone)) if records.tombstones else 0
        _keep(content, records, gone, pieces)
    return _RetainedRecords(content if kept == header[RECORD_COUNT] else b"".join(pieces), kept, tombstones)


def _in_map(records: RecordSpans, base_offset: int, latest: int) -> list[int]:
    """Return the indexes of the tombstones with offsets up to `latest`, the last offset in the offset map."""
    return [number for number in records.tombstones if base_offset + records.deltas[number] <= latest]


def _keep(content: bytes, records: RecordSpans, gone: list[int], pieces: list[bytes]) -> None:
    """Append to `pieces` all records except those whose indexes are in the ascending list `gone`."""
    begin = records.begin
    ends = records.ends
    for number in gone:
        start = ends[number - 1] if number else begin
        if start > begin:
            pieces.append(content[begin:start])
        begin = ends[number]
    if begin < ends[-1]:
        pieces.append(content[begin : ends[-1]])


def _rebuilt(header: BatchHeader, left: _RetainedRecords, horizon: int | None) -> CleanedBatch:
    """Build the batch from the retained records. `horizon` is a new delete horizon, if any."""
    content, kept, tombstones = left
    _, _, _, _, _, attributes, _, base_timestamp, max_timestamp, _, _, _, read = header
    if horizon is not None:
        content, max_timestamp = _with_base(content, header, horizon)
        attributes |= DELETE_HORIZON
        base_timestamp = horizon
    elif not attributes & APPEND_TIME:
        max_timestamp = _as_long(base_timestamp + max(delta for _, _, _, delta in _timestamps(content)))
    codec = attributes & CODEC_MASK
    packed = BY_NUMBER[codec].compress(content) if codec else content
    batch = _build_batch(header, packed, attributes, base_timestamp, max_timestamp, kept)
    return CleanedBatch(batch, max_timestamp, kept, read, tombstones)


def _timestamps(content: bytes) -> Iterator[tuple[int, int, int, int]]:
    """Yield for each record its position, the start and end of its timestamp delta, and the delta itself."""
    start = 0
    while start < len(content):
        delta, begin, stop = timestamp_delta(content, start)
        yield start, begin, stop, delta
        length, position = read_zigzag(content, start)
        start = position + length


def _with_base(content: bytes, header: BatchHeader, base: int) -> tuple[bytes, int]:
    """Return the records with their timestamp deltas relative to `base`, and the largest timestamp."""
    append_time = header[ATTRIBUTES] & APPEND_TIME
    old_base = header[BASE_TIMESTAMP]
    newest = header[MAX_TIMESTAMP]
    rebased = bytearray()
    latest = NO_TIMESTAMP
    for start, begin, stop, delta in _timestamps(content):
        timestamp = newest if append_time else _as_long(old_base + delta)
        latest = max(latest, timestamp)
        length, position = read_zigzag(content, start)
        end = position + length
        new_delta = zigzag(_as_long(timestamp - base))
        rebased += zigzag(begin - position + len(new_delta) + end - stop)
        rebased += content[position:begin]
        rebased += new_delta
        rebased += content[stop:end]
    return bytes(rebased), newest if append_time else latest


def _as_long(number: int) -> int:
    """Wrap `number` around like a Java long, because producers may send any timestamp."""
    return (number + (1 << 63)) % (1 << 64) - (1 << 63)


def _build_batch(
    header: BatchHeader, packed: bytes, attributes: int, base_timestamp: int, max_timestamp: int, count: int
) -> bytes:
    """Return a batch of the `packed` records with the offsets, producer and leader epoch of `header`."""
    fields = list(header)
    fields[LENGTH] = HEADER_SIZE - LENGTH_FROM + len(packed)
    fields[ATTRIBUTES] = attributes
    fields[BASE_TIMESTAMP] = base_timestamp
    fields[MAX_TIMESTAMP] = max_timestamp
    fields[RECORD_COUNT] = count
    return with_checksum(HEADER.pack(*fields), packed)
