"""Remembers the results of the partitions in which a consumer without a fetch session is caught up.

Such a consumer names all its partitions in every Fetch, although few have changed. A result is reused, with its
encoding, until the partition notifies its waiters or the consumer asks for something else. Access rights are not
remembered: the reader checks them for each topic before it looks here.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass

import msgspec

from moldau.core.protocol.messages.fetch import FetchPartition, PartitionData
from moldau.core.replication.replica import LocalReplica

RESULTS_MAX = 32_768  # for all connections of a broker; each takes about 600 bytes

TopicKey = str | bytes  # the name or the id, whichever the request uses


@dataclass(slots=True)
class IdleResultBudget:
    """Counts how many more results a broker may remember. Further partitions are read for every request."""

    free: int = RESULTS_MAX


class IdleResult(PartitionData):
    """A result without records that several responses share, so it must not be changed."""

    encoded: bytes = b""  # set by the encoder, at the first use


class IdlePartitions:
    """Holds the idle partitions of one connection's latest Fetch. It implements `FetchWaiter`."""

    __slots__ = ("_budget", "_conditions", "_watched", "is_busy", "on_changed", "results")

    def __init__(self, budget: IdleResultBudget) -> None:
        self._budget = budget
        self._conditions: Hashable = None
        self._watched: dict[LocalReplica, tuple[TopicKey, FetchPartition]] = {}
        self.results: dict[TopicKey, dict[FetchPartition, IdleResult]] = {}  # read-only for callers
        # Whether most partitions had records at the last read. New results would then be dropped without being used.
        self.is_busy = False
        # Set while a fetch waits for these partitions. No other fetch may use them during that time.
        self.on_changed: Callable[[LocalReplica, FetchPartition], None] | None = None

    def __len__(self) -> int:
        return len(self._watched)

    def require(self, conditions: Hashable) -> None:
        """Forget all results if they were read under other conditions, such as another isolation level."""
        if conditions != self._conditions:
            self.clear()
            self._conditions = conditions

    def add(
        self, topic: TopicKey, partition: LocalReplica, asked: FetchPartition, result: PartitionData
    ) -> IdleResult | None:
        """Remember a result until its partition changes, and return its shared form. Return None without room."""
        self._forget(partition)
        if not self._budget.free:
            return None
        self._budget.free -= 1
        self._watched[partition] = topic, asked
        shared = IdleResult(*msgspec.structs.astuple(result))  # type: ignore[arg-type]
        self.results.setdefault(topic, {})[asked] = shared
        partition.fetch_waiters[self] = None
        return shared

    def keep_only(self, requested: Iterable[tuple[TopicKey, FetchPartition]]) -> None:
        """Forget the results that the latest request has not used, so that their partitions do not end its wait."""
        kept = set(requested)
        for partition in [partition for partition, entry in self._watched.items() if entry not in kept]:
            self._forget(partition)

    def forget_uncommitted(self) -> None:
        """Forget the partitions that have written records above the high watermark. A write notifies no consumer."""
        for partition in [known for known in self._watched if known.log.written_offset > known.high_watermark]:
            self._forget(partition)

    def clear(self) -> None:
        for partition in list(self._watched):
            self._forget(partition)

    def advanced(self, partition: LocalReplica) -> None:
        """Forget a partition that has changed, and hand it over to the waiting fetch."""
        asked = self._forget(partition)
        if asked is not None and self.on_changed is not None:
            self.on_changed(partition, asked)

    def committed(self) -> None:
        """Do nothing, because only the fetches of followers get this call."""

    def _forget(self, partition: LocalReplica) -> FetchPartition | None:
        """Drop a partition's result, and return the request's entry for it. Return None if there was no result."""
        entry = self._watched.pop(partition, None)
        if entry is None:
            return None
        topic, asked = entry
        results = self.results[topic]
        del results[asked]
        if not results:
            del self.results[topic]
        del partition.fetch_waiters[self]
        self._budget.free += 1
        return asked
