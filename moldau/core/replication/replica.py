"""The base of leader and follower replicas: the log, the high watermark and delayed fetches."""

from __future__ import annotations

import logging

from moldau.core.log.partition_log import PartitionLog
from moldau.core.replication.delayed_operations import FetchWaiter
from moldau.core.replication.isr.isr_state import IsrState

log = logging.getLogger("moldau.replication")

FAILED = "a delayed operation on %s-%d failed"


class LocalReplica:
    """A replica on this broker: `Partition` if it leads, `Follower` otherwise."""

    __slots__ = (
        "closed",
        "fetch_waiters",
        "high_watermark",
        "in_sync",
        "index",
        "internal",
        "leader_epoch",
        "log",
        "synced_only",
        "topic",
        "topic_id",
    )

    def __init__(self, partition_log: PartitionLog, leader_epoch: int, *, internal: bool) -> None:
        self.topic = partition_log.topic
        self.index = partition_log.partition
        self.topic_id = partition_log.topic_id
        self.log = partition_log
        self.leader_epoch = leader_epoch
        self.internal = internal
        self.synced_only = partition_log.durable
        self.high_watermark = partition_log.start_offset
        self.fetch_waiters: dict[FetchWaiter, None] = {}
        self.in_sync: IsrState | None = None  # set only if this replica is the leader and has followers
        # Whether this object is no longer in use. The replica was either removed, or has changed between leader and
        # follower.
        self.closed = False

    @property
    def last_stable_offset(self) -> int:
        """The offset below which all transactions have ended. It is never below the log start offset."""
        producers = self.log.producers
        if not producers.unstable:
            return self.high_watermark
        return max(producers.stable(self.high_watermark), self.log.start_offset)

    @property
    def own_end(self) -> int:
        """The offset up to which this replica's own records count towards the high watermark.

        On a durable topic, that is the synced offset. On a page-cache topic, it is the written offset.
        """
        return self.log.synced_offset if self.synced_only else self.log.written_offset

    def waiters_of(self, follower: int) -> dict[FetchWaiter, None]:  # noqa: ARG002 - a `Partition` tells them apart
        """Return the fetches that are waiting for records.

        If `follower` is a broker id, return the fetches of followers. If it is -1, return the fetches of consumers.
        """
        return self.fetch_waiters

    def notify_fetchers(self) -> None:
        """Wake delayed fetches: the readable range or the partition's state has changed."""
        self._notify(self.fetch_waiters)

    def _notify(self, waiters: dict[FetchWaiter, None]) -> None:
        """Tell each waiting fetch that this partition has changed. An exception from a waiter is only logged."""
        for waiter in list(waiters):
            try:
                waiter.advanced(self)
            except Exception:
                log.exception(FAILED, self.topic, self.index)
