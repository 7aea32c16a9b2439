"""Reads the partitions of a Fetch request, and parks a sessionless fetch until there is enough data."""

from __future__ import annotations

import asyncio
import errno
import logging
import struct
from collections.abc import Callable
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, Refusal
from moldau.core.base.pending import Pending
from moldau.core.log.read_committed import collect_aborted_transactions
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.log.segments.damage import Damage, DamageKind
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.protocol.messages.fetch import (
    AbortedTransaction,
    EpochEndOffset,
    FetchableTopicResponse,
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    LeaderIdAndEpoch,
    NodeEndpoint,
    PartitionData,
)
from moldau.core.replication.idle_partitions import IdlePartitions
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica import LocalReplica
from moldau.core.replication.replica_manager import LedPartition
from moldau.core.server.authorization.handler_checks import DENIED, may_read
from moldau.core.server.dispatch.context import RequestContext

logger = logging.getLogger("moldau.server")

RACK_SINCE = 11
TOPIC_IDS_SINCE = 13
LEADER_HINT_SINCE = 16
UNCHECKED = -1  # the leader epoch that a reader sends if it does not know the epoch
READ_COMMITTED = 1

WEIGHT_EACH = 400  # bytes of memory that one partition of a waiting request takes
IDLE_PARTITIONS_MIN = 4  # for a request with fewer partitions, remembering the idle ones costs more than it saves

# A client may produce with acks=1 and fetch at once, before the records are synced and readable. If the fetch's maximum
# wait is below HURRY_MS, it is extended to SYNC_WAIT_MS, so that the fetch returns these records.
HURRY_MS = 100
SYNC_WAIT_MS = 1000

# The minimum interval between re-checks of a fetch with min_bytes > 1.
LOOK_INTERVAL_S = 0.005


def deduplicate_partitions(request: FetchRequest) -> None:
    """Deduplicate partitions: each keeps its first place in the request and its last fetch offset."""
    topics = request.topics
    if len(topics) > 1 and len({(topic.topic, topic.topic_id) for topic in topics}) < len(topics):
        if _are_distinct(topics):
            return
        last = {(topic.topic, topic.topic_id, part.partition): part for topic in topics for part in topic.partitions}
        request.topics = pieces = list[FetchTopic]()
        for (name, topic_id, _), part in last.items():
            if not pieces or (pieces[-1].topic, pieces[-1].topic_id) != (name, topic_id):
                pieces.append(FetchTopic(name, topic_id))
            pieces[-1].partitions.append(part)
        return
    for topic in topics:
        parts = topic.partitions
        if len(parts) > 1 and len({part.partition for part in parts}) < len(parts):
            topic.partitions = list({part.partition: part for part in parts}.values())


def _are_distinct(topics: list[FetchTopic]) -> bool:
    """Return whether no partition occurs twice, and no entry is empty or could be merged with the previous one.

    librdkafka rotates its partitions, so the first topic of its requests is usually also the last.
    """
    indexes: dict[tuple[str, bytes], list[int]] = {}
    previous = None
    for topic in topics:
        key = topic.topic, topic.topic_id
        if key == previous or not topic.partitions:
            return False
        indexes.setdefault(key, []).extend([part.partition for part in topic.partitions])
        previous = key
    return all(len(set(of_topic)) == len(of_topic) for of_topic in indexes.values())


