"""Tracks transactions during compaction: which batches were aborted, and which markers are still needed.

Aborted records are removed at once. A commit or abort marker can be removed once all batches of its transaction are
gone.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heapify, heappop

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.record_scan import scan_records
from moldau.core.log.producer_state.transaction_index import AbortedTransaction

ABORT = 0
COMMIT = 1


def marker_type(data: bytes) -> int | None:
    """Return the type of the control record in `data`, such as ABORT or COMMIT, or None if `data` is empty.

    The record's key holds a version and the type, two bytes each. Raise CorruptData if the key is too short.
    """
    if not data:
        return None
    (record,) = scan_records(data, 1)
    key = record.keys[0]
    if key is None or len(key) < 4:
        raise CorruptData("a control record has no type")
    return int.from_bytes(key[2:4], "big")


class CleanedTransactionMetadata:
    """Tracks the state of transactions while the cleaner scans batches in offset order.

    `kept` becomes the new transaction index. It lists the aborted transactions that still had batches in the log.
    """

    __slots__ = ("_aborted", "_committed", "_epoch_kept", "_heap", "_open", "kept", "saw_abort")

    def __init__(self, aborted: Iterable[AbortedTransaction]) -> None:
        """Prepare to track transactions while the log cleaner scans batches in offset order."""
        self._heap = list(aborted)
        heapify(self._heap)
        # The aborted transactions by producer id. The flag says whether a batch of the transaction has been seen.
        self._aborted: dict[int, tuple[AbortedTransaction, bool]] = {}
        self._committed: set[int] = set()
        self._open: dict[int, int] = {}  # first offset by producer id
        self._epoch_kept: set[int] = set()
        self.kept: list[AbortedTransaction] = []
        self.saw_abort = False

    @property
    def first_open(self) -> int | None:
        """The first offset of the oldest open transaction."""
        return min(self._open.values(), default=None)

    def batch(self, producer_id: int, base_offset: int, last_offset: int) -> bool:
        """Track a transactional data batch, and return whether it was aborted."""
        self._begin_up_to(last_offset)
        self._open.setdefault(producer_id, base_offset)
        known = self._aborted.get(producer_id)
        if known is None:
            self._committed.add(producer_id)
            return False
        self._aborted[producer_id] = (known[0], True)
        return True

    def marker(self, producer_id: int, last_offset: int, kind: int | None) -> bool:
        """Track a control batch, and return whether it may be removed after its delete horizon."""
        self._begin_up_to(last_offset)
        if kind is None:
            return True  # an earlier compaction has already removed the marker's record
        if kind == ABORT:
            self.saw_abort = True
            self._open.pop(producer_id, None)
            known = self._aborted.pop(producer_id, None)
            if known is not None and known[1]:
                self.kept.append(known[0])
                return False
            return True
        if kind == COMMIT:
            self._open.pop(producer_id, None)
            if producer_id in self._committed:
                self._committed.discard(producer_id)
                return False
            return True
        return False

    def keeps_epoch(self, producer_id: int) -> bool:
        """Return whether a marker must stay to record its producer's epoch. One is enough, so only the first does."""
        is_first = producer_id not in self._epoch_kept
        self._epoch_kept.add(producer_id)
        return is_first

    def _begin_up_to(self, offset: int) -> None:
        """Start tracking the aborted transactions that begin at or before `offset`."""
        heap = self._heap
        while heap and heap[0].first_offset <= offset:
            transaction = heappop(heap)
            self._aborted.setdefault(transaction.producer_id, (transaction, False))
