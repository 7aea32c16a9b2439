"""Bulk reading: fetches whole record batches of many partitions with our own codec.

It is meant for readers that process millions of records, or that convert them to columns. It does not join groups or
commit offsets; confluent-kafka does that. With `read`, the next request to each leader is in flight while the caller
processes a response. `read_current` is for callers that read at intervals, to whom a prefetched response would be old.
"""

from __future__ import annotations

import logging
import math
import select
import sys
import time
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import repeat
from operator import attrgetter
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.consumer.fetch_session import SESSION_LOST, ConsumerFetchSession
from moldau.client.consumer.fetched_batches import Batches, BatchParser, concatenated, listed_batches, without_markers
from moldau.client.consumer.offset_requests import REMOTE_HINT, epoch_end, list_offsets
from moldau.client.consumer.read_committed import committed_batches
from moldau.client.errors import (
    DAMAGED_RECORDS,
    STORAGE_UNAVAILABLE,
    ReadStalled,
    Unreachable,
    raise_for_error,
)
from moldau.client.model import EARLIEST, LATEST, Address, PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.client_protocol import PendingResponse
from moldau.client.net.leader_cache import LeaderCache
from moldau.client.net.receive_buffers import ReusedBuffer
from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError, MoldauError
from moldau.core.protocol.batch import Record
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, PartitionData
from moldau.core.protocol.mirrors import HISTORY_GAP

logger = logging.getLogger("moldau.client")

_RETRY_S = 0.1
_GRACE_S = 0.005  # how long `read_current` waits for responses that should be about to arrive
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


class OffsetOutOfRange(KafkaError):
    """The offset is not in the log: retention deleted it, or the log was truncated."""

    def __init__(self, key: PartitionKey, offset: int) -> None:
        super().__init__(ErrorCode.OFFSET_OUT_OF_RANGE, f"{key[0]}-{key[1]} has no offset {offset}")
        self.key = key
        self.offset = offset


