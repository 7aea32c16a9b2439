"""Applies transactional batches and markers to the producer state and the transaction index.

Appends, replication and recovery all use this module. It does not check whether a partition belongs to a transaction,
because the transaction coordinator decides that.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache

from moldau.core.base.errors import CorruptData, Refusal
from moldau.core.base.files import Buffer, Files
from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT, marker_type
from moldau.core.log.producer_state.state_manager import DuplicateBatch, EndTxnMarker, ProducerStateManager
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.segments.batch_scan import BatchHeader
from moldau.core.log.segments.log_segment import LogSegment
from moldau.core.protocol.batch import (
    CONTROL,
    CRC_FROM,
    HEADER_SIZE,
    TRANSACTIONAL,
    ProducerSequence,
    Record,
    build_batch,
)

TRANSACTION_BITS = TRANSACTIONAL | CONTROL  # of a batch's attributes

logger = logging.getLogger(__name__)


@lru_cache(maxsize=1)  # all partitions of a transaction get the same marker
def build_marker(producer: tuple[int, int], coordinator_epoch: int, wall_ms: int, *, commit: bool) -> bytes:
    """Build the control batch that ends a producer's transaction. `producer` is the pair (id, epoch)."""
    key = (0).to_bytes(2, "big") + (COMMIT if commit else ABORT).to_bytes(2, "big")
    value = (0).to_bytes(2, "big") + coordinator_epoch.to_bytes(4, "big", signed=True)
    record = Record(0, wall_ms, key, value)
    return build_batch([record], producer=ProducerSequence(*producer, -1), transactional=True, control=True)


def validate_and_apply(
    producers: ProducerStateManager,
    segment_for: Callable[[int], LogSegment],
    header: BatchHeader,
    offset: int,
    tail: Buffer,
) -> DuplicateBatch | Refusal | None:
    """Validate and record the batch at `offset`.

    This is for transactional batches, and for any batch while the partition has open transactions.

    `segment_for` returns the segment for a marker of a given size. `tail` is the CRC-covered part of the batch.
    """
    _, _, _, _, _, attributes, delta, _, timestamp, producer_id, epoch, sequence, _ = header
    if not attributes & CONTROL:
        decide = producers.admit_transactional if attributes & TRANSACTIONAL else producers.admit_non_transactional
        return decide(producer_id, epoch, sequence, delta, offset, timestamp)
    segment = segment_for(CRC_FROM + len(tail))
    kind, coordinator_epoch = _read_marker(bytes(tail[HEADER_SIZE - CRC_FROM :]))
    first = producers.admit_marker(producer_id, epoch, EndTxnMarker(offset, timestamp, coordinator_epoch))
    if isinstance(first, Refusal):
        return first
    if kind == ABORT:
        _index_abort(producers, segment, producer_id, first, offset)
    return None


def content_at(files: Files, handle: int, position: int, size: int) -> bytes:
    """Read the bytes after the header of the batch at `position`. May raise OSError."""
    return files.pread(handle, size - HEADER_SIZE, position + HEADER_SIZE)


def replay_batch(
    producers: ProducerStateManager, segment: LogSegment, header: BatchHeader, content: Callable[[], bytes]
) -> None:
    """Replay a stored batch of `segment` into the producer state. `content` reads the bytes after its header."""
    offset, _, _, _, _, attributes, delta, _, timestamp, producer_id, epoch, sequence, _ = header
    if attributes & CONTROL:
        replay_marker(producers, segment, header, content())
        return
    if attributes & TRANSACTIONAL:
        producers.replay_txn_begin(producer_id, epoch, offset, timestamp)
    producers.replay(producer_id, epoch, sequence, delta, offset, timestamp)


def replay_replicated(producers: ProducerStateManager, segment: LogSegment, header: BatchHeader, tail: bytes) -> None:
    """Apply a batch from the leader to the producer state, keeping an undo entry in case the write fails."""
    offset, _, _, _, _, attributes, delta, _, timestamp, producer_id, epoch, sequence, _ = header
    state = producers.state(producer_id)
    if not attributes & (CONTROL | TRANSACTIONAL):
        producers.undo.append((producer_id, state, False))
        producers.replay(producer_id, epoch, sequence, delta, offset, timestamp)
        return
    producers.undo.append((producer_id, state, producers.transactions.get(producer_id)))
    if attributes & CONTROL:
        replay_marker(producers, segment, header, tail[HEADER_SIZE - CRC_FROM :])
    else:
        producers.replay_txn_begin(producer_id, epoch, offset, timestamp)
        producers.replay(producer_id, epoch, sequence, delta, offset, timestamp)


def replay_marker(producers: ProducerStateManager, segment: LogSegment, header: BatchHeader, content: bytes) -> None:
    """Apply a stored marker to the producer state and the transaction index. `content` follows its header."""
    base_offset, _, _, _, _, _, delta, _, timestamp, producer_id, epoch, _, _ = header
    offset = base_offset + delta
    try:
        kind, coordinator_epoch = _read_marker(bytes(content))
    except CorruptData as error:
        logger.warning("%s: the marker at offset %d cannot be read: %s", segment.path(), offset, error)
        kind = None
        coordinator_epoch = -1
    first = producers.replay_txn_end(producer_id, epoch, EndTxnMarker(offset, timestamp, coordinator_epoch))
    if kind == ABORT:
        _index_abort(producers, segment, producer_id, first, offset)


def _index_abort(
    producers: ProducerStateManager, segment: LogSegment, producer_id: int, first: int, offset: int
) -> None:
    """Index the transaction from `first` to its abort marker at `offset`. `first` is negative if none was open."""
    if first >= 0:
        oldest = producers.first_open()
        segment.aborted.append(AbortedTransaction(first, producer_id, offset, offset + 1 if oldest is None else oldest))


@lru_cache(maxsize=1)  # all partitions of a transaction get the same marker
def _read_marker(content: bytes) -> tuple[int | None, int]:
    """Return the type and the coordinator epoch of a marker record. Raise CorruptData if it is damaged."""
    return marker_type(content), _coordinator_epoch(content)


def _coordinator_epoch(content: bytes) -> int:
    """Return the coordinator epoch of a marker record: the four bytes before its final header count."""
    if not content:
        return -1  # compaction has removed the marker's record
    return int.from_bytes(content[-5:-1], "big", signed=True)
