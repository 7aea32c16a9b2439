"""Derives aborted transactions from a log's batches, to check a transaction index, which has no checksum."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from operator import attrgetter

from moldau.core.base.files import Files
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.segments.batch_scan import ATTRIBUTES, BASE_OFFSET, PRODUCER_ID, RECORD_COUNT, BatchHeader
from moldau.core.protocol.batch import CONTROL, TRANSACTIONAL, RecordBatch

_ABORT_KEY = b"\0\0\0\0"  # version and type


class AbortScan:
    """Takes intact batches in offset order. It knows only transactions with records from `start_offset` on."""

    def __init__(self, start_offset: int = 0) -> None:
        self._start_offset = start_offset
        self._open: dict[int, int] = {}  # first offset by producer id

    def add(
        self, files: Files, handle: int, position: int, size: int, header: BatchHeader
    ) -> AbortedTransaction | None:
        """The transaction that this batch aborts, if any. Raises OSError, CorruptData."""
        offset, producer_id = header[BASE_OFFSET], header[PRODUCER_ID]
        if not header[ATTRIBUTES] & TRANSACTIONAL or offset < self._start_offset:
            return None
        if not header[ATTRIBUTES] & CONTROL:
            if header[RECORD_COUNT] > 0:  # compaction leaves empty batches
                self._open.setdefault(producer_id, offset)
            return None
        first = self._open.pop(producer_id, None)
        if first is None:
            return None
        if not any(marker.key == _ABORT_KEY for marker in RecordBatch(files.pread(handle, size, position)).records()):
            return None
        return AbortedTransaction(first, producer_id, offset, min(self._open.values(), default=offset + 1))


def is_indexed(aborted: AbortedTransaction, entries: Sequence[AbortedTransaction]) -> bool:
    """Whether an index hides all of its records. The entry may begin earlier than the scan did."""
    at = bisect_left(entries, aborted.last_offset, key=attrgetter("last_offset"))
    return any(
        entry.last_offset == aborted.last_offset
        and entry.producer_id == aborted.producer_id
        and entry.first_offset <= aborted.first_offset
        for entry in entries[at : at + 1]
    )