class FetchedPartition(NamedTuple):
    """One partition's data from one read."""

    topic: str
    partition: int
    position: int  # the requested offset; the first batch may begin before it
    next_position: int
    batches: Batches  # data batches only, with verified checksums
    end: int  # the last stable offset with read_committed, or else the high watermark
    all_batches: Batches = ()  # including markers and aborted batches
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
        parse_batches: BatchParser = listed_batches,
    ) -> None:
        self._parse_batches = parse_batches
        self._memory = ReusedBuffer()
        self._leaders = LeaderCache(connection)
        self._timeout_s = connection.timeout_s
        self._isolation = int(read_committed)
        self._max_bytes = max_bytes
        self._partition_max_bytes = partition_max_bytes
        self._min_bytes = min_bytes
        self._max_wait_ms = max_wait_ms
        self._positions: dict[PartitionKey, int] = {}
        self._ends: dict[PartitionKey, int] = {}  # the end offsets in the latest responses
        self._drained: set[PartitionKey] = set()  # the partitions whose positions have reached `_ends`
        # A copy of `_positions`, grouped by leader. It is None when it must be rebuilt.
        self._by_leader: dict[Address, dict[PartitionKey, int]] | None = None
        self._sessions: dict[Address, ConsumerFetchSession] = {}
        # A broker has room for few fetch sessions, so only callers of `read_current` open them.
        self._incremental = False
        # Tracks the partitions that make no progress. Each entry has the offset at which reading is stuck, and the time
        # at which to warn.
        self._stalls: dict[PartitionKey, tuple[int, float]] = {}
        self._topic_ids: dict[str, bytes] = {}
        self._in_flight: dict[Address, _InFlightFetch] = {}
        self._stale = True  # the leaders must be refreshed
        self._retry_at = 0.0
        self._failure: MoldauError | None = None  # an error to raise after the received data has been returned
        self.finds_gaps = False
        self.fetch_sizes: dict[PartitionKey, int] = {}  # lowers `partition_max_bytes` for single partitions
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
        """Close the fetch sessions and the connections, without waiting for the brokers."""
        for address, session in self._sessions.items():
            request = session.closing_request()
            if request is not None and self._leaders.is_connected(address):
                with suppress(Unreachable):
                    self._leaders.link(address).send(request)
        self._memory.release()
        self._sessions.clear()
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
        return f"{late[0][0]}-{late[0][1]}: its leader has not sent the next record; {REMOTE_HINT}" if late else ""

    def seek(self, positions: Mapping[PartitionKey, int]) -> None:
        """Add partitions, or move to other offsets."""
        self._stale = self._stale or any(self._leaders.of(key) is None for key in positions)
        self._positions.update(positions)
        self.prefetch_ends = {}
        for key in positions:
            self._invalidate(key)

    def forget(self, keys: Iterable[PartitionKey]) -> None:
        """Stop reading these partitions."""
        for key in list(keys):
            self._positions.pop(key, None)
            self._stalls.pop(key, None)
            self._invalidate(key)

    def _invalidate(self, key: PartitionKey) -> None:
        """Discard what was derived from a partition's earlier position."""
        self._by_leader = None
        self._ends.pop(key, None)
        self._drained.discard(key)
        self.empty_at_ms.pop(key, None)
        for session in self._sessions.values():
            session.idle.pop(key, None)

    def forget_finished(self, ends: Mapping[PartitionKey, int]) -> bool:
        """Stop reading the partitions that have reached `ends`, and return whether any partitions are left."""
        self.prefetch_ends = ends
        self.forget([key for key, position in self._positions.items() if position >= ends[key]])
        return bool(self._positions)

    def drained(self) -> set[PartitionKey]:
        """Return the partitions that were read to the end, according to their last responses."""
        return self._drained | self.at_limit()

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
        self._refresh_metadata({topic, *(name for name, _ in self._positions)})
        return self._leaders.partitions[topic]

    def existing(self, keys: Collection[PartitionKey]) -> list[PartitionKey]:
        """Refresh the metadata and return the partitions that exist. Raise KafkaError if a whole topic is missing."""
        self._refresh_metadata({topic for topic, _ in [*keys, *self._positions]})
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
            self._refresh_metadata({topic for topic, _ in [*wanted, *self._positions]})
        asked: dict[Address, dict[PartitionKey, int]] = {}
        for key in wanted:
            leader = self._leaders.of(key)
            if leader is None:
                raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{key[0]}-{key[1]} has no leader")
            asked.setdefault(leader.address, {})[key] = leader.epoch
        isolation = 0 if with_open else self._isolation
        offsets: dict[PartitionKey, int] = {}
        for address, epochs in asked.items():
            if self._in_flight.pop(address, None) or refresh:
                self._leaders.drop(address)  # reconnect, because a fetch may be pending on this connection
            offsets |= list_offsets(self._leaders.link(address), epochs, timestamp, isolation, self._timeout_s)
        return offsets

    def epoch_ends(self, epochs: Mapping[PartitionKey, int]) -> dict[PartitionKey, tuple[int, int]]:
        """Look up where the given leader epochs end, and return (epoch, end offset) for each partition.

        The returned epoch is the partition's highest epoch that does not exceed the requested epoch.

        Call this directly after `offsets` for the same partitions, which finds their leaders. The result is (-1, -1)
        for an epoch that is newer than the leader's. Raise Unreachable or KafkaError if a lookup fails.
        """
        ends = {}
        for key, epoch in epochs.items():
            leader = self._leaders.of(key)
            assert leader is not None
            ends[key] = epoch_end(self._leaders.link(leader.address), key, leader.epoch, epoch)
        return ends

    def read(self, timeout_s: float) -> list[FetchedPartition]:
        """Wait up to `timeout_s` for data, and return what has arrived.

        Errors that a retry cannot fix are raised: OffsetOutOfRange, CorruptData, LoginFailed, and KafkaError for a
        deleted or recreated topic or for missing authorization.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            self._raise_failure()
            parts = []
            try:
                self._send({}, self._max_wait_ms)
                parts = self._receive(max(0.0, deadline - time.monotonic()))
                if parts:
                    self.problem = ""
                    self._send(
                        self.prefetch_ends, self._max_wait_ms
                    )  # the next responses arrive while the caller works
            except Unreachable as error:
                self.problem = str(error)
                self._retry_later()
            if parts or time.monotonic() >= deadline:
                return parts  # Return the data even if the send failed, because the positions are already past it.

    def read_current(self, timeout_s: float) -> list[FetchedPartition]:
        """Return what the leaders have now, with one entry per partition. Wait up to `timeout_s` if they have nothing.

        After the first data, the other leaders get a few milliseconds to respond. No fetch waits in a broker beyond
        `timeout_s`, so a later `seek` takes effect soon. The next responses are prefetched only while more records
        wait. Errors are raised as in `read`.
        """
        self._raise_failure()
        self._incremental = True
        parts: list[FetchedPartition] = []
        try:
            if self._in_flight:
                parts += self._receive(0.0)
            if not self._has_backlog(parts):
                self._fetch_into(parts, time.monotonic() + timeout_s)
            if parts:
                self.problem = ""
            if self._has_backlog(parts):
                self._send(self.prefetch_ends, 0)
        except Unreachable as error:
            self.problem = str(error)
            self._retry_later()
        except MoldauError as error:
            self._failure = self._failure or error  # the positions are past `parts`, so the caller must get them first
        if not parts:
            self._raise_failure()
        return _merged(parts)

    def _fetch_into(self, parts: list[FetchedPartition], deadline: float) -> None:
        """Fetch from all leaders, and add the data to `parts`. Brokers wait for data only while `parts` is empty."""
        while self._failure is None:
            left_s = max(0.0, deadline - time.monotonic())
            self._send({}, 0 if parts else min(self._max_wait_ms, math.ceil(left_s * 1000)))
            if self._in_flight or not parts:
                parts += self._receive(left_s + _GRACE_S)
            if parts or time.monotonic() >= deadline:
                break
        deadline = time.monotonic() + _GRACE_S
        while parts and self._in_flight and (left_s := deadline - time.monotonic()) > 0:
            parts += self._receive(left_s)

    def _has_backlog(self, parts: list[FetchedPartition]) -> bool:
        """Return whether the responses that brought `parts` left records unread."""
        return bool(parts) and len(self.drained()) < len(self._ends)

    def _raise_failure(self) -> None:
        """Raise the error that was held back until the data before it had been returned, if there is one."""
        if self._failure is not None:
            failure = self._failure
            self._failure = None
            raise failure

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

    def _send(self, ends: Mapping[PartitionKey, int], wait_ms: int) -> None:
        """Send a Fetch request to each leader that has none in flight. Omit partitions that have reached `ends`."""
        if not self._positions or time.monotonic() < self._retry_at:
            return
        if self._stale:
            self._refresh_leaders()
        if self._by_leader is None:
            self._by_leader = self._group_by_leader()
        finished = self.at_limit() | {key for key, end in ends.items() if self._positions.get(key, -1) >= end}
        for address, assigned in self._by_leader.items():
            if address in self._in_flight:
                continue
            positions = assigned.copy()
            for key in finished:
                positions.pop(key, None)
            if not positions:
                continue
            link = self._leaders.link(address)
            sent_ms = time.time_ns() // 1_000_000
            try:
                awaited = link.send(self._request(address, positions, wait_ms))
            except Unreachable:
                self._leaders.drop(address)
                raise
            self._in_flight[address] = _InFlightFetch(link, awaited, positions, sent_ms)

    def _group_by_leader(self) -> dict[Address, dict[PartitionKey, int]]:
        """Group the positions by leader. Schedule a retry if a partition has no leader."""
        grouped: dict[Address, dict[PartitionKey, int]] = {}
        for key, position in self._positions.items():
            leader = self._leaders.of(key)
            if leader is None:
                self._retry_later()
            elif self.stops_at_new_history and leader.epoch >= self._epochs.setdefault(key, leader.epoch) + HISTORY_GAP:
                raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH, f"topic {key[0]} was restored or promoted")
            else:
                grouped.setdefault(leader.address, {})[key] = position
        return grouped

    def _refresh_metadata(self, topics: set[str]) -> None:
        self._by_leader = None
        self._leaders.refresh(topics)

    def _refresh_leaders(self) -> None:
        """Reload the leaders of the assigned partitions. Raise KafkaError if a topic was recreated."""
        topics = {topic for topic, _ in self._positions}
        self._refresh_metadata(topics)
        for key in self._positions:
            leader = self._leaders.of(key)
            if leader is not None and self._topic_ids.setdefault(key[0], leader.topic_id) != leader.topic_id:
                # Reading cannot continue, because the same offsets now refer to different records.
                raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, f"topic {key[0]} was deleted and recreated")
        self._stale = False

    def _request(self, address: Address, positions: dict[PartitionKey, int], wait_ms: int) -> FetchRequest:
        """Build the next Fetch request for a leader."""
        if address not in self._sessions:
            self._sessions[address] = ConsumerFetchSession(self._leaders.of, self._partition_max_bytes)
        request = FetchRequest(
            max_wait_ms=wait_ms, min_bytes=self._min_bytes, max_bytes=self._max_bytes, isolation_level=self._isolation
        )
        self._sessions[address].fetch_sizes = self.fetch_sizes
        self._sessions[address].fill_request(request, positions, incremental=self._incremental)
        return request

    def _receive(self, timeout_s: float) -> list[FetchedPartition]:
        """Wait for a Fetch response, and return the data of all responses that have arrived."""
        if not self._in_flight:
            self._memory.release()
            time.sleep(min(timeout_s, _RETRY_S))
            return []
        links = {flight.link: address for address, flight in self._in_flight.items()}
        ready = [link for link in links if link.has_buffered_data()] or _readable(links, timeout_s)
        parts: list[FetchedPartition] = []
        for link in ready:
            flight = self._in_flight.pop(links[link])
            try:
                response = link.receive(flight.awaited, FetchResponse, self._memory)
            except Unreachable:
                self._leaders.drop(links[link])
                if not parts:
                    raise
                self._stale = True
                self.interruptions += 1
                continue
            parts += self._parts(response, flight, self._sessions[links[link]])
        return parts

    def _parts(
        self, response: FetchResponse, flight: _InFlightFetch, session: ConsumerFetchSession
    ) -> list[FetchedPartition]:
        """Process a Fetch response, and return its new data."""
        results = session.accept(response)
        if response.error_code not in SESSION_LOST:
            raise_for_error(response.error_code)
        parts = []
        size = 0
        for key, data in results.items():
            try:
                part = self._part(key, data, flight)
            except (KafkaError, CorruptData) as error:
                self._failure = self._failure or error
                continue
            if part is not None:
                parts.append(part)
            size += len(data.records or b"")
            # Once a partition has records, later partitions may be empty only because the response is full.
            if not size and not data.error_code:
                self._note_stall(key, flight)
        if session.omits_only_unchanged(response):
            has_room = not size or size + self._partition_max_bytes <= self._max_bytes
            self._note_omitted(session, results, flight, has_room=has_room)
        return parts

    def _note_omitted(
        self,
        session: ConsumerFetchSession,
        results: dict[PartitionKey, PartitionData],
        flight: _InFlightFetch,
        *,
        has_room: bool,
    ) -> None:
        """Treat the partitions that an incremental response omits as if it had listed them without records."""
        idle = session.idle
        for key in self.limits:
            idle.pop(key, None)  # the caller may have changed the limit
        # Only the times change for idle partitions. There may be thousands of them, so they are updated in bulk.
        self.empty_at_ms.update(dict.fromkeys(idle, flight.sent_ms))
        self.timed_ends.update(zip(idle, zip(idle.values(), repeat(flight.sent_ms)), strict=True))
        for key, data in session.omitted(results).items():
            self._part(key, data, flight)
            if key in self.empty_at_ms:
                idle[key] = data.high_watermark
            elif has_room:
                self._note_stall(key, flight)

    def _note_stall(self, key: PartitionKey, flight: _InFlightFetch) -> None:
        """Set `problem` if a fetch was empty although the partition has more records. Warn once if this lasts."""
        position = self._positions.get(key)
        now_s = time.monotonic()
        if position is None or position != flight.positions.get(key) or position >= self._ends.get(key, position):
            return
        self.problem = f"{key[0]}-{key[1]}: its leader has not sent offset {position} yet; {REMOTE_HINT}"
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
        if data.error_code:
            self._handle_error(key, position, data.error_code)
            return None
        end = self._ends[key] = data.last_stable_offset if self._isolation else data.high_watermark
        if position >= end:
            self._drained.add(key)
        else:
            self._drained.discard(key)
        limit = self.limits.get(key, sys.maxsize)
        if data.high_watermark <= limit:
            self.timed_ends[key] = data.high_watermark, flight.sent_ms
        if not data.records and position >= data.high_watermark:
            self.empty_at_ms[key] = flight.sent_ms
        else:
            self.empty_at_ms.pop(key, None)
        if not data.records:
            return None
        batches = self._parse_batches(data.records)
        while batches and batches[0].next_offset <= position:
            batches = batches[1:]
        if not batches or position >= limit:
            return None
        next_position = min(batches[-1].next_offset, limit)
        self._advance(key, next_position)
        if next_position == limit:
            batches = batches[: bisect_left(batches, limit, key=attrgetter("base_offset"))]
        aborted = data.aborted_transactions
        committed = list(committed_batches(batches, aborted)) if aborted else without_markers(batches)
        gap = _first_gap(position, batches) if self.finds_gaps else None
        return FetchedPartition(*key, position, next_position, committed, min(end, limit), batches, gap)

    def _handle_error(self, key: PartitionKey, position: int, code: int) -> None:
        """Schedule a retry if a partition's leader has changed, and raise any other error of its fetch."""
        if code in LEADER_CHANGED:
            self.problem = f"{key[0]}-{key[1]}: {ErrorCode(code).name}"
            if code == ErrorCode.KAFKA_STORAGE_ERROR:
                self.problem += f"; {STORAGE_UNAVAILABLE}"
            self._retry_later()
            return
        if code == ErrorCode.OFFSET_OUT_OF_RANGE:
            raise OffsetOutOfRange(key, position)
        if code == ErrorCode.CORRUPT_MESSAGE:
            raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{key[0]}-{key[1]}, offset {position}: {DAMAGED_RECORDS}")
        raise_for_error(code, resource=f"{key[0]}-{key[1]}")

    def _advance(self, key: PartitionKey, position: int) -> None:
        """Set a partition's position after its records were read, and move it to the end of the next request.

        A broker fills a response in request order, so a partition that always has more data would starve the others.
        """
        for positions in (self._positions, *(self._by_leader or {}).values()):
            if positions.pop(key, None) is not None:
                positions[key] = position
        if position >= self._ends[key]:
            self._drained.add(key)


