"""Decides where a partition ends for a query, so that it has each transaction whole or not at all. Pure.

Last stable offsets do not give that. The markers of a commit reach their partitions one by one, and an open transaction
hides the committed ones after it. So a query has the transactions whose markers are before the high watermarks.

A transaction without a marker here may have one elsewhere. It has none if it writes again, because a commit starts only
after all records are acknowledged. If it stays silent, only time can tell.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from moldau.core.protocol.batch import RecordBatch


@dataclass
class TransactionTail:
    """Follows a partition from its last stable offset, which is the first `end` and `position`.

    `later_watermark` was read after the `high_watermark` of all partitions. `skipped` has the first offset of each
    transaction that is open at `end`, by producer id. `may_be_torn`: one has ended too soon after the high watermark.
    """

    end: int
    position: int
    high_watermark: int
    later_watermark: int
    skipped: dict[int, int] = field(default_factory=dict)
    may_be_torn: bool = False
    _open: dict[int, int] = field(default_factory=dict)

    @property
    def is_decided(self) -> bool:
        return self.may_be_torn or (self.position >= self.later_watermark and not self._open)

    def add(self, batch: RecordBatch) -> None:
        self.position = batch.next_offset
        if batch.is_control and batch.base_offset < self.high_watermark:
            self._open.pop(batch.producer_id, None)
            self.end, self.skipped = batch.next_offset, dict(self._open)
        elif batch.is_control:
            self.may_be_torn |= batch.producer_id in self._open
        elif batch.base_offset >= self.later_watermark:
            self._open.pop(batch.producer_id, None)
        elif batch.is_transactional:
            self._open.setdefault(batch.producer_id, batch.base_offset)
