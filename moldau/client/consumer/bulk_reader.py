"""Bulk reading: fetches whole record batches of many partitions with our own codec.

It is meant for readers that process millions of records, or that convert them to columns. It does not join groups or
commit offsets; confluent-kafka does that. While the caller processes a response, the next request to each leader is
already in flight.
"""

from __future__ import annotations

import logging
import math
import sys
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from selectors import EVENT_READ, DefaultSelector
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.consumer.read_committed import committed_batches
from moldau.client.errors import (
    DAMAGED_RECORDS,
    STORAGE_UNAVAILABLE,
    ReadStalled,
    Unreachable,
    raise_for_error,
    read_failure,
)
from moldau.client.model import EARLIEST, LATEST, Address, PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.client_protocol import PendingResponse
from moldau.client.net.leader_cache import LeaderCache, PartitionLeader
from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, MoldauError
from moldau.core.base.options import INT_MAX
from moldau.core.protocol.batch import Record, RecordBatch, read_batches
from moldau.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from moldau.core.protocol.mirrors import HISTORY_GAP

logger = logging.getLogger("moldau.client")

_RETRY_S = 0.1
# A broker may wait for remote storage for this fraction of the client's timeout. Its error response then arrives before
# the client gives up.
_SEARCH_SHARE = 0.9
_REMOTE_HINT = "remote storage may be slow or unavailable"
_TRANSACTION_OPEN = "a transaction is open; if it stays open, see `moldau txn list --hanging`"

# These errors mean that the leader has changed or is not ready. The reader refreshes its metadata and retries.
LEADER_CHANGED = frozenset(
    {
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.FENCED_LEADER_EPOCH,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.REPLICA_NOT_AVAILABLE,
        ErrorCode.KAFKA_STORAGE_ERROR,
        ErrorCode.OFFSET_NOT_AVAILABLE,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.INCONSISTENT_TOPIC_ID,
    }
)
_SEARCH_FAILED = (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.KAFKA_STORAGE_ERROR)


class OffsetOutOfRange(KafkaError):
    """The offset is not in the log: retention deleted it, or the log was truncated."""

    def __init__(self, key: PartitionKey, offset: int) -> None:
        super().__init__(ErrorCode.OFFSET_OUT_OF_RANGE, f"{key[0]}-{key[1]} has no offset {offset}")
        self.key = key
        self.offset = offset


class FetchedPartition(NamedTuple):
    """One partition's data from one Fetch response."""

    topic: str
    partition: int
    position: int  # the requested offset; the first batch may begin before it
    next_position: int
    batches: list[RecordBatch]  # data batches only, with verified checksums
    end: int  # the last stable offset with read_committed, or else the high watermark
    all_batches: Sequence[RecordBatch] = ()  # including markers and aborted batches
    # The first offset that compaction may have removed. It is set only if the reader's `finds_gaps` option is on.
    first_gap: int | None = None

    def records(self) -> Iterator[Record]:
        """Yield the records from `position` on. Raise CorruptData if a batch is damaged."""
        for batch in self.batches:
            for record in batch.records():
                if record.offset >= self.position:
                    yield record


class _InFlightFetch(NamedTuple):
    link: BrokerConnection
    awaited: PendingResponse
    positions: dict[PartitionKey, int]
    names: dict[bytes, str]
    sent_ms: int


