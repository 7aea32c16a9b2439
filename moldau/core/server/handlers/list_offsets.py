"""ListOffsets v1-11: finds a partition's offset for a timestamp.

Negative timestamps request special offsets. `SINCE` lists the API version that each of them needs. LATEST is the high
watermark, or the last stable offset for read_committed. A partition that is requested twice gets a single error.

Deviations: some lookups wait until the current log end offset is committed, so that an acks=1 producer finds its own
record. The lookups that wait are LATEST, MAX_TIMESTAMP, and a search by time that matches no committed record. On a
replicated partition they wait at most half a second, and then return what is committed.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError
from moldau.core.base.executors import do_nothing
from moldau.core.base.pending import Pending
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from moldau.core.replication.delayed_operations import DelayedResponse
from moldau.core.replication.partition import Partition
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

log = logging.getLogger("moldau.server")

LATEST = -1
EARLIEST = -2
MAX_TIMESTAMP = -3
EARLIEST_LOCAL = -4
LATEST_TIERED = -5
EARLIEST_PENDING_UPLOAD = -6

# The first API version that supports each special timestamp.
SINCE = {LATEST: 1, EARLIEST: 1, MAX_TIMESTAMP: 7, EARLIEST_LOCAL: 8, LATEST_TIERED: 9, EARLIEST_PENDING_UPLOAD: 11}

UNCHECKED = -1  # the leader epoch that a client sends if it does not know the epoch
READ_COMMITTED = 1
ISOLATION_LEVELS = (0, READ_COMMITTED)
DEFAULT_WAIT_MS = 30_000
WEIGHT_EACH = 400  # bytes of memory for one partition of a request and its part of the response
EPOCHS_SINCE = 4
TIMEOUT_SINCE = 10
NOT_AVAILABLE_SINCE = 5  # the first version with the error OFFSET_NOT_AVAILABLE
REPLICAS_WAIT_MS = 500
SEARCH_WAIT_MS = 2000


class DelayedListOffsets(DelayedResponse):
    """A ListOffsets response that waits for the partitions' log end offsets to be committed."""

    __slots__ = ("asked_ms", "not_available")

    def __init__(self, response: ListOffsetsResponse, now_ms: int, wait_ms: int, version: int) -> None:
        """Create a ListOffsets response that waits up to `wait_ms` for the end offsets to be committed."""
        super().__init__(response, now_ms + wait_ms)
        self.asked_ms = now_ms
        known = version >= NOT_AVAILABLE_SINCE
        self.not_available = ErrorCode.OFFSET_NOT_AVAILABLE if known else ErrorCode.LEADER_NOT_AVAILABLE

    def wait(self, partition: Partition, answer: ListOffsetsPartitionResponse, fill_in: Callable[[], object]) -> None:
        """Call `fill_in` once everything that `partition` holds now is committed."""
        self.remaining += 1
        who = self if partition.in_sync is None else ReplicationWait(self, partition)
        partition.wait_committed(partition.log.end_offset, who, (answer, fill_in))

    def settled(self, part: Any, code: ErrorCode) -> None:
        """Finish the wait for one partition. `part` is its response entry, paired with a function that fills it in."""
        answer, fill_in = part
        if code:
            answer.error_code = code
        else:
            fill_in()
        self.remaining -= 1
        if self.remaining == 0:
            self.complete(self.response)


class ReplicationWait:
    """Waits for a replicated partition's records to be committed, for at most `REPLICAS_WAIT_MS`."""

    __slots__ = ("_partition", "_pending", "deadline_ms")

    def __init__(self, pending: DelayedListOffsets, partition: Partition) -> None:
        self._pending = pending
        self._partition = partition
        self.deadline_ms = min(pending.deadline_ms, pending.asked_ms + REPLICAS_WAIT_MS)

    def settled(self, part: Any, code: ErrorCode) -> None:
        """End the wait. After a timeout, respond with the committed offsets.

        A new leader that is still learning the high watermark from its followers responds with an error instead.
        """
        partition = self._partition
        if code is ErrorCode.REQUEST_TIMED_OUT and partition.in_sync is not None:
            # A new leader may not know the high watermark yet; it learns it once enough replicas are in sync.
            learns = partition.high_watermark < partition.in_sync.epoch_start and not partition.under_min_isr
            code = self._pending.not_available if learns else ErrorCode.NONE
        self._pending.settled(part, code)


