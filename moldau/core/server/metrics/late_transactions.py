"""Counts the partitions with a transaction that has stayed open well beyond the maximum timeout."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from moldau.core.base.batching import batched
from moldau.core.log.producer_state.late_transaction import TransactionWatch
from moldau.core.replication.partition import Partition
from moldau.core.server.metrics import definitions as names

PARTITIONS_PER_PIECE = 100


class LateTransactions:
    def __init__(self) -> None:
        # One entry for each partition with an open transaction, by topic id and partition index.
        self._watches: dict[tuple[bytes, int], TransactionWatch] = {}

    def pieces(self, led: Iterable[Partition], timeout_max_ms: int, now_ms: int) -> Iterator[str]:
        """Yield the metric that counts partitions with an overdue transaction. `now_ms` is monotonic."""
        watches = {}
        count = 0
        for batch in batched(led, PARTITIONS_PER_PIECE):
            for partition in batch:
                # Skip mirrored partitions. Only the source can end their transactions, so these stay open for as long
                # as the source is unreachable.
                if (first := partition.log.producers.first_open()) is not None and not partition.log.config.mirror:
                    key = partition.topic_id, partition.index
                    watches[key] = watch = self._watches.get(key) or TransactionWatch()
                    count += watch.is_late(first, timeout_max_ms, now_ms)
            yield ""
        self._watches = watches
        yield names.LATE_TRANSACTIONS.alone(count)