class FetchReader:
    """Reads the partitions of a Fetch request once, and builds the response."""

    __slots__ = (
        "_busy_count",
        "_bytes_max",
        "_idle_count",
        "_max_wait_ms",
        "bytes_min",
        "ctx",
        "enough",
        "follower",
        "idle",
        "offset_unrecorded",
        "partitions",
        "records_follower_offsets",
        "request",
        "response",
        "size",
        "syncing",
        "version",
    )

    def __init__(self, ctx: RequestContext, request: FetchRequest, version: int) -> None:
        self.ctx = ctx
        self.request = request
        self.version = version
        self._bytes_max = min(request.max_bytes, ctx.services.config.fetch_max_bytes)
        self.bytes_min = min(request.min_bytes, self._bytes_max)
        follower = request.replica_id
        self.follower = follower if follower >= 0 else request.replica_state.replica_id  # -1 for a consumer
        # Whether this read records the follower's fetch offsets. Only the first read of a request does.
        self.records_follower_offsets = False
        # Whether the follower's fetch offset must be recorded later. This happens if the local log is not written that
        # far yet.
        self.offset_unrecorded = False
        self.response = FetchResponse()
        # Each partition that may yield records is in one of the next two fields.
        self.partitions: dict[LocalReplica, FetchPartition] = {}
        self.idle: IdlePartitions | None = None
        self._idle_count = 0  # how many results of `idle` this read has used or added
        self._busy_count = 0  # how many partitions have returned records
        self.size = 0
        self.syncing = False  # whether a partition has records that become readable after a sync or a download
        self.enough = False
        self._max_wait_ms = request.max_wait_ms

    def read(self) -> None:
        """Read all requested partitions into `response`, and set `enough` if it can be sent at once."""
        replicas = self.ctx.services.replicas
        authorizer = self.ctx.services.authorizer
        by_id = self.version >= TOPIC_IDS_SINCE
        unknown: list[FetchableTopicResponse] = []
        failed = False
        topics = self.request.topics
        if len(topics) != 1 or len(topics[0].partitions) >= IDLE_PARTITIONS_MIN:
            self.idle = self._idle_partitions()
        allowed: list[FetchTopic] = []
        for topic in topics:
            hosted = replicas.by_id.get(topic.topic_id) if by_id else replicas.by_name.get(topic.topic)
            if authorizer is not None and not self.may_read(topic.topic, topic.topic_id):
                denied = [partition_error(part.partition, DENIED, []) for part in topic.partitions]
                unknown.append(FetchableTopicResponse(topic.topic, topic.topic_id, denied))
            elif hosted is None:
                code = ErrorCode.UNKNOWN_TOPIC_ID if by_id else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                absent = [partition_error(part.partition, code, []) for part in topic.partitions]
                unknown.append(FetchableTopicResponse(topic.topic, topic.topic_id, absent))
            else:
                failed |= self._read_topic(topic, hosted, unknown)
                allowed.append(topic)
        if self.idle is not None:
            self.idle.is_busy = 2 * self._busy_count > len(self.partitions) + self._idle_count
        if self.idle is not None and len(self.idle) > self._idle_count:
            self.idle.keep_only((topic.topic or topic.topic_id, part) for topic in allowed for part in topic.partitions)
        self._add_last(unknown)
        if self.syncing:
            self.wait_for_sync()
        self.enough = failed or self.size >= self.bytes_min

    def _idle_partitions(self) -> IdlePartitions | None:
        """Return the connection's remembered results that are valid for this request, or None if it cannot use any."""
        ctx = self.ctx
        request = self.request
        # Each read of a follower reports its progress, and a negative size limit affects the first partition read.
        if self.follower >= 0 or self._bytes_max < 0:
            return None
        idle = ctx.idle_partitions
        if idle is None:
            if sum(len(topic.partitions) for topic in request.topics) < IDLE_PARTITIONS_MIN:
                return None
            idle = ctx.idle_partitions = IdlePartitions(ctx.services.fetch_sessions.idle_results)
        if idle.on_changed is not None:
            return None
        # Metadata can change a result without a notification, for example by adding replicas.
        metadata_offset = ctx.services.controller.image.offset
        idle.require((self.version, request.isolation_level, bool(request.rack_id), metadata_offset))
        if self._is_in_a_hurry():
            idle.forget_uncommitted()  # reading these partitions sets `syncing`
        return idle

    def _is_idle(self, partition: LocalReplica, part: FetchPartition, answer: PartitionData) -> bool:
        """Return whether a result has no records, and stays the same until the partition notifies its waiters."""
        log = partition.log
        return (
            part.fetch_offset == self.readable(partition) >= log.start_offset
            and not must_respond(answer)
            and log.damage is None
            and (log.end_offset > 0 or not log.config.remote_storage_enable)  # see `_may_be_remote`
            and not (self.request.rack_id and partition.in_sync is not None)  # a nearer replica may catch up
        )

    def _is_in_a_hurry(self) -> bool:
        return self._max_wait_ms < HURRY_MS or self.bytes_min <= 0

    def readable(self, partition: LocalReplica) -> int:
        """Return the offset up to which this client may read."""
        if self.follower >= 0:
            return -1 if self._is_throttled(partition) else partition.log.written_offset
        if self.request.isolation_level == READ_COMMITTED:
            return partition.last_stable_offset
        return partition.high_watermark

    def may_read(self, topic: str, topic_id: bytes) -> bool:
        """Return whether the client may read the topic. Call this only if there is an authorizer."""
        return may_read(self.ctx, topic, topic_id, follower=self.follower >= 0)

    @property
    def wait_ms(self) -> int:
        """The maximum wait, shortened so that the client can re-authenticate in time."""
        authentication = self.ctx.authentication
        asked_ms = self._max_wait_ms
        return asked_ms if authentication is None else authentication.cap_wait_ms(asked_ms)

    def wait_for_sync(self) -> None:
        """Let an empty fetch wait for the records that are being synced to disk.

        This affects only a fetch that would otherwise return almost at once.
        """
        if self._is_in_a_hurry() and not self.size:
            self._max_wait_ms = SYNC_WAIT_MS
            self.bytes_min = 1

    def new_pass(self) -> FetchReader:
        """Read the same request again, and return the new reader."""
        fresh = FetchReader(self.ctx, self.request, self.version)
        fresh.read()
        return fresh

    def measure(self, partition: LocalReplica, part: FetchPartition) -> int:
        """Return how many bytes this partition would return now, or -1 if the fetch must respond at once."""
        if partition.closed:
            return -1
        answer = FetchReader(self.ctx, self.request, self.version).read_partition(partition, part)
        if must_respond(answer):
            return -1
        size = len(answer.records)
        if size:
            answer.records.release()
        return size

    def forget(self) -> None:
        """Drop the response and release its file slices; keep the request."""
        for topic in self.response.responses if self.size else ():
            for part in topic.partitions:
                if part.records:
                    part.records.release()
        self.response = FetchResponse()

    def _add_last(self, unknown: list[FetchableTopicResponse]) -> None:
        """Append unknown partitions after all others, merging adjacent entries of one topic."""
        responses = self.response.responses
        for answers in unknown:
            last = responses[-1] if responses else None
            if last is not None and (last.topic, last.topic_id) == (answers.topic, answers.topic_id):
                last.partitions += answers.partitions
            elif answers.partitions:
                responses.append(answers)

    def _read_topic(self, topic: FetchTopic, hosted: list[LedPartition], unknown: list[FetchableTopicResponse]) -> bool:
        """Read one topic, and return whether any partition's result must be sent at once."""
        answers = FetchableTopicResponse(topic.topic, topic.topic_id)
        absent: list[PartitionData] = []
        failed = False
        idle = self.idle
        key = topic.topic or topic.topic_id
        remembered = None if idle is None else idle.results.get(key)
        idle_count = 0
        for part in topic.partitions:
            if remembered is not None and (result := remembered.get(part)) is not None:
                answers.partitions.append(result)
                idle_count += 1
                continue
            index = part.partition
            if not 0 <= index < len(hosted):
                absent.append(partition_error(index, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, []))
                continue
            partition = hosted[index] or self.follower_replica(topic.topic, topic.topic_id, index)
            if partition is None:
                answer = self.not_leader(topic.topic, topic.topic_id, index)
            else:
                answer = self.read_partition(partition, part)
                if (
                    idle is not None
                    and not idle.is_busy
                    and self._is_idle(partition, part, answer)
                    and (shared := idle.add(key, partition, part, answer)) is not None
                ):
                    answer = shared  # so that later responses reuse this response's encoding
                    idle_count += 1
                else:
                    self.partitions[partition] = part
                if self.follower >= 0 and answer.records:
                    self.record_replicated_bytes(partition, len(answer.records))
            if answer.error_code or answer.diverging_epoch.epoch >= 0 or answer.preferred_read_replica >= 0:
                failed = True
            answers.partitions.append(answer)
        self._idle_count += idle_count
        if answers.partitions:
            self.response.responses.append(answers)
        if absent:
            unknown.append(FetchableTopicResponse(topic.topic, topic.topic_id, absent))
        return failed

    def read_partition(self, partition: LocalReplica, part: FetchPartition) -> PartitionData:
        """Read one partition, within the remaining size limit of the response."""
        early = self._result_without_reading(partition, part)
        if early is not None:
            return early
        log = partition.log
        upto = high_watermark = partition.high_watermark
        stable = partition.last_stable_offset if log.producers.unstable else high_watermark
        isolated = self.request.isolation_level == READ_COMMITTED
        if self.follower >= 0:
            upto = min(part.fetch_offset, log.written_offset) if self._is_throttled(partition) else log.written_offset
        elif isolated:
            upto = stable
        answer = PartitionData(partition.index, 0, high_watermark, stable, log.earliest_offset)  # keywords are slow
        answer.aborted_transactions = [] if isolated else None
        answer.records = b""
        damage = log.damage
        if damage is not None and damage.kind is DamageKind.HEAD and self.follower >= 0:
            # This log has lost its oldest records. Report the start offset from before the loss, or the follower would
            # delete its own copies of them.
            answer.log_start_offset = damage.start
        if part.last_fetched_epoch >= 0 and (diverged := _diverged_result(partition, part, answer)) is not None:
            return diverged
        bytes_max = min(part.partition_max_bytes, self._bytes_max - self.size)
        if bytes_max <= 0:
            if (limited := self._result_at_size_limit(partition, part, answer, upto)) is not None:
                return limited
            bytes_max = 0
        return self._read_records(partition, part, answer, upto, bytes_max)

    def _result_without_reading(self, partition: LocalReplica, part: FetchPartition) -> PartitionData | None:
        """Return an error or a redirection if this replica cannot serve the fetch, and None if it can."""
        epoch = part.current_leader_epoch
        if epoch != partition.leader_epoch and epoch != UNCHECKED:
            return self._wrong_epoch(partition, epoch)
        log = partition.log
        if log.offline:
            return partition_error(partition.index, ErrorCode.KAFKA_STORAGE_ERROR)
        damage = log.damage
        if damage is not None and self._would_spread_damage(partition, damage, part.fetch_offset):
            return partition_error(partition.index, ErrorCode.NOT_LEADER_OR_FOLLOWER)  # every client retries this
        if not log.end_offset and log.remote is not None and self._may_be_remote(partition, part.fetch_offset):
            return partition_error(partition.index, ErrorCode.NOT_LEADER_OR_FOLLOWER)
        # A waiting fetch can find a closed partition here, because fetches are woken before the partition is removed.
        if partition.closed:
            return self.not_leader(partition.topic, partition.topic_id, partition.index)
        if partition.in_sync is not None or self.follower >= 0:
            return self._early_result(partition, part)
        return None

    def _result_at_size_limit(
        self, partition: LocalReplica, part: FetchPartition, answer: PartitionData, upto: int
    ) -> PartitionData | None:
        """Return the result for a partition that has no room in the response, or None if it must still be read."""
        log = partition.log
        offset = part.fetch_offset
        if part.partition_max_bytes < 0 or self._bytes_max < 0:
            self._bytes_max = max(self._bytes_max, 0)
            if log.earliest_offset <= offset < upto:  # a negative size limit fails only if there are records
                return partition_error(partition.index, ErrorCode.UNKNOWN_SERVER_ERROR)
        elif self.size and log.earliest_offset <= offset <= log.end_offset:
            return answer
        return None

    def _read_records(
        self, partition: LocalReplica, part: FetchPartition, answer: PartitionData, upto: int, bytes_max: int
    ) -> PartitionData:
        """Add the records below offset `upto` to `answer` and return it. Return an error result if the read fails."""
        log = partition.log
        isolated = self.request.isolation_level == READ_COMMITTED
        offset = part.fetch_offset
        if log.earliest_offset <= offset < log.start_offset:
            if (remote := self._read_remote(partition, offset, bytes_max, answer)) is not None:
                return remote
            offset = log.start_offset
        try:
            records = log.read(offset, bytes_max, upto=upto, at_least_one=not self.size)
            if isolated and isinstance(records, FileSlice):
                answer.aborted_transactions = [
                    AbortedTransaction(entry.producer_id, entry.first_offset)
                    for entry in collect_aborted_transactions(log, offset, records, upto)
                ]
        except (CorruptData, OSError, struct.error) as error:
            return _read_failure(partition, error)
        if records is None:
            is_uncommitted = answer.high_watermark <= part.fetch_offset < log.written_offset
            if is_uncommitted and not (isolated and log.producers.unstable):
                self.syncing = True
            return answer
        if isinstance(records, Refusal):
            return partition_error(partition.index, records.code)
        answer.records = records
        self.size += records.length
        self._busy_count += 1
        return answer

    def _may_be_remote(self, partition: LocalReplica, offset: int) -> bool:
        """Return whether this empty log may have records in remote storage that have not been discovered yet.

        A normal response would then give the reader a wrong end offset.
        """
        if not isinstance(partition, Partition):
            return self.follower < 0 and offset > 0
        return partition.log.is_searching and (self.follower < 0 or offset > 0)

    def _read_remote(
        self, partition: LocalReplica, offset: int, bytes_max: int, answer: PartitionData
    ) -> PartitionData | None:
        """Read an offset below the local log from remote storage, or wait for its download.

        Return None if the next existing record is in the local log after all.
        """
        if self.follower >= 0:
            return partition_error(partition.index, ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE)
        remote = partition.log.remote
        if remote is None:  # tiered storage has not started for this replica yet
            return answer
        try:
            result = remote.read(offset, bytes_max, at_least_one=not self.size)
        except NotCached:
            remote.wait(partition.notify_fetchers)
            self.syncing = True
            return answer
        except KafkaError as error:
            return partition_error(partition.index, error.code)
        if result is not None and result.piece is not None:
            answer.records = result.piece
            self.size += len(result.piece)
            if answer.aborted_transactions is not None:
                answer.aborted_transactions = [
                    AbortedTransaction(entry.producer_id, entry.first_offset) for entry in result.aborted
                ]
        return None if result is None else answer

    def _would_spread_damage(self, partition: LocalReplica, damage: Damage, offset: int) -> bool:
        """Return whether reading this damaged replica at `offset` would miss records that another replica still has.

        A consumer would skip these records. A follower would skip them too, or delete them from its own log.
        """
        if damage.kind is DamageKind.CORRUPT:
            return False  # the read itself stops at the broken batch
        if damage.kind is DamageKind.TAIL:
            return True
        if self.follower >= 0:
            return offset < damage.end and (damage.kind is DamageKind.HEAD or offset >= damage.start)
        if isinstance(partition, Partition):
            return partition.would_skip_damage(offset)
        return damage.start <= offset < damage.end

    def _early_result(self, partition: LocalReplica, part: FetchPartition) -> PartitionData | None:
        """Record a follower's offset or choose a consumer's replica, before a partition is read.

        Return a result if no records are to be read: an error for the follower, or a preferred read replica.
        """
        if self.follower < 0:
            return self._preferred_read_replica(partition, part) if self.request.rack_id else None
        unknown = self._record_follower_offset(partition, part)
        return None if unknown is None else partition_error(partition.index, unknown)

    def _is_throttled(self, partition: LocalReplica) -> bool:
        """Return whether the replication throttle currently withholds this partition from the follower."""
        peers = self.ctx.services.replicas.peers
        throttle = None if peers is None else peers.throttle_of(partition, self.follower)
        return throttle is not None and throttle.exceeded(self.ctx.services.replicas.now_ms)

    def record_replicated_bytes(self, partition: LocalReplica, size: int) -> None:
        """Count replicated bytes against the replication throttle."""
        peers = self.ctx.services.replicas.peers
        throttle = None if peers is None else peers.throttle_of(partition, self.follower)
        if throttle is not None:
            throttle.record(size, self.ctx.services.replicas.now_ms)

    def _preferred_read_replica(self, partition: LocalReplica, part: FetchPartition) -> PartitionData | None:
        """Try to redirect a consumer to a replica in the same rack (KIP-392).

        The replica must have the fetch offset.
        """
        peers = self.ctx.services.replicas.peers
        assert peers is not None
        replica = peers.preferred_read_replica(partition, self.request.rack_id, part.fetch_offset)
        if replica < 0:
            return None
        return PartitionData(
            partition.index,
            high_watermark=partition.high_watermark,
            last_stable_offset=partition.last_stable_offset,
            log_start_offset=partition.log.earliest_offset,
            preferred_read_replica=replica,
            aborted_transactions=None,
            records=b"",
        )

    def _record_follower_offset(self, partition: LocalReplica, part: FetchPartition) -> ErrorCode | None:
        """Record a follower's fetch offset. Return an error code if the follower may not fetch from here."""
        in_sync = partition.in_sync
        if not isinstance(partition, Partition) or in_sync is None or self.follower not in in_sync.followers:
            # The sender is not a known follower. Return a retriable error, because it may know a newer assignment than
            # this broker does.
            known = part.current_leader_epoch == UNCHECKED
            return ErrorCode.NOT_LEADER_OR_FOLLOWER if known else ErrorCode.UNKNOWN_LEADER_EPOCH
        log = partition.log
        offset = part.fetch_offset
        if in_sync.handing_over:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if offset > log.end_offset and self.ctx.services.replicas.hands_over_to(
            partition, self.follower, self.request.replica_state.replica_epoch, offset, part.last_fetched_epoch
        ):
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if self.records_follower_offsets and log.start_offset <= offset <= log.written_offset:
            epoch = part.last_fetched_epoch
            end_offset = offset
            if epoch >= 0:
                epoch, end_offset = log.end_offset_for(epoch, partition.leader_epoch)
            if epoch == part.last_fetched_epoch and offset <= end_offset:  # otherwise the follower's log has diverged
                broker_epoch = self.request.replica_state.replica_epoch
                partition.fetched_by(self.follower, broker_epoch, offset, part.log_start_offset)
        # The follower has records that this leader has not written to disk yet. That is possible because both brokers
        # received the records from the previous leader.
        elif log.written_offset < offset <= log.end_offset:
            self.offset_unrecorded = True
        return None

    def _wrong_epoch(self, partition: LocalReplica, epoch: int) -> PartitionData:
        """Return the error result for a fetch with a different leader epoch than the partition's."""
        if epoch > partition.leader_epoch:
            return partition_error(partition.index, ErrorCode.UNKNOWN_LEADER_EPOCH)
        answer = partition_error(partition.index, ErrorCode.FENCED_LEADER_EPOCH)
        self._hint(answer, self.ctx.leader_of(partition.topic, partition.topic_id, partition.index))
        return answer

    def follower_replica(self, topic: str, topic_id: bytes, index: int) -> LocalReplica | None:
        """Return the local follower replica if this consumer may fetch from it (KIP-392), and None otherwise."""
        followed = self.ctx.services.replicas.followed
        if not followed or self.follower >= 0 or self.version < RACK_SINCE:
            return None
        if self.version < TOPIC_IDS_SINCE:
            named = self.ctx.services.controller.image.topics_by_name.get(topic)
            topic_id = topic_id if named is None else named.id
        return followed.get((topic_id, index))

    def not_leader(self, topic: str, topic_id: bytes, index: int) -> PartitionData:
        """Return the result for a partition that this broker does not lead."""
        answer = partition_error(index, ErrorCode.NOT_LEADER_OR_FOLLOWER)
        self._hint(answer, self.ctx.leader_of(topic, topic_id, index))
        return answer

    def _hint(self, answer: PartitionData, leader: tuple[int, int]) -> None:
        """Add the current leader and its address to an error result (KIP-951)."""
        if self.version < LEADER_HINT_SINCE:
            return
        answer.current_leader = LeaderIdAndEpoch(*leader)
        if not self.response.node_endpoints:
            self.response.node_endpoints = [NodeEndpoint(*node) for node in self.ctx.nodes(leader[0])]