def _merged(parts: list[FetchedPartition]) -> list[FetchedPartition]:
    """Combine the data of consecutive responses into one entry per partition."""
    merged: dict[PartitionKey, FetchedPartition] = {}
    for part in parts:
        key = part.topic, part.partition
        first = merged.setdefault(key, part)
        if first is not part:
            batches = concatenated(first.batches, part.batches)
            has_others = len(batches) < len(first.all_batches) + len(part.all_batches)
            merged[key] = part._replace(
                position=first.position,
                batches=batches,
                all_batches=concatenated(first.all_batches, part.all_batches) if has_others else batches,
                first_gap=part.first_gap if first.first_gap is None else first.first_gap,
            )
    return list(merged.values())


def _first_gap(position: int, batches: Batches) -> int | None:
    """Return the first offset from `position` on where records may be missing, or None if there is no gap."""
    for batch in batches:
        if batch.base_offset > position or batch.count < batch.next_offset - batch.base_offset:
            return position
        position = batch.next_offset
    return None


def _readable(links: Iterable[BrokerConnection], timeout_s: float) -> list[BrokerConnection]:
    """Wait until some connections have incoming data, and return them.

    This uses `poll` because `select.select` supports only file descriptors below 1024.
    """
    by_descriptor = {link.fileno(): link for link in links}
    poller = select.poll()
    for descriptor in by_descriptor:
        poller.register(descriptor, select.POLLIN)
    return [by_descriptor[descriptor] for descriptor, _ in poller.poll(max(timeout_s, 0) * 1000)]
