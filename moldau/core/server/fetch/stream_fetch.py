"""Serves a Fetch with `stream_queries`, which reads individual event streams from one partition.

This extension for conditional topics does not exist in Apache Kafka. A read-only mirror ignores the queries.

All queries of a request are looked up together, in the whole log including uncommitted records. The response then waits
until the high watermark has passed the records found. As a result, the response has every acknowledged record, even
while a new leader's high watermark lags. It never has a record that could still be lost.

If an open transaction has written to a stream, and `max_wait_ms` is above 0, the request waits for the transaction and
repeats all lookups.

If the wait times out, only the affected queries get an error. Once the request reaches its size limits, the remaining
queries get no result.

On a tiered topic, a query stops at the first batch that is neither local nor downloaded. A query that is left without
any batch gets OFFSET_MOVED_TO_TIERED_STORAGE or the download's error. Such a query does not delay the others. A request
waits only for the download of its very first batch.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections.abc import Callable, Sequence
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, Refusal
from moldau.core.base.options import KIB
from moldau.core.base.pending import Pending
from moldau.core.log.conditional_append.stream_location import StreamLocation, StreamLookup, VersionRange
from moldau.core.log.log_reader import LogReader
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.log.remote.remote_log import ChunkKey
from moldau.core.log.segments.damage import DamageKind
from moldau.core.protocol.messages.fetch import (
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
    StreamQueryData,
    StreamResult,
)
from moldau.core.replication.append.conditional_log import COLD, ConditionalLog
from moldau.core.replication.fetch_sessions import FINAL_EPOCH, NO_SESSION
from moldau.core.replication.partition import Partition
from moldau.core.server.authorization.handler_checks import DENIED, may_read
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.fetch.fetch_reader import TOPIC_IDS_SINCE, UNCHECKED, partition_error
from moldau.core.server.fetch.stream_batches import BatchRead, WouldBlock

logger = logging.getLogger("moldau.server")

COMMIT_WAIT_MS = 100  # the minimum wait for a sync and replication, even if max_wait_ms is 0
BATCHES_ON_LOOP_MAX = 64
WEIGHT_EACH = 400  # bytes of memory for a query, or for the location of a batch
# A request that has to wait reserves the memory for its response. Such a response is therefore limited to this small
# size.
BYTES_AFTER_WAIT = 32 * KIB


def fetch_streams(ctx: RequestContext, request: FetchRequest, version: int) -> FetchResponse | Pending[FetchResponse]:
    """Serve a Fetch that reads individual event streams from one partition."""
    if not _is_valid(request):
        return FetchResponse(error_code=ErrorCode.INVALID_REQUEST)
    partition = _led_partition(ctx, request, version)
    if isinstance(partition, ErrorCode):
        return _response(request, partition_error(request.topics[0].partitions[0].partition, partition))
    if partition.log.config.mirror:
        # The stream index of a mirrored partition lags behind its log, so answer no query. A response without results
        # makes the client build its own index.
        response = _response(request, partition_error(partition.log.partition, ErrorCode.NONE))
        return FetchResponse(responses=response.responses)
    fetch = StreamFetch(ctx, request, partition)
    fetch.start()
    return fetch if fetch.value is None else fetch.value


def _is_valid(request: FetchRequest) -> bool:
    """Return whether a stream fetch is from a consumer, has one partition, no session and valid queries."""
    return (
        len(request.topics) == 1
        and len(request.topics[0].partitions) == 1
        and (request.session_id, request.session_epoch) == (NO_SESSION, FINAL_EPOCH)
        and request.replica_id < 0
        and request.replica_state.replica_id < 0
        and all(query.after >= 0 and query.limit >= 0 for query in request.stream_queries or ())
    )


def _led_partition(ctx: RequestContext, request: FetchRequest, version: int) -> Partition | ErrorCode:
    """Return the requested partition if the client may read it and this broker is certainly still its leader.

    Otherwise return an error code.
    """
    (topic,) = request.topics
    replicas = ctx.services.replicas
    if ctx.services.authorizer is not None and not may_read(ctx, topic.topic, topic.topic_id):
        return DENIED
    by_id = version >= TOPIC_IDS_SINCE
    hosted = replicas.by_id.get(topic.topic_id) if by_id else replicas.by_name.get(topic.topic)
    if hosted is None:
        return ErrorCode.UNKNOWN_TOPIC_ID if by_id else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    index = topic.partitions[0].partition
    if not 0 <= index < len(hosted):
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    partition = hosted[index]
    lease = replicas.lease
    if partition and (lease is None or lease.covers(partition, ctx.services.fetch_sessions, ctx.clock.monotonic_ms())):
        return partition
    return ErrorCode.NOT_LEADER_OR_FOLLOWER


def _response(request: FetchRequest, data: PartitionData, results: list[StreamResult] | None = None) -> FetchResponse:
    (topic,) = request.topics
    responses = [FetchableTopicResponse(topic.topic, topic.topic_id, [data])]
    return FetchResponse(responses=responses, stream_results=results or [])


class StreamFetch(Pending[FetchResponse]):
    """One fetch of event streams: locates their batches, waits until they are committed, and reads them."""

    __slots__ = (
        "_bytes_max",
        "_ctx",
        "_end_offset",
        "_held",
        "_locations",
        "_may_await_download",
        "_needed",
        "_partition",
        "_request",
        "_start_offset",
        "_timer",
    )

    def __init__(self, ctx: RequestContext, request: FetchRequest, partition: Partition) -> None:
        """Prepare a Fetch request that reads individual event streams from one partition."""
        super().__init__(self._stop_waiting)
        self._ctx = ctx
        self._request = request
        self._partition = partition
        config = ctx.services.config
        asked = request.topics[0].partitions[0]
        limits = request.max_bytes, asked.partition_max_bytes, config.fetch_max_bytes, config.stream_fetch_max_bytes
        self._bytes_max = max(0, min(limits))
        self._timer: asyncio.TimerHandle | None = None
        self._locations: list[StreamLocation] = []
        self._start_offset = self._end_offset = 0  # the log's range at the time of the lookup
        self._held: bytes | None = None  # the stream whose open transaction this fetch is waiting for
        self._needed = 0  # the high watermark that this fetch is waiting for
        self._may_await_download = request.max_wait_ms > 0

    def start(self) -> None:
        """Start the fetch. If it has to wait, record in `weight` how much memory it will need."""
        is_located = self._begin(may_block=False)
        if not self.done:
            queries = self._request.stream_queries or ()
            batches = sum(len(location.ranges) for location in self._locations)
            # The number of batches is not known yet. Assume the maximum, because `weight` cannot be changed later.
            if not is_located:
                batches = min(sum(query.limit for query in queries), self._ctx.services.config.stream_fetch_max_records)
            names = sum(len(query.key) + len(query.id) for query in queries)
            self.weight += self._bytes_max + names + WEIGHT_EACH * (len(queries) + batches)

    def _begin(self, *, may_block: bool = True) -> bool:
        """Locate the streams, then read them or start waiting. Return whether they were located.

        False means either that the request has ended, or that the index must first be loaded from disk. In the second
        case, this method is called again afterwards.
        """
        if self.done or self._fail_if_unusable() or not self._look_up(may_block=may_block):
            return False
        if self._is_ready():
            self._read()
        else:
            self._bytes_max = min(self._bytes_max, BYTES_AFTER_WAIT)
            self._wait()
        return True

    # -- looking up

    def _fail_if_unusable(self) -> bool:
        """Fail the request if the partition can no longer serve it. Return whether the request has ended."""
        partition = self._partition
        epoch = self._request.topics[0].partitions[0].current_leader_epoch
        damage = partition.log.damage
        if partition.closed:
            self._fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        elif epoch not in (UNCHECKED, partition.leader_epoch):
            newer = epoch > partition.leader_epoch
            self._fail(ErrorCode.UNKNOWN_LEADER_EPOCH if newer else ErrorCode.FENCED_LEADER_EPOCH)
        elif partition.log.offline:
            self._fail(ErrorCode.KAFKA_STORAGE_ERROR)
        elif damage is not None and _others_have_more(partition, damage.kind):
            self._fail(ErrorCode.NOT_LEADER_OR_FOLLOWER)
        return self.done

    def _locate(self, query: StreamQueryData, limit: int, *, may_block: bool = True) -> StreamLocation | None:
        """Look up one query in the stream index. Return None if the request failed or waits for the disk."""
        appends = self._partition.appends
        if not isinstance(appends, ConditionalLog):
            self._fail(ErrorCode.INVALID_REQUEST)
            return None
        upto = None if query.upto < 0 else query.upto
        location = appends.locate(
            query.key,
            after=query.after,
            upto=upto,
            limit=limit,
            backwards=query.backwards,
            id=query.id,
            may_block=may_block,
        )
        if location is COLD:
            services = self._ctx.services
            lookups = map(_lookup_of, self._request.stream_queries or ())
            appends.prefetch_streams(
                services.cold_reads, lookups, services.config.stream_fetch_max_records, self._begin
            )
            return None
        if isinstance(location, Refusal):
            self._fail(location.code)
            return None
        return location

    def _look_up(self, *, may_block: bool = True) -> bool:
        """Look up all queries, and record what the response must wait for.

        Return False if the request has failed, or if the index must first be loaded from disk.
        """
        log = self._partition.log
        left = self._ctx.services.config.stream_fetch_max_records
        self._locations = []
        self._held = None
        self._needed = 0
        self._start_offset = log.earliest_offset
        self._end_offset = log.end_offset
        for query in self._request.stream_queries or ():
            limit = min(query.limit, left)
            location = self._locate(query, limit, may_block=may_block)
            if location is None:
                return False
            self._locations.append(location)
            if not location.held:
                self._needed = max(self._needed, location.last_offset + 1)
            elif self._request.max_wait_ms > 0:
                self._held = query.key
            left -= location.cost(limit)
            if left <= 0:
                break
        return True

    # -- waiting

    def _is_ready(self) -> bool:
        """Return whether the located records are committed and no open transaction is awaited."""
        return self._held is None and self._needed <= self._partition.high_watermark

    def _wait(self) -> None:
        """Start the timeout, and ask the partition to notify this fetch of changes."""
        wait_ms = max(self._request.max_wait_ms, COMMIT_WAIT_MS)
        authentication = self._ctx.authentication
        if authentication is not None:
            wait_ms = authentication.cap_wait_ms(wait_ms)
        self._timer = self._ctx.services.loop.call_later(wait_ms / 1000, self._expire)
        self._partition.fetch_waiters[self] = None

    def advanced(self, _partition: Any) -> None:
        """React to a change of the partition's high watermark or state, and respond if possible."""
        if self._timer is not None and self._is_current() and self._is_ready():
            self._read()

    def committed(self) -> None:
        """Do nothing: this notification concerns only the fetches of followers."""

    def _awaits_download(self) -> bool:
        """Wait for the first batch if it must be downloaded, and return whether the request now waits.

        Later batches are not awaited, because together they could exceed the whole download cache.
        """
        partition = self._partition
        remote = self._partition.log.remote
        first = next((location.ranges for location in self._locations if location.ranges), ())
        if remote is None or not first or not self._may_await_download:
            return False
        if self._readers_of(first[:1], set()) is not ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE:
            return False
        if self._timer is None:
            self._wait()
        remote.wait(partition.notify_fetchers)
        return True

    def _expire(self) -> None:
        """End the wait and respond with what is available."""
        self._may_await_download = False
        if self._is_current():
            self._read()

    def _is_current(self) -> bool:
        """Repeat the lookup if its result is out of date. Return False if the request has failed."""
        if self._fail_if_unusable():
            return False
        log = self._partition.log
        # The located offsets are stale if the log has shrunk: after a failed write, other records reuse those offsets.
        if log.end_offset < self._end_offset or log.earliest_offset != self._start_offset:
            return self._look_up()
        if self._held is None:
            return True
        location = self._locate(StreamQueryData(self._held), 0)
        return location is not None and (location.held or self._look_up())

    def _stop_waiting(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._partition.fetch_waiters.pop(self, None)

    # -- responding

    def _readers_of(self, ranges: Sequence[VersionRange], used: set[ChunkKey]) -> list[LogReader] | ErrorCode:
        """Return a reader for each batch: the local log or a downloaded chunk. Stop at the first unavailable batch.

        Return an error code if even the first batch is unavailable.
        """
        log = self._partition.log
        if min(ranges[0].offset, ranges[-1].offset) >= log.start_offset:
            return [log] * len(ranges)
        if log.remote is None:  # tiered storage has not started for this replica yet
            return ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE
        try:
            return log.remote.readers_of([batch.offset for batch in ranges], used)
        except NotCached:
            return ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE
        except KafkaError as error:
            return error.code

    def _read(self) -> None:
        """Read the located batches and respond. Large or uncached reads run in a worker thread."""
        if self._awaits_download():
            return
        self._stop_waiting()
        log = self._partition.log
        high_watermark = self._partition.high_watermark
        results = [_result(location, high_watermark) for location in self._locations]
        data = PartitionData(
            self._partition.index,
            high_watermark=min(high_watermark, self._end_offset),
            log_start_offset=self._start_offset,
            records=b"",
        )
        used: set[ChunkKey] = set()
        offsets, firsts = self._batches_to_read(results, used)
        if not offsets:
            self.complete(_response(self._request, data, results))
            return
        try:
            read = BatchRead(offsets, self._bytes_max)
        except OSError as error:
            self._fail_reading(error, is_local=not used)
            return
        if log.remote is not None:
            log.remote.release(used)  # the chunks may now be evicted, because the read holds their files open

        def finish(_result: None, error: BaseException | None) -> None:
            read.release()
            # Check again, because a broker that lost the leadership may have truncated the records that were read.
            if self.done or self._fail_if_unusable():
                return
            if error is not None:
                self._fail_reading(error, is_local=offsets[read.done][0] is log)
                return
            data.records = memoryview(read.records())  # callers need `release`, which a memoryview has
            answered = next((number for number, first in firsts if first >= read.done), len(results))
            self.complete(_response(self._request, data, results[:answered]))

        self._run(read, len(offsets), finish)

    def _batches_to_read(
        self, results: list[StreamResult], used: set[ChunkKey]
    ) -> tuple[list[tuple[LogReader, int]], list[tuple[int, int]]]:
        """Return the reader and offset of each available batch, and where each query's batches start in that list.

        The second list has (query index, start) for each query with batches. If a query's first batch is unavailable,
        its entry in `results` is replaced by the error. Downloaded chunks that are needed are added to `used`.
        """
        offsets: list[tuple[LogReader, int]] = []
        firsts: list[tuple[int, int]] = []
        for number, location in enumerate(self._locations):
            if location.ranges and not results[number].error_code:
                readers = self._readers_of(location.ranges, used)
                if isinstance(readers, ErrorCode):
                    results[number] = StreamResult(readers)
                else:
                    firsts.append((number, len(offsets)))
                    offsets += zip(readers, [batch.offset for batch in location.ranges], strict=False)
        return offsets, firsts

    def _run(self, read: BatchRead, count: int, finish: Callable[[None, BaseException | None], None]) -> None:
        """Read `count` batches and call `finish`. A few cached batches are read on the loop, others in a thread."""
        if count <= BATCHES_ON_LOOP_MAX:
            try:
                read.run(may_block=False)
            except WouldBlock:
                pass
            except (CorruptData, OSError) as error:
                finish(None, error)
                return
            else:
                finish(None, None)
                return
        self._ctx.services.cold_reads.submit(lambda: read.run(may_block=True), finish)

    def _fail_reading(self, error: BaseException, *, is_local: bool) -> None:
        """Fail the request after a read error, and mark the log as damaged if its data is bad.

        `is_local` means that the error came from the log's own file instead of a downloaded chunk.
        """
        partition = self._partition
        corrupt = isinstance(error, CorruptData)
        logger.error("%s-%d cannot be read: %s", partition.topic, partition.index, error)
        # Running out of file descriptors or memory does not mean that the log is damaged.
        is_lost = isinstance(error, OSError) and error.errno == errno.EIO
        if is_local and (corrupt or is_lost):
            partition.log.mark_damaged(str(error))
        self._fail(ErrorCode.CORRUPT_MESSAGE if corrupt else ErrorCode.KAFKA_STORAGE_ERROR)

    def _fail(self, code: ErrorCode) -> None:
        self._stop_waiting()
        self.complete(_response(self._request, partition_error(self._partition.index, code)))


def _lookup_of(query: StreamQueryData) -> StreamLookup:
    upto = None if query.upto < 0 else query.upto
    return StreamLookup(query.key, query.after, upto, query.limit, query.backwards, query.id)


def _others_have_more(partition: Partition, damage: DamageKind) -> bool:
    """Return whether another replica has records that this damaged log lacks.

    A stream that is read from this log could then be missing events.
    """
    in_sync = partition.in_sync
    if damage is DamageKind.CORRUPT:
        return False  # the read itself stops at the broken batch
    return damage is DamageKind.TAIL or (in_sync is not None and len(in_sync.isr) > 1)


def _result(location: StreamLocation, high_watermark: int) -> StreamResult:
    """Return a query's result, which is an error while the stream has uncommitted records."""
    if location.held:
        return StreamResult(ErrorCode.CONCURRENT_TRANSACTIONS)
    if location.last_offset >= high_watermark:
        return StreamResult(ErrorCode.OFFSET_NOT_AVAILABLE)
    return StreamResult(0, location.version, *(location.found or ()))