class DelayedFetch(Pending[FetchResponse]):
    """A sessionless fetch that waits for data. It tracks the bytes available in each partition that changed.

    A request may name 100,000 partitions, so only the changed partitions are checked during the wait. When the wait
    ends, all but the idle partitions are read again for the response.
    """

    __slots__ = ("_finish", "_look", "_loop", "_moved", "_needs_min_bytes", "_reading", "_sizes", "_timer")

    def __init__(
        self, reading: FetchReader, loop: asyncio.AbstractEventLoop, finish: Callable[[FetchReader], None] | None
    ) -> None:
        """Start waiting. `finish` is called with the final reader, just before the response is sent."""
        super().__init__(self._leave)
        self._finish = finish
        self.weight += WEIGHT_EACH * sum(len(topic.partitions) for topic in reading.response.responses)
        self._sizes = {
            partition: size
            for partition, part in reading.partitions.items()
            if reading.size and (size := reading.measure(partition, part)) > 0
        }
        reading.forget()
        self._reading = reading
        self._loop = loop
        self._needs_min_bytes = reading.bytes_min > 1
        self._moved: dict[LocalReplica, None] = {}
        self._look: asyncio.Handle | None = None
        for partition in reading.partitions:
            partition.waiters_of(reading.follower)[self] = None
        if reading.idle is not None:
            reading.idle.on_changed = self._take_over
        self._timer = loop.call_later(reading.wait_ms / 1000, self._answer)

    def _take_over(self, partition: LocalReplica, part: FetchPartition) -> None:
        """Watch a partition that is no longer idle, and react to its change."""
        self._reading.partitions[partition] = part
        partition.fetch_waiters[self] = None
        self.advanced(partition)

    def advanced(self, partition: LocalReplica) -> None:
        """React to a change in a partition's readable range: respond, or schedule a size check."""
        if self.done:
            return
        if not self._needs_min_bytes:
            part = self._reading.partitions[partition]
            if ends_wait(partition, part):
                self._answer()
            elif self._look is None and part.fetch_offset < self._reading.readable(partition):
                # The same write or sync may be about to advance the other partitions.
                if len(self._reading.partitions) > 1 or self._reading.idle:
                    self._look = self._loop.call_soon(self._answer)
                else:
                    self._answer()
            return
        self._moved[partition] = None
        if self._look is None:
            self._look = self._loop.call_later(LOOK_INTERVAL_S, self._recheck)

    def committed(self) -> None:
        """Ignore a new high watermark.

        A fetch without a session reports the high watermark in every response anyway.
        """

    def _recheck(self) -> None:
        """Measure the partitions that changed, and respond if `min_bytes` is reached or a read fails."""
        self._look = None
        reading = self._reading
        sizes = self._sizes
        moved = self._moved
        self._moved = {}
        for partition in moved:
            size = reading.measure(partition, reading.partitions[partition])
            if size < 0:
                self._answer()
                return
            sizes[partition] = size
        if sum(sizes.values()) >= reading.bytes_min:
            self._answer()

    def _answer(self) -> None:
        """Stop waiting, read the request again, and send the response."""
        if not self.done:
            self._leave()
            reading = self._reading.new_pass()
            if self._finish is not None:
                self._finish(reading)
            self.complete(reading.response)

    def _leave(self) -> None:
        """Cancel the timers and stop watching the partitions."""
        self._timer.cancel()
        if self._look is not None:
            self._look.cancel()
        if self._reading.idle is not None:
            self._reading.idle.on_changed = None
        for partition in self._reading.partitions:
            partition.waiters_of(self._reading.follower).pop(self, None)


