"""Counts the partitions with a transaction that has outlasted every timeout (KIP-664), and so probably hangs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from moldau.core.base.batching import batched
from moldau.core.replication.partition import Partition
from moldau.core.server.metrics import definitions as names

PADDING_MS = 5 * 60_000  # Kafka's: the coordinator needs some time to abort
PARTITIONS_PER_PIECE = 100


class LateTransactions:
    """A transaction's age counts from the first scrape that saw it, because its records can have any timestamp."""

    def __init__(self) -> None:
        self._seen_ms: dict[tuple[bytes, int, int], int] = {}  # by topic id, partition and first offset

    def pieces(self, led: Iterable[Partition], timeout_max_ms: int, now_ms: int) -> Iterator[str]:
        """`now_ms` is monotonic."""
        seen_ms = {}
        for some in batched(led, PARTITIONS_PER_PIECE):
            for partition in some:
                if (first := partition.log.producers.first_open()) is not None:
                    key = partition.topic_id, partition.index, first
                    seen_ms[key] = self._seen_ms.get(key, now_ms)
            yield ""
        self._seen_ms = seen_ms
        yield names.LATE_TRANSACTIONS.alone(sum(now_ms - ms > timeout_max_ms + PADDING_MS for ms in seen_ms.values()))
