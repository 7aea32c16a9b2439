"""Looks up offsets by timestamp, for ListOffsets.

It searches the time index, then batch headers, then the records of one batch. A header's max timestamp is trusted.
"""

from __future__ import annotations

import logging
from typing import NamedTuple

from moldau.core.log.log_reader import LogReader
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    BASE_TIMESTAMP,
    LAST_OFFSET_DELTA,
    LEADER_EPOCH,
    MAX_TIMESTAMP,
    BatchHeader,
    BatchScan,
)
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.protocol.batch import APPEND_TIME, NO_TIMESTAMP, RecordBatch

logger = logging.getLogger(__name__)


class TimestampAndOffset(NamedTuple):
    """A record's offset and timestamp, and the leader epoch of its batch."""

    offset: int
    timestamp: int
    leader_epoch: int


def find_by_timestamp(log: LogReader, timestamp: int, upto: int, since: int = 0) -> TimestampAndOffset | None:
    """Return the first record at or after a timestamp, or None. Only the offsets [since, upto) are searched.

    Raise OSError or CorruptData if the log cannot be read.
    """
    since = max(since, log.start_offset)
    for segment in log.segments:
        if segment.base_offset >= upto:
            return None
        if segment.max_timestamp < timestamp:
            continue
        start = max(_start(log, segment, timestamp), since)
        record = _search(log, segment, start, timestamp, upto, since)
        if record is not None:
            return record
    return None


def find_max_timestamp(log: LogReader, upto: int) -> TimestampAndOffset | None:
    """Return the first record below `upto` with the largest timestamp, or None.

    As in Kafka, the result may be a deleted record below the log start offset. Excluding such records would need a scan
    that could take seconds. Raise OSError or CorruptData if the log cannot be read.
    """
    best: tuple[int, LogSegment, int] | None = None
    for segment in log.segments:
        if segment.base_offset >= upto:
            break
        timestamp = segment.max_timestamp
        offset = segment.max_timestamp_offset
        if offset >= upto:
            timestamp, offset = _newest_below(log, segment, upto)
        if timestamp != NO_TIMESTAMP and (best is None or timestamp > best[0]):
            best = (timestamp, segment, offset)
    return None if best is None else _search(log, best[1], best[2], best[0], upto, 0)


def timestamp_at_offset(log: LogReader, offset: int) -> int | None:
    """Return the first timestamp of the batch at or after `offset`, or None.

    A segment file that is opened for the lookup is closed again. Raise OSError or CorruptData if the log cannot be
    read.
    """
    first = log.segments.index(log.segment_of(offset))
    for segment in log.segments[first:]:
        if not segment.size:
            continue
        file = segment.borrow_file()
        try:
            entry = segment.offsets.floor(offset)
            start = 0 if entry is None else entry[1]
            scan = BatchScan(log.files, file.handle, start, segment.size, check=False)
            for _, _, header in scan:
                if header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] >= offset:
                    timestamp = header[MAX_TIMESTAMP] if header[ATTRIBUTES] & APPEND_TIME else header[BASE_TIMESTAMP]
                    return None if timestamp == NO_TIMESTAMP else timestamp
        finally:
            file.release()
        if scan.problem is not None:
            raise DamagedSegment(f"{segment.path()}: at byte {scan.position}: {scan.problem}")
    return None


def _start(log: LogReader, segment: LogSegment, timestamp: int) -> int:
    """Return the offset at which to start searching a segment for `timestamp`. All earlier records are older."""
    entry = segment.times.floor(timestamp)
    if entry is not None and entry[1] >= log.written_offset:  # the entry points to a batch that is not written yet
        entry = segment.times.last_below(log.written_offset, 1)
    if entry is None or entry[1] < log.start_offset:
        return segment.base_offset
    for _, _, header in _scan(log, segment, log.position_of(entry[1])[1]):
        if (header[MAX_TIMESTAMP], header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]) == entry:
            return entry[1]
        break
    logger.warning("%s: the time index entry %s does not match the log", segment.path(), entry)
    return segment.base_offset


def _newest_below(log: LogReader, segment: LogSegment, upto: int) -> tuple[int, int]:
    """Return the segment's largest timestamp below the offset `upto`, and the last offset of its batch."""
    timestamp = NO_TIMESTAMP
    offset = segment.base_offset
    start = 0
    known = segment.times.last_below(upto, 1)
    if known is not None:
        timestamp, offset = known
        start = log.position_of(offset)[1]
    for _, _, header in _scan(log, segment, start):
        if header[BASE_OFFSET] >= upto:
            break
        if header[MAX_TIMESTAMP] > timestamp:
            timestamp = header[MAX_TIMESTAMP]
            offset = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA]
    return timestamp, offset


def _search(
    log: LogReader, segment: LogSegment, start_offset: int, timestamp: int, upto: int, since: int
) -> TimestampAndOffset | None:
    """Search a segment from `start_offset` for the first record in [since, upto) not older than `timestamp`."""
    start = log.position_of(max(start_offset, segment.base_offset))
    if start[0] is not segment:
        return None
    for position, size, header in _scan(log, segment, start[1]):
        if header[BASE_OFFSET] >= upto:
            return None
        if header[MAX_TIMESTAMP] >= timestamp:
            record = _in_batch(log, segment, (position, size), header, timestamp, since)
            if record is not None:
                return record
    return None


def _in_batch(
    log: LogReader, segment: LogSegment, place: tuple[int, int], header: BatchHeader, timestamp: int, since: int
) -> TimestampAndOffset | None:
    """Return the first record of a batch with at least this `timestamp` and at least the offset `since`, or None."""
    if header[ATTRIBUTES] & APPEND_TIME:
        return TimestampAndOffset(max(header[BASE_OFFSET], since), header[MAX_TIMESTAMP], header[LEADER_EPOCH])
    position, size = place
    batch = RecordBatch(log.files.pread(log.opened(segment).handle, size, position))
    for record in batch.records():
        if record.timestamp >= timestamp and record.offset >= since:
            return TimestampAndOffset(record.offset, record.timestamp, header[LEADER_EPOCH])
    return None


def _scan(log: LogReader, segment: LogSegment, start: int) -> BatchScan:
    return BatchScan(log.files, log.opened(segment).handle, start, segment.size, check=False)
