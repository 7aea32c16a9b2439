"""Chooses a query's end offset in a partition, so that each transaction is read whole or not at all.

Last stable offsets do not guarantee this. The markers of a commit reach their partitions one by one, and an open
transaction hides the committed transactions after it. A query therefore reads the transactions whose markers are before
the high watermarks.

A transaction that looks open in this partition may already have its commit marker in another partition. It is safe to
skip the transaction in two cases. First, the transaction writes another record. This proves that it is still open,
because a commit starts only after all records are acknowledged. Second, the transaction looks open in all partitions,
so the query reads no part of it. In any other case, the caller must ask the coordinator, or wait for a marker. This
module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from moldau.core.protocol.batch import RecordBatch


@dataclass
class TransactionTail:
    """Tracks the transactions after a partition's last stable offset, to find a query's end offset.

    `end` and `position` start at the last stable offset. The high watermarks of all partitions are read twice:
    `high_watermark` is the first reading, and `later_watermark` the second.

    `skipped` has the first offset of each transaction that is open at `end`, by producer id. `may_be_torn` is true if a
    transaction ended just after the high watermark. The query might then read that transaction in other partitions, but
    not in this one. `hides_records` is true if records outside of transactions were written after `end`.
    """

    end: int
    position: int
    high_watermark: int
    later_watermark: int
    skipped: dict[int, int] = field(default_factory=dict)
    may_be_torn: bool = False
    hides_records: bool = False
    is_unconfirmed: bool = False  # whether an idle transaction is assumed to be open, although its state is unknown
    _open: dict[int, int] = field(default_factory=dict)

    @property
    def is_decided(self) -> bool:
        return self.may_be_torn or (self.position >= self.later_watermark and not self._open)

    @property
    def open_producers(self) -> Collection[int]:
        """The ids of the producers whose transactions may be open, or may have a delayed marker."""
        return self._open.keys()

    def add(self, batch: RecordBatch) -> None:
        """Update the open transactions and the query's end offset with the partition's next batch."""
        self.position = batch.next_offset
        if batch.is_control and batch.base_offset < self.high_watermark:
            self._open.pop(batch.producer_id, None)
            self.end, self.skipped, self.hides_records = batch.next_offset, dict(self._open), False
        elif batch.is_control:
            self.may_be_torn |= batch.producer_id in self._open
        elif batch.base_offset >= self.later_watermark:
            self._open.pop(batch.producer_id, None)
        elif batch.is_transactional:
            self._open.setdefault(batch.producer_id, batch.base_offset)
        else:
            self.hides_records = True

    @staticmethod
    def skip_shared_transactions(tails: Collection[TransactionTail]) -> None:
        """Stop waiting for the transactions that are open at the high watermarks of all partitions of a query."""
        if all(tail.position >= tail.later_watermark for tail in tails):
            producers = [{id_ for id_, first in tail._open.items() if first < tail.high_watermark} for tail in tails]
            for producer_id in set.intersection(*producers):
                for tail in tails:
                    del tail._open[producer_id]
