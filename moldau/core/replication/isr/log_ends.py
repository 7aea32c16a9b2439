"""Reports the log ends of this broker's leaderless partitions, so that the controller can compare replicas.

After a crash, a replica is *unconfirmed*: recovery may have truncated records that the replica had acknowledged. It is
confirmed again when its partition has a leader and the replica is in the ISR. A clean restart in between does not
confirm it.
"""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.segments.damage import DamageKind
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage, TopicImage
from moldau.core.protocol.messages.broker_heartbeat import UNUSABLE_LOG, EpochStart, ReplicaLogEnd

# How many of the latest leader epochs a report lists. A few are enough, because recovery itself detects any loss below
# the last checkpoint.
REPORTED_EPOCHS = 8

Key = tuple[bytes, int]  # topic id, partition


class LogEndReporter:
    """Tracks which local replicas have no leader, and which may have lost records in a crash (unconfirmed)."""

    def __init__(self, node_id: int, directories: LogManager) -> None:
        self._node_id = node_id
        self._directories = directories
        self._leaderless: dict[Key, tuple[str, int]] = {}  # the topic's name, and the leader epoch
        self._unconfirmed: set[Key] = set()
        self._started = False
        self.on_leaderless: Callable[[], None] | None = None  # called when a partition has just lost its leader

    def apply(self, image: MetadataImage, before: MetadataImage | None) -> None:
        """Use newly committed metadata to update which replicas lack a leader or may have lost records."""
        known = {} if before is None else before.topics_by_id
        after_crash = not self._started and any(directory.unconfirmed for directory in self._directories.online)
        self._started = True
        news = False
        for topic_id, topic in known.items():
            if topic_id not in image.topics_by_id:
                for index in range(len(topic.partitions)):
                    self._forget((topic_id, index))
        for topic_id, topic in image.topics_by_id.items():
            if known.get(topic_id) is not topic:
                for index, state in enumerate(topic.partitions):
                    news |= self._note(topic, index, state, after_crash=after_crash)
        for directory in self._directories.online:
            directory.unconfirmed = bool(self._unconfirmed)
        if news and self.on_leaderless is not None:
            self.on_leaderless()

    def report(self) -> list[ReplicaLogEnd]:
        """Return the log ends of the local replicas whose partitions have other replicas but no leader."""
        return [self._end_of(key, name, leader_epoch) for key, (name, leader_epoch) in self._leaderless.items()]

    def _note(self, topic: TopicImage, index: int, state: PartitionImage, *, after_crash: bool) -> bool:
        """Update the state of one partition, and return whether it has just lost its leader."""
        key = (topic.id, index)
        if len(state.replicas) == 1 or self._node_id not in state.replicas:
            self._forget(key)
            return False
        if after_crash:
            self._unconfirmed.add(key)
        if state.leader != NO_LEADER:
            self._leaderless.pop(key, None)
            if self._node_id in state.isr:
                self._unconfirmed.discard(key)
            return False
        reported = self._leaderless.get(key)
        self._leaderless[key] = (topic.name, state.leader_epoch)
        return reported != self._leaderless[key]

    def _forget(self, key: Key) -> None:
        self._leaderless.pop(key, None)
        self._unconfirmed.discard(key)

    def _end_of(self, key: Key, name: str, leader_epoch: int) -> ReplicaLogEnd:
        """Build one replica's report to the controller: its end offset, latest epochs and any damage."""
        end = ReplicaLogEnd(*key, leader_epoch, confirmed=key not in self._unconfirmed)
        partition_log = self._directories.get(name, key[1])
        if partition_log is None:
            return end  # report an empty log: it was never written, or its directory is gone
        damage = partition_log.damage
        if partition_log.offline or (damage is not None and damage.kind is DamageKind.TAIL):
            end.end_offset = UNUSABLE_LOG
        else:
            end.end_offset = partition_log.end_offset
            end.damaged = damage is not None
            end.epochs = [EpochStart(*entry) for entry in partition_log.leader_epochs.entries[-REPORTED_EPOCHS:]]
        return end
