"""Replaces a damaged replica with a copy from the leader.

1. The broker assigns the replica to the LOST directory (AssignReplicasToDirs, KIP-858). The controller removes it from
   the ISR and elects another leader. A replica in that directory cannot be elected, and no leader adds it to the ISR.
2. When the metadata shows this, the partition's directory is renamed to `-damaged` and an empty log follows the leader.
3. When the copy reaches the leader's high watermark, the replica is assigned to its real directory again.
4. When it is back in the ISR, the old files are removed.

Each step is derived from the metadata and the disk, so a repair continues after a crash at any point.

A damaged replica that is alone in the ISR keeps leading until another replica is eligible. Most of its records are
readable, and no other replica is known to have all committed records. But a log that lost its newest records must not
lead, because the other replicas would then truncate those records too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.damage import Damage, DamageKind
from moldau.core.metadata.brokers.log_directories import directory_of
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from moldau.core.replication.fetcher.follower import Follower
from moldau.core.replication.isr.isr_state import LOST_DIRECTORY
from moldau.core.replication.partition import Partition
from moldau.core.replication.peer_brokers import PeerBrokers

log = logging.getLogger("moldau.replication")

CHECK_INTERVAL_MS = 250
RETRY_MS = 1000

Key = tuple[bytes, int]  # topic id, partition


class ReplicaRepairs:
    def __init__(
        self,
        node_id: int,
        directories: LogManager,
        leader: Callable[[str, int], Partition | None],
        follower: Callable[[Key], Follower | None],
        replace: Callable[[Key], None],
    ) -> None:
        """Set up repairs. `leader` and `follower` look up local replicas, and `replace` empties a follower's log."""
        self._node_id = node_id
        self._directories = directories
        self._leader = leader
        self._follower = follower
        self._replace = replace
        self._due_ms = 0
        self._send_at_ms = 0
        self._assigning: dict[Key, bytes] = {}  # requested directories that the metadata does not show yet
        self._logged: dict[Key, Damage] = {}
        self.lost: set[Key] = set()  # replicas that the metadata has in the LOST directory
        self.handovers: set[Key] = set()  # leaders that are stepping down for a follower with a longer log

    def problem(self, partition_log: PartitionLog) -> str | None:
        """Return why a replica is not healthy, or None. `cluster health` and `doctor` show the text."""
        key = (partition_log.topic_id, partition_log.partition)
        if partition_log.damage is not None:
            return partition_log.damage.reason
        if any(key in directory.damaged_copies for directory in self._directories.all):
            return "it is being copied from the leader again"
        return None

    def tick(self, image: MetadataImage, peers: PeerBrokers | None, now_ms: int) -> None:
        """Take the next step of every repair."""
        if now_ms < self._due_ms:
            return
        self._due_ms = now_ms + CHECK_INTERVAL_MS
        directories = self._directories
        keys = {(stored.topic_id, stored.partition) for stored in directories.logs() if stored.damage is not None}
        keys.update(self.lost, self._assigning, self._logged, *(home.damaged_copies for home in directories.online))
        for key in sorted(keys | self.handovers):
            self._step(image, key)
        if self._assigning and peers is not None and now_ms >= self._send_at_ms:
            self._send_at_ms = now_ms + RETRY_MS
            peers.assign_directories(self._assigning)

    def _step(self, image: MetadataImage, key: Key) -> None:
        """Take the next step in the repair or leadership handover of one replica, based on the metadata."""
        topic = image.topics_by_id.get(key[0])
        index = key[1]
        if topic is None or index >= len(topic.partitions) or self._node_id not in topic.partitions[index].replicas:
            self._forget(key)
            return
        state = topic.partitions[index]
        home = self._directories.directory_of(topic.name, index)
        if home is None or home.offline:
            return
        damage = self._damage_of(key, home.logs[topic.name, index])
        assigned = directory_of(state, self._node_id)
        if key in self._assigning:
            if (self._assigning[key] == LOST_DIRECTORY) != (assigned == LOST_DIRECTORY):
                return  # wait for the pending assignment, because a late request could undo the next step
            del self._assigning[key]
        if assigned == LOST_DIRECTORY:
            self._step_while_lost(key, state, home, damage)
        elif damage is not None:
            if self._must_step_down(image, state, damage):
                self._assign(key, LOST_DIRECTORY)
        elif key in self.handovers:
            self._step_handover(key, self._leader(topic.name, index), state)
        elif self._node_id in state.isr and self._is_copying(key):
            log.info("%s-%d is repaired and in sync; its damaged files are removed", topic.name, index)
            self._forget(key)

    def _step_handover(self, key: Key, partition: Partition | None, state: PartitionImage) -> None:
        """Give up a partition's leadership once the successor is in the ISR. If the handover has ended, forget it."""
        in_sync = None if partition is None else partition.in_sync
        if in_sync is None or not in_sync.handing_over:
            self.handovers.discard(key)
        elif in_sync.successor in state.isr:
            # Reporting the replica as lost forces an election. The next step assigns it to its real directory again.
            self._assign(key, LOST_DIRECTORY)

    def _step_while_lost(self, key: Key, state: PartitionImage, home: LogDirectory, damage: Damage | None) -> None:
        """Continue repairing a replica that the metadata marks as lost: empty its log, or put it back in service."""
        follower = self._follower(key)
        if damage is None:
            if not self._is_copying(key) or (follower is not None and follower.has_committed):
                self._assign(key, home.id)
        elif state.leader == NO_LEADER:
            # The other in-sync replicas failed before the controller marked this one as lost. There is nobody to copy
            # from, so put the damaged replica back in service if possible.
            if damage.kind is not DamageKind.TAIL and not self._is_copying(key):
                self._assign(key, home.id)
        elif follower is not None and self._node_id not in state.isr:
            self._replace(key)

    def _must_step_down(self, image: MetadataImage, state: PartitionImage, damage: Damage) -> bool:
        """Return whether a damaged replica should leave the ISR now, in order to be copied again."""
        if damage.kind is DamageKind.TAIL and len(state.replicas) > 1:
            return True
        others = (image.brokers.get(id) for id in (*state.isr, *state.eligible) if id != self._node_id)
        return state.leader != NO_LEADER and any(broker is not None and broker.live for broker in others)

    def _damage_of(self, key: Key, partition_log: PartitionLog) -> Damage | None:
        """Return the log's current damage or None, and log each new damage once."""
        partition_log.forget_expired_damage()
        damage = partition_log.damage
        if damage is None:
            self._logged.pop(key, None)
        elif self._logged.get(key) is not damage:
            self._logged[key] = damage
            log.error(
                "%s is damaged: %s. It is copied again as soon as another replica is in sync. Without another "
                "replica, stop the broker and run `moldau log repair` to rebuild indexes and drop damaged records",
                partition_log.directory,
                damage.reason,
            )
        return damage

    def _is_copying(self, key: Key) -> bool:
        """Return whether a damaged replica is being copied again.

        That is the case if its damaged files are set aside.
        """
        return any(key in directory.damaged_copies for directory in self._directories.online)

    def _assign(self, key: Key, directory: bytes) -> None:
        """Queue a request to the controller to assign the replica to `directory`."""
        self._assigning[key] = directory
        self._send_at_ms = 0

    def _forget(self, key: Key) -> None:
        """Stop tracking the repair of a replica, and delete the damaged files that were set aside."""
        self.lost.discard(key)
        self.handovers.discard(key)
        self._assigning.pop(key, None)
        self._logged.pop(key, None)
        for directory in self._directories.online:
            directory.remove_damaged_copy(key)
