"""Makes a partition's new leader load the stored state of share groups, even if no member fetches.

A new leader's log may have lost records that a group had already finished. New records then reuse those offsets and
wrongly count as finished, so an idle group would show no lag. Only the leader can detect this, by comparing the stored
state with its log.

The share coordinator therefore keeps notifying each new leader until the leader has read the state.

The notice also helps if the partition had no leader when the group's first member joined. Such a group has no start
offset yet, so the new leader stores one.
"""

from __future__ import annotations

from collections.abc import Iterator

from moldau.core.base.batching import batched
from moldau.core.base.executors import do_nothing
from moldau.core.coordinators.group.share.topic_state import TopicIdPartition
from moldau.core.coordinators.share.coordinator import ShareCoordinator
from moldau.core.coordinators.share.state import UNSET, SharePartitionKey
from moldau.core.metadata.image.metadata_image import NO_LEADER
from moldau.core.protocol.messages.read_share_group_state_summary import LEADER_CHANGED
from moldau.core.services.share.leader_notices import LeaderNotices

PERIOD_MS = 2000
STATES_PER_TICK = 200


class NewLeaderCheck:
    def __init__(self, coordinator: ShareCoordinator, notices: LeaderNotices) -> None:
        self._coordinator = coordinator
        self._notices = notices
        self._rounds: Iterator[None] = iter(())
        self._due_ms = 0

    def tick(self, now_ms: int) -> None:
        """Advance the running check by one step, or start a new check when one is due."""
        if next(self._rounds, True) and now_ms >= self._due_ms:
            self._rounds = self._check()
            self._due_ms = now_ms + PERIOD_MS

    def _check(self) -> Iterator[None]:
        """Notify each leader that has not read a group's state since its election. Yield after each batch of states."""
        states = [entry for shard in self._coordinator.shards() for entry in shard.states.items()]
        for batch in batched(states, STATES_PER_TICK):
            unchecked: dict[str, list[TopicIdPartition]] = {}
            for key, state in batch:
                seen = state.log_epoch.leader_epoch if state.start_offset == UNSET else state.leader_epoch
                if self._leader_epoch(key) > seen > UNSET:
                    unchecked.setdefault(key.group_id, []).append((key.topic_id, key.partition))
            for group_id, places in unchecked.items():
                self._notices.send(LEADER_CHANGED, group_id, places, do_nothing)
            yield

    def _leader_epoch(self, key: SharePartitionKey) -> int:
        topic = self._coordinator.image.topics_by_id.get(key.topic_id)
        if topic is None or key.partition >= len(topic.partitions):
            return UNSET
        partition = topic.partitions[key.partition]
        return UNSET if partition.leader == NO_LEADER else partition.leader_epoch
