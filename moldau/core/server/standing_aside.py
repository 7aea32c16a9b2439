"""Whether a broker whose disk is full has itself fenced, so that the other replicas go on without it. Pure.

As a leader it would refuse records, and as a follower hold up their acknowledgement. Fenced, it still hears of deleted
topics and records, which make room. It stays, or returns, where the cluster would be worse off without it: the disks
of all replicas tend to fill together, and somebody has to serve reads and deletions then.

Never here: how a broker asks for that (`life_cycle.py`), and when a disk counts as full (`core.log.reserve`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.metadata.image import NO_LEADER, ClusterImage, PartitionImage
from moldau.core.metadata.partition_change import TopicSettings, rules_of

log = logging.getLogger("moldau.server")

# Replicas whose disks fill at the same moment go one after the other: each sees whether enough are left.
APART_MS = 500

IsFull = Callable[[str, int], bool]  # whether the disk of a replica is, by topic and partition


class StandingAside:
    """See the module. `look` is to be called often while some disk is full, `has_room` while none is."""

    def __init__(self, broker_id: int, settings: TopicSettings, is_full: IsFull) -> None:
        self._me = broker_id
        self._settings = settings
        self._is_full = is_full
        self.wanted = False
        self._due_ms: int | None = None  # when its turn comes, since it holds others up
        self._seen: tuple[int, int] | None = None  # what was judged last: the metadata's offset, and the full disks

    def has_room(self) -> None:
        """No disk is full."""
        if self.wanted:
            log.info("there is free space again: this broker returns to the cluster")
        self.wanted, self._due_ms, self._seen = False, None, None

    def look(self, image: ClusterImage, full_disks: int, now_ms: int) -> None:
        """So many disks are full."""
        if self._seen != (image.offset, full_disks):
            self._seen = (image.offset, full_disks)
            self._judge(image, now_ms)
        if self._due_ms is not None and now_ms >= self._due_ms:
            log.warning("the disk is full: this broker is fenced until there is free space, and other replicas go on")
            self.wanted, self._due_ms = True, None

    def _judge(self, image: ClusterImage, now_ms: int) -> None:
        if any(self._is_needed(each) for topic in image.topics_by_id.values() for each in topic.partitions):
            if self.wanted:
                log.warning("the disk is still full, but some partition has no other leader: this broker returns")
            self.wanted, self._due_ms = False, None
        elif not self.wanted:
            turn = self._turn(image)
            if turn is None:
                self._due_ms = None
            elif self._due_ms is None:
                self._due_ms = now_ms + turn * APART_MS

    def _is_needed(self, partition: PartitionImage) -> bool:
        """Whether a partition has other replicas, none of which can lead it now."""
        if len(partition.replicas) == 1:
            return False
        if partition.leader == NO_LEADER:
            return self._me in (*partition.isr, *partition.eligible, *partition.last_known_eligible)
        return partition.isr == (self._me,)

    def _turn(self, image: ClusterImage) -> int | None:
        """How many replicas may go before this one. None: its going helps no partition, or stops one that has room."""
        turn = None
        for topic in image.topics_by_id.values():
            least = rules_of(image, topic, self._settings).min_in_sync
            for index, partition in enumerate(topic.partitions):
                if self._me not in partition.isr:
                    continue
                if not self._is_full(topic.name, index):
                    if len(partition.isr) == least:
                        return None
                elif len(partition.isr) > least and turn is None:
                    turn = sorted(partition.isr).index(self._me)
        return turn
