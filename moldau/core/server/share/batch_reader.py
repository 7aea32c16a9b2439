"""Reads whole batches of a partition into memory, with their offsets: acquiring needs the boundaries."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, Refusal
from moldau.core.base.executors import Executor
from moldau.core.base.options import KIB
from moldau.core.coordinators.share.in_flight import LogBatch
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.read_committed import collect_aborted_transactions
from moldau.core.log.segments.batch_scan import ATTRIBUTES, BASE_OFFSET, LAST_OFFSET_DELTA, LENGTH
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.net.send_queue import is_cached
from moldau.core.protocol.batch import CONTROL, HEADER, HEADER_SIZE, LENGTH_FROM, TRANSACTIONAL, RecordBatch
from moldau.core.replication.partition import Partition

log = logging.getLogger("moldau.server")

FIRST_CHUNK = 16 * KIB


class Batches(NamedTuple):
    data: bytes
    batches: list[LogBatch]

    def covering(self, first: int, last: int) -> bytes:
        """The batches that hold a range of offsets."""
        inside = [batch for batch in self.batches if batch.last >= first and batch.first <= last]
        return self.data[inside[0].position : inside[-1].end_position] if inside else b""


class BatchReader:
    """Bytes that are not cached or not verified yet are read on the pool first, and `on_warm` is called."""

    def __init__(self, partition: Partition, pool: Executor, on_warm: Callable[[], None]) -> None:
        self._partition = partition
        self._pool = pool
        self._on_warm = on_warm
        self._chunk = FIRST_CHUNK  # follows the size of the last read
        self.is_warming = False
        self._is_warm = False  # the next read does not probe the page cache, so it cannot be put off for ever
        self._failure: BaseException | None = None

    def read(self, first: int, last: int, max_bytes: int, *, committed: bool) -> Batches | None:
        """Consecutive batches from the one with `first` towards the one with `last`; None while they are being warmed.

        There is at least one, unless compaction has removed everything that is readable. Raises KafkaError.
        """
        if self.is_warming:
            return None
        partition = self._partition
        failure, self._failure = self._failure, None
        try:
            if failure is not None:
                raise failure
            return self._read(first, last, max_bytes, committed)
        except (CorruptData, OSError) as error:
            log.error("%s-%d cannot be read: %s", partition.topic, partition.index, error)
            if isinstance(error, OSError):
                raise KafkaError(ErrorCode.KAFKA_STORAGE_ERROR, str(error)) from error
            partition.log.mark_damaged(str(error))
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, str(error)) from error

    def size_from(self, first: int, max_bytes: int, upto: int) -> int:
        """The readable bytes in one segment. `max_bytes` if a read would fail, since that ends a wait too."""
        try:
            piece = self._partition.log.read(first, max_bytes, upto=upto, at_least_one=True)
        except (CorruptData, OSError):
            return max_bytes
        if not isinstance(piece, FileSlice):
            return max_bytes
        piece.release()
        return len(piece)

    def _read(self, first: int, last: int, max_bytes: int, committed: bool) -> Batches | None:
        partition = self._partition
        upto = partition.last_stable_offset if committed else partition.high_watermark
        piece = partition.log.read(first, max_bytes, upto=upto, at_least_one=True)
        if piece is None:
            return Batches(b"", [])
        if isinstance(piece, Refusal):
            raise KafkaError(piece.code, piece.message)
        aborted = collect_aborted_transactions(partition.log, first, piece, upto) if committed else []
        try:
            found = self._parse(piece, last, aborted) if piece.unverified is None else None
            if found is None:
                self._warm(piece)
            return found
        finally:
            piece.release()

    def _parse(self, piece: FileSlice, last: int, aborted: list[AbortedTransaction]) -> Batches | None:
        may_block, self._is_warm = self._is_warm, False
        by_producer: dict[int, list[AbortedTransaction]] = {}
        for transaction in aborted:
            by_producer.setdefault(transaction.producer_id, []).append(transaction)
        data, position, needed = b"", 0, HEADER_SIZE
        batches: list[LogBatch] = []
        while needed <= piece.length:
            if needed > len(data):
                size = min(max(needed, 2 * len(data), self._chunk), piece.length) - len(data)
                more = _read_part(piece, len(data), size, may_block)
                if more is None:
                    return None
                data += more
            header = HEADER.unpack_from(data, position)
            needed = position + LENGTH_FROM + header[LENGTH]
            if needed < position + HEADER_SIZE:
                raise CorruptData(f"the batch at offset {header[BASE_OFFSET]} has the length {header[LENGTH]}")
            if needed > len(data):
                continue
            base = header[BASE_OFFSET]
            is_aborted = header[ATTRIBUTES] & (TRANSACTIONAL | CONTROL) == TRANSACTIONAL and any(
                transaction.first_offset <= base <= transaction.last_offset
                for transaction in by_producer.get(RecordBatch(data, position).producer_id, ())
            )
            is_empty = bool(header[ATTRIBUTES] & CONTROL) or needed == position + HEADER_SIZE
            batches.append(LogBatch(base, base + header[LAST_OFFSET_DELTA], position, needed, is_aborted, is_empty))
            position, needed = needed, needed + HEADER_SIZE
            if batches[-1].last >= last:
                break
        if not batches:
            raise CorruptData(f"the batch at byte {piece.position} is cut off")
        self._chunk = position
        return Batches(data, batches)

    def _warm(self, piece: FileSlice) -> None:
        def work() -> None:
            piece.verify()
            piece.read()

        def done(_result: object, error: BaseException | None) -> None:
            piece.release()
            self.is_warming, self._is_warm, self._failure = False, True, error
            self._on_warm()

        piece.retain()
        self.is_warming = True
        self._pool.submit(work, done)


def _read_part(piece: FileSlice, start: int, size: int, may_block: bool) -> bytes | None:
    part = FileSlice(piece.file, piece.position + start, size)
    try:
        data = part.read() if may_block or is_cached(part, part.position) else None
    finally:
        part.release()
    if data is not None and len(data) < size:
        raise CorruptData(f"a segment ends before byte {part.position + size}")
    return data
