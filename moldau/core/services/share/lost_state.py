"""Recreates share-partition state that the share coordinator has lost.

A group can list a partition as initialized although the share coordinator has no state for it. This happens when a
restored `__share_group_state` is older than `__consumer_offsets`. The group's position is then unknown, so the group
starts at the oldest record.

Each group is checked after its shard is loaded. All groups are checked again when a share coordinator moves, because
the election may have been unclean.
"""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.coordinator import GroupCoordinator
from moldau.core.coordinators.group.shard import GroupShard
from moldau.core.coordinators.runtime import UNAVAILABLE
from moldau.core.coordinators.share.operations import INITIALIZE, READ
from moldau.core.coordinators.share.state import UNSET, SharePartitionKey
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.protocol.messages import initialize_share_group_state as initialize
from moldau.core.protocol.messages import read_share_group_state as read
from moldau.core.services.share.persister import StatePersister

log = logging.getLogger("moldau.groups")

CHECKS_AT_ONCE = 20
STATE_EPOCH = 0  # lower than any group's epoch, so that a concurrent offset reset overrides the recreated state


class LostStateCheck:
    def __init__(self, groups: GroupCoordinator, persister: StatePersister) -> None:
        self._groups = groups
        self._persister = persister
        self._shards: set[GroupShard] = set()
        self._unchecked: deque[tuple[GroupShard, SharePartitionKey]] = deque()
        self._running = 0
        self._state_epochs: list[int] = []

    def on_image(self, image: MetadataImage) -> None:
        """Restart the check of all groups when a partition of the share state topic changes its leader."""
        topic = image.topics_by_name.get(SHARE_STATE)
        epochs = [partition.leader_epoch for partition in topic.partitions] if topic else []
        if self._state_epochs and epochs != self._state_epochs:
            self._shards = set()
            self._unchecked.clear()
        self._state_epochs = epochs

    def tick(self, _now_ms: int) -> None:
        """Queue the share-partitions of newly loaded groups, and check a few for missing state."""
        before = self._shards
        self._shards = set(self._groups.shards())
        for shard in self._shards - before:
            self._unchecked.extend(
                (shard, SharePartitionKey(group_id, topic_id, index))
                for group_id, group in shard.shares.by_id.items()
                for topic_id, indexes in group.initialized.items()
                for index in indexes
            )
        for _ in range(min(len(self._unchecked), CHECKS_AT_ONCE - self._running)):
            shard, key = self._unchecked.popleft()
            if shard in self._shards and self._persister.exists(key):
                self._running += 1
                # Send no leader epoch. The coordinator would remember it, and could then fence the partition's real
                # leader.
                request = read.PartitionData(key.partition, UNSET)
                self._persister.run(READ, key, request).then(partial(self._recreate_if_lost, shard, key))

    def _recreate_if_lost(self, shard: GroupShard, key: SharePartitionKey, result: read.PartitionResult) -> None:
        if result.error_code == ErrorCode.INVALID_REQUEST and (topic := self._initialized_topic(shard, key)):
            log.warning(
                "share group %r, %s-%d: its state is missing, so it starts at the oldest record. To start elsewhere, "
                "stop its members and reset its offsets",
                key.group_id,
                topic,
                key.partition,
            )
            request = initialize.PartitionData(key.partition, STATE_EPOCH, 0)
            self._persister.run(INITIALIZE, key, request).then(partial(self._finish, shard, key))
        else:
            self._finish(shard, key, result)

    def _initialized_topic(self, shard: GroupShard, key: SharePartitionKey) -> str | None:
        """Return the topic's name if this broker still coordinates the group and the topic is initialized in it.

        Otherwise return None.
        """
        group = shard.shares.by_id.get(key.group_id) if shard in self._shards else None
        topics = group.topics.initialized_topics if group else []
        return next((topic.topic_name for topic in topics if topic.topic_id == key.topic_id), None)

    def _finish(self, shard: GroupShard, key: SharePartitionKey, result: Any) -> None:
        """End one check, and queue it again if the share coordinator was unavailable."""
        self._running -= 1
        if result.error_code in UNAVAILABLE:
            self._unchecked.append((shard, key))