@handles(ListOffsetsRequest)
def list_offsets(
    ctx: RequestContext, request: ListOffsetsRequest, version: int
) -> ListOffsetsResponse | Pending[ListOffsetsResponse]:
    """Look up the requested offset of each partition, and respond once all lookups have finished."""
    response = ListOffsetsResponse()
    wait_ms = request.timeout_ms if version >= TIMEOUT_SINCE and request.timeout_ms > 0 else DEFAULT_WAIT_MS
    pending = DelayedListOffsets(response, ctx.replicas.now_ms, wait_ms, version)
    pending.remaining = 1
    pending.weight += WEIGHT_EACH * sum(len(topic.partitions) for topic in request.topics)
    asking = ListOffsetsQuery(ctx, version, pending, request.isolation_level, request.replica_id)
    answers: dict[str, dict[int, ListOffsetsPartitionResponse]] = {}
    asked = Counter((topic.name, part.partition_index) for topic in request.topics for part in topic.partitions)
    for topic in request.topics:
        parts = answers.setdefault(topic.name, {})
        for part in topic.partitions:
            index = part.partition_index
            answer = parts[index] = ListOffsetsPartitionResponse(index)
            if asked[topic.name, index] > 1:
                answer.error_code = ErrorCode.INVALID_REQUEST
            else:
                asking.answer(topic.name, part, answer)
    response.topics = [ListOffsetsTopicResponse(name, list(parts.values())) for name, parts in answers.items() if parts]
    pending.remaining -= 1
    return pending if pending.remaining else response