class BulkReader:
    """Reads partitions from given offsets. Not thread-safe. Use as a context manager.

    While a broker is down or waits for remote storage, `problem` says why nothing arrives. The reader resumes by
    itself. An empty result does not mean that a partition has no more records. Use `drained` and `positions` to see how
    far each partition was read.
    """

    def __init__(
        self,
        connection: Connection,
        *,
        read_committed: bool = True,
        max_bytes: int = 16 << 20,
        partition_max_bytes: int = 4 << 20,
        min_bytes: int = 1,
        max_wait_ms: int = 500,
    ) -> None:
        self._leaders = LeaderCache(connection)
        self._timeout_s = connection.timeout_s
        self._isolation = int(read_committed)
        self._max_bytes = max_bytes
        self._partition_max_bytes = partition_max_bytes
        self._min_bytes = min_bytes
        self._max_wait_ms = max_wait_ms
        self._positions: dict[PartitionKey, int] = {}
        self._ends: dict[PartitionKey, int] = {}  # the end offsets in the latest responses
        # Tracks the partitions that make no progress. Each entry has the offset at which reading is stuck, and the time
        # at which to warn.
        self._stalls: dict[PartitionKey, tuple[int, float]] = {}
        self._topic_ids: dict[str, bytes] = {}
        self._in_flight: dict[Address, _InFlightFetch] = {}
        self._stale = True  # the leaders must be refreshed
        self._retry_at = 0.0
        self._failure: MoldauError | None = None  # an error to raise after the received data has been returned
        self.finds_gaps = False
        # Stop prefetching at these offsets. An unneeded fetch would stay in flight, and prevent the reuse of its
        # connection.
        self.prefetch_ends: Mapping[PartitionKey, int] = {}
        self.limits: Mapping[PartitionKey, int] = {}  # read these partitions only up to these earlier end offsets
        # If true, `read` raises KafkaError after a topic was restored from a backup, or after a mirrored topic was made
        # writable (promoted).
        self.stops_at_new_history = False
        self._epochs: dict[PartitionKey, int] = {}  # the leader epoch of each partition's first fetch
        self.problem = ""
        # Counts lost connections and lost leaders. After such a loss, the broker's log may no longer match the records
        # that were already read.
        self.interruptions = 0
        # Tells callers when each partition was known to be fully read. The value is the send time of the latest fetch.
        # A partition has an entry only if that fetch found no records at the high watermark.
        self.empty_at_ms: dict[PartitionKey, int] = {}
        # Holds each partition's latest high watermark within its limit, with the send time of the fetch that got it.
        self.timed_ends: dict[PartitionKey, tuple[int, int]] = {}

    def __enter__(self) -> BulkReader:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._in_flight.clear()
        self._leaders.close()

    @property
    def positions(self) -> Mapping[PartitionKey, int]:
        """The next offset of each assigned partition."""
        return self._positions

    @property
    def stall(self) -> str:
        """A message about a partition whose next record is overdue, or an empty string if there is none."""
        late = [
            key
            for key, (at, due_s) in list(self._stalls.items())
            if due_s == math.inf and self._positions.get(key) == at
        ]
        return f"{late[0][0]}-{late[0][1]}: its leader has not sent the next record; {_REMOTE_HINT}" if late else ""

    def seek(self, positions: Mapping[PartitionKey, int]) -> None:
        """Add partitions, or move to other offsets."""
        self._stale = self._stale or any(self._leaders.of(key) is None for key in positions)
        self._positions.update(positions)
        self.prefetch_ends = {}
        for key in positions:
            self._ends.pop(key, None)
            self.empty_at_ms.pop(key, None)

    def forget(self, keys: Iterable[PartitionKey]) -> None:
        """Stop reading these partitions."""
        for key in list(keys):
            self._positions.pop(key, None)
            self._stalls.pop(key, None)
            self._ends.pop(key, None)
            self.empty_at_ms.pop(key, None)

    def forget_finished(self, ends: Mapping[PartitionKey, int]) -> bool:
        """Stop reading the partitions that have reached `ends`, and return whether any partitions are left."""
        self.prefetch_ends = ends
        self.forget([key for key, position in self._positions.items() if position >= ends[key]])
        return bool(self._positions)

    def drained(self) -> set[PartitionKey]:
        """Return the partitions that were read to the end, according to their last responses."""
        return {key for key, end in self._ends.items() if self._positions[key] >= end} | self.at_limit()

    def has_caught_up(self, key: PartitionKey, since_ms: int) -> bool:
        """Return whether a partition was read up to a high watermark that was requested at or after `since_ms`."""
        high_watermark, sent_ms = self.timed_ends.get(key, (0, -1))
        return sent_ms >= since_ms and self._positions.get(key, -1) >= high_watermark

    def at_limit(self) -> set[PartitionKey]:
        """Return the partitions that were read up to their `limits` and have later records. Fetches omit them."""
        return {key for key, at in self.limits.items() if self._ends.get(key, 0) > at and self._positions[key] >= at}

    def partitions(self, topic: str) -> int:
        """Refresh the metadata and return a topic's partition count.

        Raise Unreachable, LoginFailed or KafkaError on failure.
        """
        self._leaders.refresh({topic, *(name for name, _ in self._positions)})
        return self._leaders.partitions[topic]

    def existing(self, keys: Collection[PartitionKey]) -> list[PartitionKey]:
        """Refresh the metadata and return the partitions that exist. Raise KafkaError if a whole topic is missing."""
        self._leaders.refresh({topic for topic, _ in [*keys, *self._positions]})
        return [key for key in keys if key[1] < self._leaders.partitions[key[0]]]

    def leader_epochs(self, topic: str) -> set[int]:
        """Refresh the metadata and return the leader epochs of a topic's partitions."""
        self.partitions(topic)
        return {leader.epoch for leader in self._leaders.all(topic)}

    def topic_id(self, topic: str) -> bytes:
        """Return the id of a topic that `offsets` or `read` has used. A recreated topic has a new id."""
        return next((leader.topic_id for leader in self._leaders.all(topic)), bytes(16))

    def offsets(
        self, keys: Iterable[PartitionKey], timestamp: int, *, with_open: bool = False, refresh: bool = True
    ) -> dict[PartitionKey, int]:
        """Return each partition's first offset at or after `timestamp` (ms, EARLIEST or LATEST), or -1.

        With read_committed, LATEST gives the last stable offset. With `with_open`, it gives the high watermark instead,
        which `read` reaches only after the open transactions have ended. If `refresh` is False, the cached leaders are
        used if all are known. Raise Unreachable or KafkaError if a lookup fails.
        """
        wanted = dict.fromkeys(keys)
        if refresh or any(self._leaders.of(key) is None for key in wanted):
            self._leaders.refresh({topic for topic, _ in [*wanted, *self._positions]})
        asked: dict[Address, dict[str, list[ListOffsetsPartition]]] = {}
        for topic, partition in wanted:
            leader = self._leaders.of((topic, partition))
            if leader is None:
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{topic}-{partition} has no leader")
            part = ListOffsetsPartition(partition, leader.epoch, timestamp)
            asked.setdefault(leader.address, {}).setdefault(topic, []).append(part)
        offsets: dict[PartitionKey, int] = {}
        for address, topics in asked.items():
            if self._in_flight.pop(address, None) or refresh:
                self._leaders.drop(address)  # reconnect, because a fetch may be pending on this connection
            isolation = 0 if with_open else self._isolation
            request = ListOffsetsRequest(
                -1, isolation, [ListOffsetsTopic(name, parts) for name, parts in topics.items()]
            )
            if timestamp >= 0:
                request.timeout_ms = int(min(_SEARCH_SHARE * self._timeout_s * 1000, INT_MAX))
            for response in self._leaders.link(address).ask(request, ListOffsetsResponse).topics:
                for result in response.partitions:
                    name = f"{response.name}-{result.partition_index}"
                    if timestamp >= 0 and result.error_code in _SEARCH_FAILED:
                        code = ErrorCode(result.error_code)
                        raise KafkaError(code, f"{name} cannot be searched by time ({code.name}): {_REMOTE_HINT}")
                    raise_for_error(result.error_code, read_failure(result.error_code), resource=name)
                    offsets[response.name, result.partition_index] = result.offset
        return offsets

    def epoch_ends(self, epochs: Mapping[PartitionKey, int]) -> dict[PartitionKey, tuple[int, int]]:
        """Look up where the given leader epochs end, and return (epoch, end offset) for each partition.

        The returned epoch is the partition's highest epoch that does not exceed the requested epoch.

        Call this directly after `offsets` for the same partitions, which finds their leaders. The result is (-1, -1)
        for an epoch that is newer than the leader's. Raise Unreachable or KafkaError if a lookup fails.
        """
        ends = {}
        for (topic, partition), epoch in epochs.items():
            leader = self._leaders.of((topic, partition))
            assert leader is not None
            asked = OffsetForLeaderTopic(topic, [OffsetForLeaderPartition(partition, leader.epoch, epoch)])
            request = OffsetForLeaderEpochRequest(replica_id=-1, topics=[asked])
            response = self._leaders.link(leader.address).ask(request, OffsetForLeaderEpochResponse)
            (result,) = response.topics[0].partitions
            raise_for_error(result.error_code, resource=f"{topic}-{partition}")
            ends[topic, partition] = result.leader_epoch, result.end_offset
        return ends

    def read(self, timeout_s: float) -> list[FetchedPartition]:
        """Wait up to `timeout_s` for data, and return what has arrived.

        Errors that a retry cannot fix are raised: OffsetOutOfRange, CorruptData, LoginFailed, and KafkaError for a
        deleted or recreated topic or for missing authorization.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            if self._failure is not None:
                failure, self._failure = self._failure, None
                raise failure
            parts = []
            try:
                self._send({})
                parts = self._receive(max(0.0, deadline - time.monotonic()))
                if parts:
                    self.problem = ""
                    self._send(self.prefetch_ends)  # the next responses arrive while the caller works
            except Unreachable as error:
                self.problem = str(error)
                self._retry_later()
            if parts or time.monotonic() >= deadline:
                return parts  # Return the data even if the send failed, because the positions are already past it.

    def whole_topic(self, topic: str, timeout_s: float, *, with_open: bool = False) -> Iterator[tuple[int, Record]]:
        """Yield (partition, record) from the start of a topic to its current end.

        The reader must have no other partitions. `with_open` also waits for the transactions that are open now. Raise
        ReadStalled after `timeout_s`.
        """
        for part in self.whole_topic_parts(topic, timeout_s, with_open=with_open):
            for record in part.records():
                yield part.partition, record

    def whole_topic_parts(self, topic: str, timeout_s: float, *, with_open: bool = False) -> Iterator[FetchedPartition]:
        """Read a topic as `whole_topic` does, but yield the fetched batches instead of single records."""
        partitions = [(topic, number) for number in range(self.partitions(topic))]
        ends = self.offsets(partitions, LATEST, with_open=with_open)
        self.seek(self.offsets(partitions, EARLIEST))
        deadline = time.monotonic() + timeout_s
        while self.forget_finished(ends):
            if time.monotonic() > deadline:
                guess = _TRANSACTION_OPEN if with_open else "its leader is slow"
                raise ReadStalled(f"{topic} cannot be read to its end: {self.problem or guess}")
            yield from self.read(1.0)

    def _retry_later(self) -> None:
        """Mark the known partition leaders as stale, and schedule another attempt to fetch."""
        self._stale = True
        self.interruptions += 1
        self._retry_at = time.monotonic() + _RETRY_S

    def _send(self, ends: Mapping[PartitionKey, int]) -> None:
        """Send a Fetch request to each leader that has none in flight. Omit partitions that have reached `ends`."""
        if not self._positions or time.monotonic() < self._retry_at:
            return
        if self._stale:
            self._refresh_leaders()
        wanted: dict[Address, list[tuple[PartitionKey, PartitionLeader]]] = {}
        finished = self.at_limit()
        for key in (key for key in self._positions if key not in finished):
            leader = self._leaders.of(key)
            if leader is None:
                self._retry_later()
            elif self.stops_at_new_history and leader.epoch >= self._epochs.setdefault(key, leader.epoch) + HISTORY_GAP:
                raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH, f"topic {key[0]} was restored or promoted")
            elif leader.address not in self._in_flight and self._positions[key] < ends.get(key, math.inf):
                wanted.setdefault(leader.address, []).append((key, leader))
        for address, partitions in wanted.items():
            link = self._leaders.link(address)
            try:
                awaited = link.send(self._request(partitions))
            except Unreachable:
                self._leaders.drop(address)
                raise
            positions = {key: self._positions[key] for key, _ in partitions}
            names = {leader.topic_id: topic for (topic, _), leader in partitions}
            self._in_flight[address] = _InFlightFetch(link, awaited, positions, names, time.time_ns() // 1_000_000)

    def _refresh_leaders(self) -> None:
        """Reload the leaders of the assigned partitions. Raise KafkaError if a topic was recreated."""
        topics = {topic for topic, _ in self._positions}
        self._leaders.refresh(topics)
        for key in self._positions:
            leader = self._leaders.of(key)
            if leader is not None and self._topic_ids.setdefault(key[0], leader.topic_id) != leader.topic_id:
                # Reading cannot continue, because the same offsets now refer to different records.
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, f"topic {key[0]} was deleted and recreated")
        self._stale = False

    def _request(self, partitions: list[tuple[PartitionKey, PartitionLeader]]) -> FetchRequest:
        topics: dict[str, FetchTopic] = {}
        for (topic, partition), leader in partitions:
            asked = topics.setdefault(topic, FetchTopic(topic, leader.topic_id, []))
            position = self._positions[topic, partition]
            asked.partitions.append(
                FetchPartition(partition, leader.epoch, position, partition_max_bytes=self._partition_max_bytes)
            )
        return FetchRequest(
            max_wait_ms=self._max_wait_ms,
            min_bytes=self._min_bytes,
            max_bytes=self._max_bytes,
            isolation_level=self._isolation,
            topics=list(topics.values()),
        )

    def _receive(self, timeout_s: float) -> list[FetchedPartition]:
        """Wait for a Fetch response, and return the data of all responses that have arrived."""
        if not self._in_flight:
            time.sleep(min(timeout_s, _RETRY_S))
            return []
        links = {flight.link: address for address, flight in self._in_flight.items()}
        ready = [link for link in links if link.has_buffered_data()] or _readable(links, timeout_s)
        parts: list[FetchedPartition] = []
        for link in ready:
            flight = self._in_flight.pop(links[link])
            try:
                response = link.receive(flight.awaited, FetchResponse)
            except Unreachable:
                self._leaders.drop(links[link])
                if not parts:
                    raise
                self._stale = True
                self.interruptions += 1
                continue
            raise_for_error(response.error_code)
            # Once a partition has records, later partitions may be empty only because the response is full.
            has_room = True
            for topic in response.responses:
                name = topic.topic or flight.names.get(topic.topic_id, "")
                for data in topic.partitions:
                    try:
                        part = self._part((name, data.partition_index), data, flight)
                    except (KafkaError, CorruptData) as error:
                        self._failure = self._failure or error
                        continue
                    if part is not None:
                        parts.append(part)
                    if data.records:
                        has_room = False
                    elif has_room and not data.error_code:
                        self._note_stall((name, data.partition_index), flight)
        return parts

    def _note_stall(self, key: PartitionKey, flight: _InFlightFetch) -> None:
        """Set `problem` if a fetch was empty although the partition has more records. Warn once if this lasts."""
        position, now_s = self._positions.get(key), time.monotonic()
        if position is None or position != flight.positions.get(key) or position >= self._ends.get(key, position):
            return
        self.problem = f"{key[0]}-{key[1]}: its leader has not sent offset {position} yet; {_REMOTE_HINT}"
        stall = self._stalls.get(key)
        if stall is None or stall[0] != position:
            self._stalls[key] = position, now_s + self._timeout_s
        elif now_s >= stall[1]:
            self._stalls[key] = position, math.inf
            logger.warning("%s", self.problem)

    def _part(self, key: PartitionKey, data: PartitionData, flight: _InFlightFetch) -> FetchedPartition | None:
        """Process one partition of a Fetch response: check its error, and advance its position.

        Return None if the response has nothing new for the partition.
        """
        position = flight.positions.get(key)
        if position is None or self._positions.get(key) != position:
            return None  # the caller has moved to another offset
        if data.error_code in LEADER_CHANGED:
            self.problem = f"{key[0]}-{key[1]}: {ErrorCode(data.error_code).name}"
            if data.error_code == ErrorCode.KAFKA_STORAGE_ERROR:
                self.problem += f"; {STORAGE_UNAVAILABLE}"
            self._retry_later()
            return None
        if data.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
            raise OffsetOutOfRange(key, position)
        if data.error_code == ErrorCode.CORRUPT_MESSAGE:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{key[0]}-{key[1]}, offset {position}: {DAMAGED_RECORDS}")
        raise_for_error(data.error_code, resource=f"{key[0]}-{key[1]}")
        end = self._ends[key] = data.last_stable_offset if self._isolation else data.high_watermark
        limit = self.limits.get(key, sys.maxsize)
        if data.high_watermark <= limit:
            self.timed_ends[key] = data.high_watermark, flight.sent_ms
        if not data.records and position >= data.high_watermark:
            self.empty_at_ms[key] = flight.sent_ms
        else:
            self.empty_at_ms.pop(key, None)
        if not data.records:
            return None
        batches = [batch for batch in read_batches(data.records, cut_tail=True) if batch.next_offset > position]
        if not batches or position >= limit:
            return None
        # Move the partition to the end of the next request. A broker fills a response in request order, so a partition
        # that always has more data would starve the others.
        del self._positions[key]
        self._positions[key] = next_position = min(batches[-1].next_offset, limit)
        while batches and batches[-1].base_offset >= limit:
            batches.pop()
        committed = list(committed_batches(batches, data.aborted_transactions or []))
        gap = _first_gap(position, batches) if self.finds_gaps else None
        return FetchedPartition(*key, position, next_position, committed, min(end, limit), batches, gap)


def _first_gap(position: int, batches: list[RecordBatch]) -> int | None:
    """Return the first offset from `position` on where records may be missing, or None if there is no gap."""
    for batch in batches:
        if batch.base_offset > position or batch.count < batch.next_offset - batch.base_offset:
            return position
        position = batch.next_offset
    return None


def _readable(links: Iterable[BrokerConnection], timeout_s: float) -> list[BrokerConnection]:
    """Wait until some connections have incoming data, and return them.

    This uses a selector because `select.select` supports only file descriptors below 1024.
    """
    with DefaultSelector() as selector:
        for link in links:
            selector.register(link, EVENT_READ, link)
        return [key.data for key, _ in selector.select(timeout_s)]
