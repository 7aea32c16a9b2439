"""Manages this broker's leader and follower replicas according to the committed metadata."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from moldau.core.base.errors import ErrorCode
from moldau.core.base.executors import DoneCallback, Work, do_nothing
from moldau.core.base.options import LONG_MAX
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.config import LogConfig
from moldau.core.log.file_names import METADATA_TOPIC
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.header_check import final_gap
from moldau.core.log.segments.damage import Damage, DamageKind, missing_records
from moldau.core.metadata.brokers.log_directories import directory_of
from moldau.core.metadata.features import REMOTE_STORAGE_VERSION
from moldau.core.metadata.image.metadata_image import (
    NO_LEADER,
    MetadataImage,
    MoveState,
    PartitionImage,
    ResourceType,
    TopicImage,
)
from moldau.core.metadata.mirrors.mirrored_topics import mirror_of
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS
from moldau.core.replication.append.conditional_log import ConditionalLog
from moldau.core.replication.append.rejected_batches import RejectedBatches
from moldau.core.replication.append.standby_versions import StandbyVersions
from moldau.core.replication.append.time_budget import LoopTimeBudget
from moldau.core.replication.append.validation_queue import ValidationQueues
from moldau.core.replication.fetcher.follower import Follower
from moldau.core.replication.first_copies import FirstCopies
from moldau.core.replication.isr.handover import is_successor
from moldau.core.replication.isr.isr_state import LOST_DIRECTORY, IsrState
from moldau.core.replication.isr.log_ends import LogEndReporter
from moldau.core.replication.leader_lease import LeaderLease
from moldau.core.replication.partition import Partition
from moldau.core.replication.peer_brokers import PeerBrokers
from moldau.core.replication.repairs import ReplicaRepairs
from moldau.core.replication.replica import LocalReplica

log = logging.getLogger("moldau.replication")

# How long a log is kept after its replica was reassigned to another broker. The replica may be assigned back at once,
# and the leader may then assume that this broker still has the records.
REMOVED_REPLICA_RETENTION_MS = 10_000

# A damaged follower waits this long before it fetches, because its log is about to be replaced. Otherwise a leader with
# a shorter log could hand its leadership over to the damaged follower.
DAMAGED_FOLLOWER_DELAY_MS = 10_000

# The assumed maximum difference between the clocks of a broker and the controller. With a larger difference, a log may
# be copied again needlessly.
CLOCK_SKEW_MS = 5000

# A partition that this broker leads, or None if this broker is not the leader.
LedPartition = Partition | None


class ReplicaManager:
    """Holds this broker's replicas, and makes them lead or follow as the metadata says.

    Each topic has a list of the partitions that this broker leads, so finding one costs a single dictionary access.
    """

    __slots__ = (
        "_config_of",
        "_first_copies",
        "_image",
        "_laggards_due_ms",
        "_outdated",
        "_removed_replicas",
        "_standbys",
        "_starting",
        "_unassigned",
        "by_id",
        "by_name",
        "directories",
        "failures",
        "followed",
        "incomplete",
        "index_memory",
        "lease",
        "log_ends",
        "node_id",
        "now_ms",
        "on_became_leader",
        "on_directories_assigned",
        "on_log_replaced",
        "on_lost_leadership",
        "peers",
        "refused",
        "repairs",
        "turns",
        "validation_queues",
    )

    def __init__(
        self, node_id: int, directories: LogManager, config_of: Callable[[MetadataImage, str], LogConfig]
    ) -> None:
        self.node_id = node_id
        self.directories = directories
        self._config_of = config_of
        self._laggards_due_ms = 0
        self._removed_replicas: dict[tuple[bytes, int], tuple[str, int]] = {}  # topic name, and when to delete the log
        self._outdated: set[tuple[bytes, int]] = set()  # logs that must be copied again
        self._first_copies = FirstCopies(directories)
        self.incomplete: set[tuple[bytes, int]] = set()  # restored logs that lack records; set before the first image
        self._standbys: dict[tuple[bytes, int], StandbyVersions] = {}  # the stream indexes of followed partitions
        self._starting = True  # no client is served yet
        self.by_name: dict[str, list[LedPartition]] = {}
        self.by_id: dict[bytes, list[LedPartition]] = {}
        self.peers: PeerBrokers | None = None  # set before the first metadata image; None on a single broker
        self.followed: dict[tuple[bytes, int], Follower] = {}  # partitions that others lead, by topic id and index
        self.validation_queues: ValidationQueues | None = (
            None  # optional, set at startup; for topics that validate records
        )
        self.turns: LoopTimeBudget | None = None  # optional, set at startup; limits the loading of stream indexes
        self.lease: LeaderLease | None = None  # optional, set at startup; needed for stream queries
        self.index_memory = IndexMemory()
        self.failures: dict[int, int] = {}  # counts the batches sent to partitions that are not here, by error code
        self.refused = RejectedBatches()
        self.repairs = ReplicaRepairs(node_id, directories, self.get, self.followed.get, self._replace_damaged)
        self.log_ends = LogEndReporter(node_id, directories)
        self._image: MetadataImage | None = None  # None before the first image, and after `close`
        self.now_ms = 0  # the time of the last tick, cached so that requests need not read the clock
        self.on_became_leader: Callable[[Partition], None] | None = None
        self.on_lost_leadership: Callable[[Partition], None] | None = None
        self.on_log_replaced: Callable[[bytes, int], None] = do_nothing  # called by `restart_log`
        # Called with the replicas whose log directory the metadata does not show yet. The dict maps (topic id,
        # partition) to a directory id.
        self.on_directories_assigned: Callable[[dict[tuple[bytes, int], bytes]], None] | None = None
        self._unassigned: dict[tuple[bytes, int], bytes] = {}

    def get(self, topic: str, index: int) -> Partition | None:
        """Return the partition if this broker leads it, or else None."""
        partitions = self.by_name.get(topic)
        if partitions is None or not 0 <= index < len(partitions):
            return None
        return partitions[index]

    def replica(self, topic: str, index: int) -> LocalReplica | None:
        """Return the local replica of a partition, whether leader or follower, or None."""
        partition = self.get(topic, index)
        if partition is not None or not self.followed:
            return partition
        partition_log = self.directories.get(topic, index)
        return None if partition_log is None else self.followed.get((partition_log.topic_id, index))

    def replica_by_name_or_id(self, topic: str | bytes, index: int) -> LocalReplica | None:
        if isinstance(topic, str):
            return self.replica(topic, index)
        partitions = self.by_id.get(topic)
        partition = partitions[index] if partitions is not None and 0 <= index < len(partitions) else None
        return partition or self.followed.get((topic, index))

    def hands_over_to(
        self, partition: Partition, follower: int, broker_epoch: int, offset: int, last_epoch: int
    ) -> bool:
        """Start handing leadership to a follower with a longer log. Return True if its fetch must be rejected."""
        topic = None if self._image is None else self._image.topics_by_id.get(partition.topic_id)
        if topic is None or not is_successor(
            partition, topic.partitions[partition.index], follower, offset, last_epoch
        ):
            return False
        if partition.add_successor(follower, broker_epoch):
            log.warning(
                "%s-%d ends at offset %d here, but at %d on broker %d, so that broker takes over as leader",
                partition.topic,
                partition.index,
                partition.log.end_offset,
                offset,
                follower,
            )
            self.repairs.handovers.add((topic.id, partition.index))
        return True

    def count_failure(self, code: int) -> None:
        """Count a rejected batch. Either the client is not authorized, or this broker does not lead the partition."""
        self.failures[code] = self.failures.get(code, 0) + 1

    def all(self) -> list[Partition]:
        """Return all partitions that this broker leads."""
        return [partition for partitions in self.by_name.values() for partition in partitions if partition is not None]

    def apply(self, image: MetadataImage, before: MetadataImage | None) -> None:
        """Update the replicas to match a newly committed image."""
        if self.peers is not None:
            self.peers.apply_image(image)
            self.index_memory.resize(self.peers.config.append_index_memory_bytes)
        self._starting = before is None
        self._image = image
        old = before.topics_by_id if before is not None else {}
        for topic_id, gone in old.items():
            if topic_id not in image.topics_by_id:
                self._remove(gone)
        for topic_id, topic in image.topics_by_id.items():
            if old.get(topic_id) is not topic:
                self._note_outdated(image, topic, old.get(topic_id))
                self._update(image, topic)
        if before is not None and image.configs is not before.configs:
            self._reconfigure(image, before)
        if self.peers is not None:
            self.peers.flush()
        self.log_ends.apply(image, before)
        if image.topics_by_id:
            for directory in self.directories.all:
                directory.vanished.clear()  # so that a later topic of the same name is not reported as lost
        if self._unassigned:
            placed = self._unassigned
            self._unassigned = {}
            if self.on_directories_assigned is not None:
                self.on_directories_assigned(placed)

    @property
    def waiting(self) -> bool:
        return any(partition.waiting for partition in self.all())

    def set_time(self, now_ms: int) -> None:
        """Update the cached time. Call this before serving requests, so that their deadlines do not count from 0."""
        self.now_ms = now_ms
        self.refused.forget(now_ms)

    def tick(self, now_ms: int) -> None:
        """Expire delayed requests, maintain ISRs, and run the periodic work of followers and repairs."""
        self.set_time(now_ms)
        laggards = self.peers is not None and now_ms >= self._laggards_due_ms
        if laggards and self.peers is not None:
            self._laggards_due_ms = now_ms + self.peers.isr_timeouts.lag_max_ms // 2
        for partitions in self.by_name.values():
            for partition in partitions:
                if partition is not None:
                    partition.expire(now_ms)
                    if partition.in_sync is not None:
                        _maintain_isr(partition, partition.in_sync, laggards=laggards)
        if self._standbys:
            self._read_versions()
        self.index_memory.tick(now_ms)
        if self._removed_replicas:
            self._delete_removed_replicas(now_ms)
        if self._image is not None:
            self.repairs.tick(self._image, self.peers, now_ms)
        if self.peers is not None:
            self.peers.tick(now_ms)

    def _read_versions(self) -> None:
        """Continue indexing the versions of event streams in this broker's followed and mirrored partitions."""
        for key, standby in list(self._standbys.items()):
            replica = self.replica_by_name_or_id(*key)
            if replica is None:
                del self._standbys[key]
            elif replica.log is not standby.log:  # the log was replaced
                self._standbys[key] = standby.for_new_log(replica.log)
            else:
                standby.follow(replica.high_watermark)

    def _delete_removed_replicas(self, now_ms: int) -> None:
        """Delete the logs of removed or outdated replicas whose grace period is over.

        If such a replica is still assigned to this broker, start copying it from the leader again. A log is kept while
        its partition has no leader.
        """
        for key, (name, due_ms) in list(self._removed_replicas.items()):
            if due_ms > now_ms:
                continue
            image = self._image
            topic = None if image is None else image.topics_by_id.get(key[0])
            if topic is not None and topic.partitions[key[1]].leader == NO_LEADER:
                continue  # keep the log while there is no leader, because it may be the last copy
            del self._removed_replicas[key]
            self._outdated.discard(key)
            self._delete_log_of(key, name)
            if image is not None and topic is not None and self.peers is not None:
                self._follow(image, topic, key[1], self.peers)
                self.peers.flush()

    def _note_outdated(self, image: MetadataImage, topic: TopicImage, before: TopicImage | None) -> None:
        """Mark a topic's local logs if they may have missed tombstones. Marked logs are deleted and copied again.

        There are two cases. In the first, the log is left over from an earlier assignment, and the leader may have
        removed tombstones since. In the second, the leader has changed while the replica was first being copied. The
        new leader may have removed the tombstones for values that the replica has already copied.
        """
        earlier = () if before is None else before.partitions
        first_copies = self._first_copies.keys
        if before is None and self.peers is not None and self._config_of(image, topic.name).compacted:
            for index in range(len(topic.partitions)):
                if (stored := self.directories.get(topic.name, index)) is not None and not stored.offline:
                    self._first_copies.load((topic.id, index), stored)
        for index, state in enumerate(topic.partitions):
            is_added = self.node_id in state.adding
            if is_added or (first_copies and (topic.id, index) in first_copies):
                old = earlier[index] if index < len(earlier) else None
                if old is None or old.leader != state.leader or (is_added and not self._is_same_move(old, state)):
                    stored = self.directories.get(topic.name, index)
                    if stored is None or not stored.size:
                        continue
                    if self._config_of(image, topic.name).compacted or (is_added and _predates_move(stored, state)):
                        self._outdated.add((topic.id, index))
                    else:
                        self._first_copies.resumed.add((topic.id, index))

    def _is_same_move(self, old: PartitionImage, state: PartitionImage) -> bool:
        """Return whether both partition states belong to the same reassignment of a replica to this broker.

        A reassignment that was cancelled and started again counts as a different one.
        """
        starts = {move and move.started_ms for move in (old.last_move, state.last_move)}
        return self.node_id in old.adding and len(starts) == 1

    def _delete_log_of(self, key: tuple[bytes, int], name: str) -> None:
        """Delete a partition's log, unless it belongs to a newer topic of the same name."""
        topic_id, index = key
        self._first_copies.forget(key)
        partition_log = self.directories.get(name, index)
        if partition_log is not None and partition_log.topic_id == topic_id:
            self.directories.delete_log(name, index)

    def close(self, code: ErrorCode) -> None:
        """Fail every waiting request with `code`, and stop fetching from leaders."""
        self._image = None
        followers = list(self.followed.values())
        self.followed.clear()
        for follower in followers:
            self._stop_following(follower)
        for partition in self.all():
            partition.close(code)
        self._standbys.clear()
        self.index_memory.close()

    def _reconfigure(self, image: MetadataImage, before: MetadataImage) -> None:
        """Apply changed configs to the open logs."""
        changed = {resource for resource, config in image.configs.items() if before.configs.get(resource) is not config}
        changed |= before.configs.keys() - image.configs.keys()
        everywhere = any(kind == ResourceType.BROKER for kind, _ in changed)
        names = list(self.by_name) if everywhere else [name for kind, name in changed if kind == ResourceType.TOPIC]
        for name in names:
            config = self._config_of(image, name)
            for partition in self.by_name.get(name, ()):
                if partition is not None and partition.log.config is not config:
                    partition.reconfigure(config)
        for follower in self.followed.values():
            if everywhere or (ResourceType.TOPIC, follower.topic) in changed:
                synced_only = follower.synced_only
                follower.reconfigure(self._config_of(image, follower.topic))
                if follower.synced_only != synced_only and follower.leader != NO_LEADER and self.peers is not None:
                    self.peers.unfollow(follower)  # followers with different durability settings use different fetchers
                    self.peers.follow(follower)

    def _update(self, image: MetadataImage, topic: TopicImage) -> None:
        """Lead or follow each partition of a new or changed topic, as the metadata says."""
        hosted = self.by_name.get(topic.name)
        if hosted is None or self.by_id.get(topic.id) is not hosted:
            hosted = []
            self.by_name[topic.name] = hosted
            self.by_id[topic.id] = hosted
        for index, state in enumerate(topic.partitions):
            if index == len(hosted):
                hosted.append(None)
            self._note_state(topic, index, state)
            if state.leader == self.node_id:
                hosted[index] = self._lead(image, topic, index, hosted[index])
            else:
                hosted[index] = self._stop_leading(hosted[index])
                if self.peers is not None:
                    self._follow(image, topic, index, self.peers)

    def _note_state(self, topic: TopicImage, index: int, state: PartitionImage) -> None:
        """Pass a partition's new metadata to the code that handles compaction, repairs and throttling."""
        if self.peers is not None:
            self.peers.move_throttle.note((topic.id, index), state)
        if self.node_id in state.isr:
            self._first_copies.end((topic.id, index), topic.name)
        partition_log = self.directories.get(topic.name, index)
        if partition_log is not None:
            partition_log.replica.set_under_replicated(len(state.isr) < len(state.replicas))
        if LOST_DIRECTORY in state.directories and directory_of(state, self.node_id) == LOST_DIRECTORY:
            self.repairs.lost.add((topic.id, index))
        elif self.repairs.lost:
            self.repairs.lost.discard((topic.id, index))

    def _lead(self, image: MetadataImage, topic: TopicImage, index: int, partition: LedPartition) -> Partition:
        """Become or stay the leader of a partition, apply its new metadata, and return the leader replica."""
        state = topic.partitions[index]
        follower = self.followed.pop((topic.id, index), None)
        if follower is not None:
            self._stop_following(follower)
        self._removed_replicas.pop((topic.id, index), None)
        self._outdated.discard((topic.id, index))
        if partition is not None and partition.closed:
            # The replica's log directory has failed, and an unclean election has made it leader again. Recreate the log
            # in another directory.
            self.directories.delete_log(topic.name, index)
            partition = None
        if partition is not None and partition.log.config.mirror != mirror_of(image, topic.name):
            # Mirroring of the topic has started or ended. Recreate the leader replica, because a mirrored event topic
            # maintains its stream index differently.
            partition = self._stop_leading(partition)
        if partition is None:
            return self._create_leader(image, topic, index)
        if partition.leader_epoch != state.leader_epoch:
            partition.leader_epoch = state.leader_epoch
            partition.log.enter_epoch(state.leader_epoch)
            self._update_replication(partition, state, partition.high_watermark)
            partition.notify_fetchers()
        elif partition.in_sync is not None and len(state.replicas) > 1:
            partition.in_sync.update(state, self.now_ms)
            partition.advance()
        else:
            self._update_replication(partition, state, partition.high_watermark)
        return partition

    def _update_replication(self, partition: Partition, state: PartitionImage, committed: int) -> None:
        """Start or stop tracking a leader's followers, depending on its replica count."""
        peers = self.peers
        if peers is not None and len(state.replicas) > 1:
            end_offset = partition.log.end_offset
            in_sync = IsrState(self.node_id, state, end_offset, peers.now_ms, peers.eligible)
            partition.start_replication(in_sync, peers, committed)
        elif partition.in_sync is not None:
            partition.stop_replication()

    def _stop_leading(self, partition: LedPartition) -> LedPartition:
        """Close a leader replica, and return what should take its place in the list of led partitions.

        That is normally None. If the log is offline, the closed replica itself is returned.
        """
        if partition is None or partition.closed:
            return partition
        if partition.log.offline:
            # Keep the replica listed, so that requests get this error until the log is recreated in another directory.
            partition.close(ErrorCode.KAFKA_STORAGE_ERROR)
            if self.on_lost_leadership is not None:
                self.on_lost_leadership(partition)
            return partition
        if self.on_lost_leadership is not None:
            # Notify first. `close` fails the waiting writes, which would make a coordinator reload its state.
            self.on_lost_leadership(partition)
        partition.close(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        return None

    def _follow(self, image: MetadataImage, topic: TopicImage, index: int, peers: PeerBrokers) -> None:
        """Follow the partition if it is assigned to this broker; otherwise schedule its deletion."""
        state = topic.partitions[index]
        key = (topic.id, index)
        if key in self._outdated and self.node_id in (*state.isr, *state.eligible):
            self._outdated.remove(key)  # keep the log: a replica in the ISR or ELR may be elected
        is_wanted = self.node_id in state.replicas and key not in self._outdated
        follower = self.followed.get(key)
        if follower is not None:
            if is_wanted and follower.leader_epoch == state.leader_epoch:
                peers.note_state(follower)
                if self.node_id not in state.isr:
                    peers.repeat(follower)
                return
            del self.followed[key]
            self._stop_following(follower)
        if not is_wanted:
            if self.directories.get(topic.name, index) is not None:
                self._removed_replicas.setdefault(key, (topic.name, self.now_ms + REMOVED_REPLICA_RETENTION_MS))
            return
        self._removed_replicas.pop(key, None)
        absent = self.directories.get(topic.name, index) is None
        if state.leader == NO_LEADER and absent and self._vanished_from(topic, index, state) is None:
            return  # create no log yet: there is no leader to copy from, and the old log's disk may come back
        partition_log = self._log_of(image, topic, index, state)
        if partition_log.offline:
            return
        if not partition_log.size and self.node_id not in state.isr:
            self._first_copies.begin(key, partition_log)
        follower = self.followed[key] = Follower(
            partition_log,
            state.leader,
            state.leader_epoch,
            internal=topic.name in INTERNAL_TOPICS,
            committed=partition_log.replica.last_watermark,
            renew=self._renew,
        )
        follower.is_resumed = key in self._first_copies.resumed and self.node_id not in state.isr
        if (leader := image.brokers.get(state.leader)) is not None:
            follower.leader_lacks_remote = REMOTE_STORAGE_VERSION not in leader.features
        self._start_standby_index(partition_log, topic)
        self._report_directory(topic, index, state)
        if partition_log.damage is not None and self.node_id not in state.isr:
            follower.retry_at_ms = peers.now_ms + DAMAGED_FOLLOWER_DELAY_MS
        if state.leader != NO_LEADER:
            peers.follow(follower)

    def _start_standby_index(self, partition_log: PartitionLog, topic: TopicImage) -> None:
        """Start indexing the event streams in the log of a follower or of a mirrored partition."""
        key = (topic.id, partition_log.partition)
        if partition_log.config.conditional and key not in self._standbys:
            in_background = partial(self.in_background, topic.name, partition_log.partition)
            self._standbys[key] = StandbyVersions(
                partition_log, len(topic.partitions), in_background, self.index_memory
            )

    def _stop_following(self, follower: Follower) -> None:
        if self.peers is not None:
            self.peers.unfollow(follower)
        follower.close()

    def _renew(self, follower: Follower, offset: int) -> PartitionLog:
        """Replace a follower's log with an empty log that begins at `offset`, and return the new log."""
        fresh = self._replace_log(follower.log, offset)
        fresh.make_file()
        self._first_copies.forget((fresh.topic_id, fresh.partition))
        self._first_copies.begin((fresh.topic_id, fresh.partition), fresh)
        return fresh

    def _replace_log(self, old: PartitionLog, offset: int) -> PartitionLog:
        """Delete a log, and return an empty log that begins at `offset` in the same directory."""
        directories = self.directories
        home = directories.directory_of(old.topic, old.partition)
        directories.delete_log(old.topic, old.partition)
        wanted = bytes(16) if home is None else home.id
        fresh = directories.create_log(old.topic, old.partition, old.topic_id, old.config, wanted)
        fresh.replica.set_under_replicated(old.replica.under_replicated)
        fresh.begin_at(offset)
        return fresh

    def restart_log(self, replica: LocalReplica, offset: int, prepare: Callable[[PartitionLog], None]) -> None:
        """Replace a replica's log with an empty log at `offset`, and call `prepare` on the new log.

        If `prepare` raises, the replica gets an empty log at offset 0 instead.
        """
        image = self._image
        key = (replica.topic_id, replica.index)
        if image is None:
            return
        if isinstance(replica, Partition):
            self.by_id[key[0]][key[1]] = self._stop_leading(replica)
        else:
            self._stop_following(self.followed.pop(key))
        try:
            fresh = self._replace_log(replica.log, offset)
            try:
                prepare(fresh)
            except Exception:
                self._replace_log(fresh, 0)
                raise
            fresh.replica.keep_watermark(offset)
        finally:
            self._update(image, image.topics_by_id[key[0]])
            if self.peers is not None:
                self.peers.flush()
            self.on_log_replaced(*key)

    def _replace_damaged(self, key: tuple[bytes, int]) -> None:
        """Set a follower's files aside, and copy the partition from the beginning."""
        follower = self.followed[key]
        image = self._image
        peers = self.peers
        home = self.directories.directory_of(follower.topic, follower.index)
        if home is None or image is None or peers is None or follower.log.writes.in_flight is not None:
            return  # the log is being written or moved, so the next check tries again
        del self.followed[key]
        self._stop_following(follower)
        try:
            home.keep_damaged_copy(follower.log)
        except OSError as error:
            log.error("%s cannot be set aside, trying again: %s", follower.log.directory, error)
        else:
            log.warning(
                "%s-%d is copied from broker %d again; during the copy, its old files are kept in %s",
                follower.topic,
                follower.index,
                follower.leader,
                home.damaged_copies[key],
            )
            self._delete_log_of(key, follower.topic)
            self.directories.create_log(follower.topic, follower.index, key[0], follower.log.config, home.id)
        self._follow(image, image.topics_by_id[key[0]], follower.index, peers)
        peers.flush()

    def _create_leader(self, image: MetadataImage, topic: TopicImage, index: int) -> Partition:
        """Open a partition's log, and return a new leader replica for it.

        If the topic uses conditional append, the replica also checks the expected versions.
        """
        state = topic.partitions[index]
        partition_log = self._log_of(image, topic, index, state)
        internal = topic.name in INTERNAL_TOPICS
        gates = self.validation_queues
        partition = Partition(partition_log, state.leader_epoch, internal=internal, gates=gates, refused=self.refused)
        self._update_replication(partition, state, partition_log.replica.last_watermark)
        home = self.directories.directory_of(topic.name, index)
        if partition_log.config.mirror:
            self._start_standby_index(partition_log, topic)
        elif partition_log.config.conditional:
            in_background = partial(self.in_background, topic.name, index)
            partition.appends = ConditionalLog(
                partition_log,
                len(topic.partitions),
                in_background,
                at_once=self._starting,
                has_time=self._starting or self.turns is None or self.turns.has_time(),
                standby=self._standbys.pop((topic.id, index), None),
                memory=self.index_memory,
            )
        if home is not None and not home.offline:
            self._report_directory(topic, index, state)
            if self.on_became_leader is not None:
                self.on_became_leader(partition)
        return partition

    def _report_directory(self, topic: TopicImage, index: int, state: PartitionImage) -> None:
        """Queue the replica's log directory for AssignReplicasToDirs, if the metadata names a different directory."""
        home = self.directories.directory_of(topic.name, index)
        # Do not report a replica that the metadata marks as LOST. `ReplicaRepairs` decides when to do that.
        if home is not None and directory_of(state, self.node_id) not in (home.id, LOST_DIRECTORY):
            self._unassigned[topic.id, index] = home.id

    def in_background(self, topic: str, index: int, work: Work, done: DoneCallback) -> None:
        """Run `work` off the loop, in order with the other file operations of the partition's directory."""
        home = self.directories.directory_of(topic, index)
        if home is None or home.offline:
            done(None, FileNotFoundError(f"{topic}-{index}"))
        elif (turns := self.turns) is None:
            home.in_background(work, done)
        else:
            home.in_background(work, lambda result, failure: turns.run(partial(done, result, failure)))

    def _vanished_from(self, topic: TopicImage, index: int, state: PartitionImage) -> LogDirectory | None:
        """Return the assigned log directory if the partition's files were missing from it at startup, or else None."""
        home = self.directories.by_id(directory_of(state, self.node_id))
        return home if home is not None and (topic.name, index) in home.vanished else None

    def _log_of(self, image: MetadataImage, topic: TopicImage, index: int, state: PartitionImage) -> PartitionLog:
        """Open the partition's log, and mark it as damaged if records were found to be missing at startup.

        If records are missing at the end of the log and no other replica exists, they cannot be restored. In that case,
        log an error instead of marking the log.
        """
        partition_log = self._open_log(image, topic, index, state)
        partition_log.replica.set_under_replicated(len(state.isr) < len(state.replicas))
        config = partition_log.config
        damage = partition_log.damage
        if damage and config.mirror and config.compacted and damage == final_gap(damage.start, damage.end):
            partition_log.clear_damage()  # the gap comes from the mirror's source, so all replicas have it
        home = self._vanished_from(topic, index, state)
        if home is not None:
            end_offset = home.vanished.pop((topic.name, index))
            if not partition_log.end_offset:
                partition_log.mark_missing(missing_records(DamageKind.TAIL, 0, end_offset))
        if (topic.id, index) in self.incomplete:
            self.incomplete.remove((topic.id, index))
            reason = "it was being reassigned when its backup was taken"
            partition_log.mark_missing(Damage(DamageKind.TAIL, partition_log.end_offset, LONG_MAX, reason))
        partition_log.resolve_gaps(compacted=partition_log.config.compacted)
        epoch, begun = (partition_log.leader_epochs.entries or [(-1, 0)])[-1]
        if epoch > state.leader_epoch and begun < partition_log.replica.recovered_end and len(state.replicas) > 1:
            reason = f"the batch at offset {begun} has the leader epoch {epoch}, which has not begun"
            partition_log.mark_missing(Damage(DamageKind.TAIL, begun, partition_log.end_offset, reason))
        damage = partition_log.damage
        if damage is not None and damage.kind is DamageKind.TAIL and len(state.replicas) == 1:
            # No other replica has the lost records, and new records are about to reuse their offsets.
            log.error("%s: %s, and there is no other replica", partition_log.directory, damage.reason)
            partition_log.clear_damage()
        return partition_log

    def _open_log(self, image: MetadataImage, topic: TopicImage, index: int, state: PartitionImage) -> PartitionLog:
        """Return the partition's log, creating it if needed. A conflicting log of a deleted topic is removed first."""
        config = self._config_of(image, topic.name)
        directories = self.directories
        assigned = directory_of(state, self.node_id)
        existing = directories.get(topic.name, index)
        if existing is not None and existing.topic_id not in (topic.id, bytes(16)):
            log.warning("%s-%d on the disk belongs to an older topic of that name: deleting it", topic.name, index)
            directories.delete_log(topic.name, index)
            existing = None
        if existing is None:
            for directory in directories.all:
                if (other := directory.case_conflict(topic.name, index)) and other not in image.topics_by_name:
                    log.warning("%s-%d on the disk belongs to a deleted topic: deleting it", other, index)
                    directories.delete_log(other, index)
            size = state.last_move.size if state.last_move is not None and self.node_id in state.adding else None
            return directories.create_log(topic.name, index, topic.id, config, assigned, size)
        existing.topic_id = topic.id  # a crash may have lost the file with the topic id
        existing.reconfigure(config)
        return existing

    def is_assigned_here(self, image: MetadataImage, partition_log: PartitionLog) -> bool:
        """Return whether a log on the disk belongs to a partition that this manager is responsible for.

        That includes a replica that was reassigned to another broker, because this manager deletes its log.
        """
        if partition_log.topic == METADATA_TOPIC:
            return True
        id = partition_log.topic_id
        # A crash may have lost the file with the topic id.
        topic = image.topics_by_id.get(id) if any(id) else image.topics_by_name.get(partition_log.topic)
        if topic is None or topic.name != partition_log.topic or partition_log.partition >= len(topic.partitions):
            return False
        return any(id) or self.node_id in topic.partitions[partition_log.partition].replicas

    def _remove(self, topic: TopicImage) -> None:
        """Close all local replicas of a deleted topic, and delete their logs."""
        for index in range(len(topic.partitions)):
            if self.peers is not None:
                self.peers.move_throttle.note((topic.id, index), None)
            self._first_copies.forget((topic.id, index))
            self._outdated.discard((topic.id, index))
            if self._removed_replicas.pop((topic.id, index), None) is not None:
                self._delete_log_of((topic.id, index), topic.name)
            follower = self.followed.pop((topic.id, index), None)
            if follower is not None:
                self._stop_following(follower)
                self.directories.delete_log(topic.name, index)
        hosted = self.by_id.pop(topic.id, [])
        if self.by_name.get(topic.name) is hosted:
            del self.by_name[topic.name]
        for partition in hosted:
            if partition is None:
                continue
            led = not partition.closed
            partition.close(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
            if led and self.on_lost_leadership is not None:
                self.on_lost_leadership(partition)
            self.directories.delete_log(topic.name, partition.index)
            partition.log.listen(None)  # break the reference cycle, to spare the garbage collector


def _predates_move(stored: PartitionLog, state: PartitionImage) -> bool:
    """Return whether a log was last written more than CLOCK_SKEW_MS before the running reassignment began.

    Such a log may have missed tombstones, because its topic could have been compacted in the meantime.
    """
    if state.last_move is None or state.last_move.state is not MoveState.RUNNING:
        return False
    newest = next(segment for segment in reversed(stored.segments) if segment.size)
    try:
        return stored.files.modified_ms(newest.path()) < state.last_move.started_ms - CLOCK_SKEW_MS
    except OSError:
        return True


def _maintain_isr(partition: Partition, in_sync: IsrState, *, laggards: bool) -> None:
    """Run a leader's periodic ISR checks. Lagging followers are removed only if `laggards` is set."""
    if len(in_sync.isr) < len(in_sync.replicas):
        # A caught-up follower may become eligible for the ISR without sending a new fetch offset, so check
        # periodically.
        partition.maybe_expand_isr()
        if partition.high_watermark < partition.end_offset:
            # A follower outside the ISR can hold back the high watermark until it is fenced or stops fetching. No
            # request signals these events, so recompute periodically.
            partition.advance()
    partition.maybe_remove_silent()
    if laggards:
        partition.maybe_shrink_isr()
