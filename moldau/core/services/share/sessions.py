"""The share sessions of a broker, and the share-partitions that they use.

A session belongs to one group member. It ends when the member's connection closes, and the member's records are then
released at once. A group's share-partitions stay loaded while the group has a session here. After the last session,
they stay until their changes are stored.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from dataclasses import dataclass, field

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.executors import do_nothing
from moldau.core.base.options import INT_MAX
from moldau.core.coordinators.group.share.topic_state import TopicIdPartition
from moldau.core.coordinators.share.config import ShareConfig
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.configs.resource_configs import GroupSettings
from moldau.core.metadata.features import SHARE_VERSION
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.replication.partition import Partition
from moldau.core.services.share.share_partition import NOT_LEADER, ShareEnvironment, SharePartition

INITIAL_EPOCH = 0
FINAL_EPOCH = -1


@dataclass(slots=True, eq=False)
class ActiveGroup:
    """A share group that has sessions or loaded partitions on this broker."""

    group_id: str
    settings: GroupSettings
    sessions: dict[str, ShareSession] = field(default_factory=dict)  # by member id
    partitions: dict[TopicIdPartition, SharePartition] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class ShareSession:
    """One member's share session on this broker.

    `partitions` maps each partition to whether the next response must list it even without records.
    """

    group: ActiveGroup
    member_id: str
    connection: Hashable
    epoch: int = 1  # the epoch that the next request must have
    partitions: dict[TopicIdPartition, bool] = field(default_factory=dict)
    end_wait: Callable[[], None] = do_nothing  # ends its waiting fetch


class ShareSessions:
    def __init__(self, config: ShareConfig, env: ShareEnvironment) -> None:
        self.config = config
        self.env = env
        self.groups: dict[str, ActiveGroup] = {}
        self.count = 0
        self._image = MetadataImage()
        self._by_connection: dict[Hashable, list[ShareSession]] = {}

    def open(self, group_id: str, member_id: str, connection: Hashable) -> ShareSession | None:
        """Start a member's session, or return None if the broker has too many.

        If this replaces an earlier session, the member keeps its acquired records.
        """
        group = self._group(group_id)
        if member_id in group.sessions:
            self._remove(group.sessions[member_id])
        if self.count >= self.config.sessions_max:
            return None
        self.groups[group_id] = group
        session = group.sessions[member_id] = ShareSession(group, member_id, connection)
        self._by_connection.setdefault(connection, []).append(session)
        self.count += 1
        return session

    def resume(self, group_id: str, member_id: str, epoch: int) -> ShareSession:
        """Return a member's session and advance its epoch. Raise KafkaError for a wrong session or epoch."""
        group = self.groups.get(group_id)
        session = None if group is None else group.sessions.get(member_id)
        if session is None:
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND)
        if epoch not in (session.epoch, FINAL_EPOCH):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
        session.epoch = session.epoch % INT_MAX + 1
        session.end_wait()
        return session

    def close(self, session: ShareSession) -> None:
        """End a session, and release its member's records."""
        if session.group.sessions.get(session.member_id) is session:
            self._remove(session)
            for share_partition in session.group.partitions.values():
                share_partition.release_all(session.member_id)

    def disconnected(self, connection: Hashable) -> None:
        for session in list(self._by_connection.get(connection, ())):
            self.close(session)

    def share_partition(self, group: ActiveGroup, partition: Partition) -> SharePartition:
        """Return a group's share-partition, and start loading it if it is missing or has failed."""
        place = (partition.topic_id, partition.index)
        loaded = group.partitions.get(place)
        if loaded is None or loaded.error is not None:
            key = SharePartitionKey(group.group_id, *place)
            loaded = group.partitions[place] = SharePartition(key, partition, group.settings, self.env)
        return loaded

    def unload(self, group_id: str, place: TopicIdPartition) -> None:
        """Close a share-partition and drop its counters, because its stored state was reset or deleted."""
        self.env.totals.pop(SharePartitionKey(group_id, *place), None)
        if share_partition := self._group(group_id).partitions.get(place):
            share_partition.close(NOT_LEADER)

    def fix_latest(self, group_id: str, partition: Partition) -> None:
        """Determine and store a group's start offset now, if the group starts at `latest`.

        The group's first fetch may come much later. Resolving `latest` only then would skip the records written in
        between.
        """
        if self._group(group_id).settings.share_auto_offset_reset == "latest":
            self.load(group_id, partition)

    def load(self, group_id: str, partition: Partition) -> None:
        """Load a share-partition without a session, so that its stored state is checked against the log."""
        group = self.groups[group_id] = self._group(group_id)
        self.share_partition(group, partition).revalidate()

    def holds_locks(self, connection: Hashable) -> bool:
        return any(
            share_partition.records.holds_locks(session.member_id)
            for session in self._by_connection.get(connection, ())
            for share_partition in session.group.partitions.values()
        )

    def share_partitions(self) -> Iterator[SharePartition]:
        for group in self.groups.values():
            yield from group.partitions.values()

    def on_image(self, image: MetadataImage) -> None:
        """Apply changed group settings, and close all sessions if share groups were disabled."""
        before = self._image
        self._image = image
        for group_id, group in list(self.groups.items()):
            if not image.features.get(SHARE_VERSION):
                for session in list(group.sessions.values()):
                    self.close(session)
            if image.config(ResourceType.GROUP, group_id) != before.config(ResourceType.GROUP, group_id):
                group.settings = self.config.of_group(image, group_id)
                for share_partition in group.partitions.values():
                    share_partition.records.settings = group.settings

    def tick(self, now_ms: int) -> None:
        """Run the share-partitions' timers, and drop failed or unused partitions and groups."""
        for group in list(self.groups.values()):
            for place, share_partition in list(group.partitions.items()):
                if share_partition.error is not None or (not group.sessions and share_partition.is_idle):
                    del group.partitions[place]
                    share_partition.close(NOT_LEADER)
                else:
                    share_partition.tick(now_ms)
            if not group.sessions and not group.partitions:
                del self.groups[group.group_id]

    def _group(self, group_id: str) -> ActiveGroup:
        return self.groups.get(group_id) or ActiveGroup(group_id, self.config.of_group(self._image, group_id))

    def _remove(self, session: ShareSession) -> None:
        del session.group.sessions[session.member_id]
        self._by_connection[session.connection].remove(session)
        if not self._by_connection[session.connection]:
            del self._by_connection[session.connection]
        self.count -= 1
        session.end_wait()