class ListOffsetsQuery(NamedTuple):
    """Looks up the offsets for one ListOffsets request, partition by partition."""

    ctx: RequestContext
    version: int
    pending: DelayedListOffsets
    isolation_level: int
    replica_id: int

    def _is_follower(self, partition: Partition) -> bool:
        return partition.in_sync is not None and self.replica_id in partition.in_sync.followers

    def answer(self, topic: str, part: ListOffsetsPartition, answer: ListOffsetsPartitionResponse) -> None:
        """Look up one partition's offset and fill in `answer`, either now or after a wait."""
        timestamp = part.timestamp
        partition = self.ctx.replicas.get(topic, part.partition_index)
        if timestamp < 0 and self.version < SINCE.get(timestamp, 1 << 15):
            answer.error_code = ErrorCode.UNSUPPORTED_VERSION
        elif partition is None:
            answer.error_code = self.ctx.not_leader_error(topic, part.partition_index)
        elif part.current_leader_epoch not in (UNCHECKED, partition.leader_epoch):
            newer = part.current_leader_epoch > partition.leader_epoch
            answer.error_code = ErrorCode.UNKNOWN_LEADER_EPOCH if newer else ErrorCode.FENCED_LEADER_EPOCH
        elif self.isolation_level not in ISOLATION_LEVELS:
            answer.error_code = ErrorCode.UNKNOWN_SERVER_ERROR
        elif partition.log.offline:
            answer.error_code = ErrorCode.KAFKA_STORAGE_ERROR
        elif partition.log.is_searching:
            self.pending.remaining += 1
            self._answer_after_search(topic, part, answer)
        elif timestamp == LATEST and self._is_follower(partition):
            answer.offset = partition.log.written_offset  # a follower may fetch up to this offset
            answer.leader_epoch = _epoch(partition.leader_epoch, self.version)
        elif timestamp == LATEST:
            epoch = _epoch(partition.leader_epoch, self.version)
            self.pending.wait(partition, answer, partial(self._fill_in_latest, partition, epoch, answer))
        elif timestamp in (EARLIEST, EARLIEST_LOCAL):
            offset = partition.log.earliest_offset if timestamp == EARLIEST else partition.log.start_offset
            self._fill_in(partition, offset, answer)
        elif timestamp in (LATEST_TIERED, EARLIEST_PENDING_UPLOAD):
            self._fill_in_uploaded(partition, timestamp, answer)
        elif partition.log.earliest_offset < partition.log.start_offset:
            self.pending.remaining += 1
            self._search_remote(partition, timestamp, answer)
        else:
            self._search_local(partition, timestamp, answer)

    def _answer_after_search(
        self, topic: str, part: ListOffsetsPartition, answer: ListOffsetsPartitionResponse
    ) -> None:
        """Wait for the leader's search of remote storage to end, and then look up the offset again.

        A leader with an empty local log searches there for the partition's records. The wait is short, because the
        object store may be down.
        """
        partition = self.ctx.replicas.get(topic, part.partition_index)
        pending = self.pending
        remote = None if partition is None else partition.log.remote
        if remote is None or not remote.is_searching:
            pending.settled((answer, partial(self.answer, topic, part, answer)), ErrorCode.NONE)
        elif self.ctx.replicas.now_ms < min(pending.deadline_ms, pending.asked_ms + SEARCH_WAIT_MS):
            remote.wait(partial(self._answer_after_search, topic, part, answer))
        else:
            pending.settled((answer, do_nothing), pending.not_available)

    def _fill_in(self, partition: Partition, offset: int, answer: ListOffsetsPartitionResponse) -> None:
        """Put `offset` and its leader epoch into `answer`. At the end of the log, use the current epoch."""
        partition_log = partition.log
        is_end = offset == partition_log.end_offset
        epoch = partition.leader_epoch if is_end else partition_log.leader_epochs.epoch_at(offset)
        answer.offset, answer.leader_epoch = offset, _epoch(epoch, self.version)

    def _fill_in_uploaded(self, partition: Partition, timestamp: int, answer: ListOffsetsPartitionResponse) -> None:
        """Set the result to the last uploaded offset, or to the first offset that awaits upload."""
        remote = partition.log.remote
        earliest = partition.log.earliest_offset
        if remote is None:
            return
        end = max(remote.uploaded_offset, partition.log.start_offset)
        if timestamp == EARLIEST_PENDING_UPLOAD and remote.manifest is not None:
            self._fill_in(partition, end, answer)
        elif timestamp == LATEST_TIERED and end > earliest:
            self._fill_in(partition, end - 1, answer)

    def _search_local(self, partition: Partition, timestamp: int, answer: ListOffsetsPartitionResponse) -> None:
        """Search the local log by timestamp, and wait for uncommitted records if they could match."""
        search = partial(_search, partition, (timestamp, self.version, self.isolation_level), answer)
        all_committed = partition.high_watermark >= partition.log.end_offset
        # A search by timestamp can run now, because a committed match is final. A search for the maximum timestamp must
        # wait, because an uncommitted record may have that timestamp.
        is_answered = search() if all_committed or timestamp != MAX_TIMESTAMP else False
        if not is_answered and not all_committed:
            self.pending.wait(partition, answer, search)

    def _search_remote(self, partition: Partition, timestamp: int, answer: ListOffsetsPartitionResponse) -> None:
        """Search remote storage by timestamp, and then the local log. Retry when a needed download arrives."""
        remote = partition.log.remote
        code = ErrorCode.NONE
        try:
            if remote is None or partition.closed:
                raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)
            wanted = remote.max_timestamp() if timestamp == MAX_TIMESTAMP else timestamp
            local_max = max(segment.max_timestamp for segment in partition.log.segments)
            is_local = timestamp == MAX_TIMESTAMP and (wanted < local_max or wanted < 0)
            match = None if is_local else remote.offset_for_timestamp(wanted, is_maximum=timestamp == MAX_TIMESTAMP)
            if match is None:
                self._search_local(partition, timestamp, answer)
            else:
                answer.offset = match.offset
                answer.timestamp = match.timestamp
                answer.leader_epoch = _epoch(match.leader_epoch, self.version)
        except NotCached:
            if remote is not None and self.ctx.replicas.now_ms < self.pending.deadline_ms and not self.pending.done:
                remote.wait(partial(self._search_remote, partition, timestamp, answer))
                return
            code = ErrorCode.REQUEST_TIMED_OUT
        except KafkaError as error:
            code = error.code
        self.pending.settled((answer, do_nothing), code)

    def _fill_in_latest(self, partition: Partition, epoch: int, answer: ListOffsetsPartitionResponse) -> None:
        answer.leader_epoch = epoch
        committed = self.isolation_level == READ_COMMITTED
        answer.offset = partition.last_stable_offset if committed else partition.high_watermark


def _epoch(epoch: int, version: int) -> int:
    """Return the leader epoch for the response. Return -1 before v4, because older versions lack the field."""
    return epoch if version >= EPOCHS_SINCE else -1


def _search(partition: Partition, asked: tuple[int, int, int], answer: ListOffsetsPartitionResponse) -> bool:
    """Search a log by timestamp, and return whether `answer` was filled in with a match or an error.

    Without a match, `answer` keeps the offset -1 and has no error.
    """
    timestamp, version, isolation_level = asked
    upto = partition.last_stable_offset if isolation_level == READ_COMMITTED else partition.high_watermark
    try:
        if timestamp == MAX_TIMESTAMP:
            match = partition.log.max_timestamp(upto)
        else:
            match = partition.log.offset_for_timestamp(timestamp, upto)
    except (OSError, CorruptData) as error:
        log.error("%s-%d cannot be searched by time: %s", partition.topic, partition.index, error)
        answer.error_code = ErrorCode.KAFKA_STORAGE_ERROR
        return True
    if match is None:
        return False
    answer.offset, answer.timestamp, epoch = match
    answer.leader_epoch = _epoch(epoch, version)
    return True
