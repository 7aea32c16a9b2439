"""Decides whether a broker with a full disk asks to be fenced, so that the other replicas continue without it.

As a leader, such a broker would reject records. As a follower, it would delay acknowledgements. While fenced, it still
applies topic and record deletions, which free space.

The broker stays unfenced, or is unfenced again, if the cluster would be worse off without it. The disks of all replicas
tend to fill together, and some broker must still serve reads and deletions.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from moldau.core.metadata.partitions.partition_change import TopicConfigLookup, election_rules

log = logging.getLogger("moldau.server")

# If several brokers' disks fill at once, the brokers ask to be fenced one after another, at this interval. Each can
# then check that enough other replicas remain.
STAGGER_MS = 500

IsFull = Callable[[str, int], bool]  # whether a replica's disk is full, by topic and partition


class DiskFullFencing:
    """Decides whether this broker should be fenced because of a full disk. `wanted` holds the decision.

    Call `evaluate` often while a disk is full, and `reset` while no disk is full.
    """

    def __init__(self, broker_id: int, settings: TopicConfigLookup, is_full: IsFull) -> None:
        self._me = broker_id
        self._settings = settings
        self._is_full = is_full
        self.wanted = False
        self._due_ms: int | None = None  # when this broker's turn to be fenced comes
        # The metadata offset and the number of full disks at the last evaluation. The evaluation is repeated only if
        # one of these changes.
        self._seen: tuple[int, int] | None = None

    def reset(self) -> None:
        """Stop asking for this broker to be fenced, because no disk is full."""
        if self.wanted:
            log.info("there is free space again: this broker returns to the cluster")
        self.wanted = False
        self._due_ms = None
        self._seen = None

    def evaluate(self, image: MetadataImage, full_disks: int, now_ms: int) -> None:
        """Update `wanted`, the decision whether to fence this broker for its full disk."""
        if self._seen != (image.offset, full_disks):
            self._seen = (image.offset, full_disks)
            self._reconsider(image, now_ms)
        if self._due_ms is not None and now_ms >= self._due_ms:
            log.warning(
                "the disk is full: fencing this broker until there is free space, so that other replicas take over"
            )
            self.wanted = True
            self._due_ms = None

    def _reconsider(self, image: MetadataImage, now_ms: int) -> None:
        """Schedule this broker's fencing if that would help. Cancel the fencing if a partition needs this broker."""
        if any(self._is_needed(state) for topic in image.topics_by_id.values() for state in topic.partitions):
            if self.wanted:
                log.warning("the disk is still full, but a partition has no other leader: unfencing this broker")
            self.wanted = False
            self._due_ms = None
        elif not self.wanted:
            turn = self._turn(image)
            if turn is None:
                self._due_ms = None
            elif self._due_ms is None:
                self._due_ms = now_ms + turn * STAGGER_MS

    def _is_needed(self, partition: PartitionImage) -> bool:
        """Return whether this broker is needed to lead a replicated partition."""
        if len(partition.replicas) == 1:
            return False
        if partition.leader == NO_LEADER:
            return self._me in (*partition.isr, *partition.eligible, *partition.last_known_eligible)
        return partition.isr == (self._me,)

    def _turn(self, image: MetadataImage) -> int | None:
        """Return this broker's position in the order in which replicas with full disks are fenced.

        Return None if fencing would help no partition, or would push a healthy partition below its minimum ISR.
        """
        turn = None
        for topic in image.topics_by_id.values():
            least = election_rules(image, topic, self._settings).min_in_sync
            for index, partition in enumerate(topic.partitions):
                if self._me not in partition.isr:
                    continue
                if not self._is_full(topic.name, index):
                    if len(partition.isr) == least:
                        return None
                elif len(partition.isr) > least and turn is None:
                    turn = sorted(partition.isr).index(self._me)
        return turn