def _diverged_result(partition: LocalReplica, part: FetchPartition, answer: PartitionData) -> PartitionData | None:
    """Return the result for a fetcher whose log has diverged from this one (KIP-595), or None if the logs match."""
    known, end_offset = partition.log.end_offset_for(part.last_fetched_epoch, partition.leader_epoch)
    if known < 0:
        return partition_error(partition.index, ErrorCode.OFFSET_OUT_OF_RANGE)
    if known < part.last_fetched_epoch or end_offset < part.fetch_offset:
        answer.diverging_epoch = EpochEndOffset(known, end_offset)  # the last offset that both logs share
        answer.aborted_transactions = None
        return answer
    return None


def _read_failure(partition: LocalReplica, error: Exception) -> PartitionData:
    """Log a failed read and return its error result. Mark the log as damaged if its data is the cause."""
    logger.error("%s-%d cannot be read: %s", partition.topic, partition.index, error)
    if isinstance(error, CorruptData):
        partition.log.mark_damaged(str(error))
        return partition_error(partition.index, ErrorCode.CORRUPT_MESSAGE)
    # Running out of file descriptors or memory does not mean that the log is damaged.
    if not isinstance(error, OSError) or error.errno == errno.EIO:
        partition.log.mark_damaged(f"it cannot be read: {error}")
    return partition_error(partition.index, ErrorCode.KAFKA_STORAGE_ERROR)


def ends_wait(partition: LocalReplica, part: FetchPartition) -> bool:
    """Return whether a waiting fetch must end because the partition closed, failed or changed its epoch."""
    epoch = part.current_leader_epoch
    return partition.closed or partition.log.offline or epoch not in (UNCHECKED, partition.leader_epoch)


def must_respond(answer: PartitionData) -> bool:
    """Return whether this result must be sent at once, regardless of max_wait_ms."""
    return bool(answer.error_code or answer.diverging_epoch.epoch >= 0 or answer.preferred_read_replica >= 0)


def partition_error(index: int, code: ErrorCode, aborted: list[Any] | None = None) -> PartitionData:
    return PartitionData(index, code, -1, aborted_transactions=aborted, records=b"")
