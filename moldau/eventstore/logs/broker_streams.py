"""Reads individual streams from the Moldau broker that leads their partition.

A read must see every write that was acknowledged before the read began. It therefore cannot use a request that is
already in flight. Callers that arrive during one request share the next request.

A shared request never waits. If a stream is blocked by a transaction, replication or a download, the caller asks again
on a dedicated connection, called a lane.

While a broker older than 0.3 leads a partition, or the topic is a read-only mirror, reads use a local index instead.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.errors import ReadStalled, Unreachable
from moldau.client.events.async_topic import AsyncTopic, FetchedStreams, LeaderAndEpoch
from moldau.client.events.event_batches import read_events
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.options import INT_MAX, LONG_MAX
from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.core.protocol.messages.fetch import StreamQueryData, StreamResult
from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.local_streams import LocalStreams
from moldau.eventstore.logs.log import EventLog, IdMatch, StoredEvent, StreamPage, StreamQuery
from moldau.eventstore.logs.loss_watch import LossWatch
from moldau.eventstore.logs.outages import with_retries

QUERIES_MAX = 256  # No more calls are added to a shared request once it has this many queries.
WAIT_S = 0.5  # how long one request waits for a blocked stream
WAITING_MAX = 16  # the maximum number of waiting connections per broker; further callers poll instead
POLL_S = 0.02

# These errors mean that a download from remote storage is in progress or has failed.
_REMOTE = (ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE, ErrorCode.KAFKA_STORAGE_ERROR)


class StreamBlocked(StoreError, ReadStalled):
    """A stream was still unreadable at the timeout. This is temporary, so the read may be retried."""


class NoConfirmedLeader(KafkaError, ReadStalled):
    """No leader responded in time. This is also a KafkaError, for compatibility with earlier releases."""


class _Answer(NamedTuple):
    """The pages for the queries that were answered so far.

    If the next query has to wait, for example for an open transaction, `blocked` has its error code.
    """

    pages: list[StreamPage]
    blocked: int = ErrorCode.NONE


class _Call(NamedTuple):
    """One caller's queued queries. The future's result is None if the leader does not support stream queries."""

    queries: Sequence[StreamQuery]
    encoded: list[StreamQueryData]
    future: asyncio.Future[_Answer | None]


class BrokerStreams:
    """Reads streams from partition leaders, and combines concurrent reads into one request.

    `index` is the path of the local index, which only brokers of earlier releases require.
    """

    def __init__(self, log: EventLog, topic: AsyncTopic, connection: Connection, losses: LossWatch, index: str) -> None:
        self._losses = losses
        self._log = log
        self._topic = topic
        self._connection = connection
        self._index_path = index
        self._local: LocalStreams | None = None
        # The leaders that do not support stream queries, by partition. Upgrading a broker changes the leader epoch, so
        # its entry then no longer matches.
        self._earlier_release: dict[int, LeaderAndEpoch | None] = {}
        # The waiting calls by partition. A partition has an entry only while its sender task runs.
        self._queued: dict[int, deque[_Call]] = {}
        self._senders: dict[int, asyncio.Task[None]] = {}
        self._free_lanes = list(range(WAITING_MAX, 0, -1))

    @property
    def history(self) -> int:
        """A counter that increases whenever the log is found to have lost records."""
        return self._losses.losses + (0 if self._local is None else self._local.history)

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        """Return a page for each query, waiting for blocked streams until the timeout.

        All queries must be for streams of the same partition.
        """
        if not queries:
            return []
        partition = self._log.partition_of(queries[0].stream)
        pages: list[StreamPage] = []
        blocked_since: float | None = None
        while len(pages) < len(queries):
            rest = queries[len(pages) :]
            if self._has_earlier_release(partition):
                answer = None
            elif blocked_since is None:
                answer = await self._ask_together(partition, rest)
            else:
                answer = await self._ask_waiting(partition, rest)
            if answer is None:
                self._local = self._local or LocalStreams(self._log, self._index_path)
                return await self._local.read_streams(queries)
            pages += answer.pages
            if not answer.blocked:
                blocked_since = None
            elif answer.blocked == ErrorCode.CORRUPT_MESSAGE:
                raise StoreError(
                    f"events of stream {queries[len(pages)].stream!r} in {self._topic.name}-{partition} are in a "
                    "remote object that is damaged or missing: see the leader's log for the object's name"
                )
            elif blocked_since is None or (answer.pages and answer.blocked in _REMOTE):
                blocked_since = asyncio.get_running_loop().time()
            elif asyncio.get_running_loop().time() - blocked_since >= self._connection.timeout_s:
                raise self._still_blocked(partition, queries[len(pages)].stream, answer.blocked)
        return pages

    def _has_earlier_release(self, partition: int) -> bool:
        """Return whether the partition's current leader is known not to support stream queries."""
        known = self._earlier_release.get(partition)
        return known is not None and known == self._topic.leaders[partition]

    def _still_blocked(self, partition: int, stream: str, code: int) -> StreamBlocked:
        """Return the error that explains why a stream is still unreadable at the timeout."""
        where = f"stream {stream!r} in {self._topic.name}-{partition}"
        after = f"after {self._connection.timeout_s:g} s"
        if code == ErrorCode.CONCURRENT_TRANSACTIONS:
            return StreamBlocked(
                f"another client's transaction has written to {where} and is still open {after}: find it with "
                "`moldau txn list`"
            )
        if code in _REMOTE:
            return StreamBlocked(
                f"older events of {where} are in remote storage, and are still not downloaded {after}: check the "
                "store and the leader's log"
            )
        return StreamBlocked(
            f"the latest events of {where} are still not replicated {after}: check the in-sync replicas with "
            f"`moldau topic describe {self._topic.name}`"
        )

    def _ask_together(self, partition: int, queries: Sequence[StreamQuery]) -> asyncio.Future[_Answer | None]:
        """Queue the queries for the partition's next shared request, and return a future for the result."""
        call = _Call(queries, [_encode(query) for query in queries], asyncio.get_running_loop().create_future())
        queue = self._queued.get(partition)
        if queue is None:
            queue = self._queued[partition] = deque()
            self._senders[partition] = asyncio.create_task(self._send_queued(partition, queue))
        queue.append(call)
        return call.future

    async def _send_queued(self, partition: int, queue: deque[_Call]) -> None:
        """Send the queued calls in shared requests, one request at a time, until the queue is empty."""
        calls: list[_Call] = []
        try:
            while queue:
                calls, encoded = [], list[StreamQueryData]()
                while queue and len(encoded) < QUERIES_MAX:
                    if not (call := queue.popleft()).future.done():
                        calls.append(call)
                        encoded += call.encoded
                if not calls:
                    continue
                try:
                    fetched = await self._fetch(partition, encoded)
                    queue.extendleft(reversed(_distribute(partition, calls, fetched)))
                except Exception as error:  # noqa: BLE001 - raised in the callers
                    _fail(calls, error)
        finally:
            if self._queued.get(partition) is queue:
                del self._queued[partition], self._senders[partition]
            if queue or not all(call.future.done() for call in calls):
                _fail([*calls, *queue], self._closed())

    async def _ask_waiting(self, partition: int, queries: Sequence[StreamQuery]) -> _Answer | None:
        """Query a blocked stream with a long poll on a dedicated connection, or poll briefly if none is free."""
        if not self._free_lanes:
            await asyncio.sleep(POLL_S)
            return await self._ask_together(partition, queries)
        lane = self._free_lanes.pop()
        try:
            wait_s = min(WAIT_S, self._connection.timeout_s)
            fetched = await self._fetch(partition, [_encode(query) for query in queries], lane, wait_s)
        finally:
            self._free_lanes.append(lane)
        if fetched is None:
            return None
        return _answer(queries, fetched.results, fetched, _events_of(partition, fetched, queries))

    async def _fetch(
        self, partition: int, queries: list[StreamQueryData], lane: int = 0, wait_s: float = 0
    ) -> FetchedStreams | None:
        """Send stream queries to the leader, with retries. Return None if it does not support them."""
        topic = self._topic
        losses = self._losses

        async def attempt() -> FetchedStreams | None:
            """Fetch event streams from a partition, checking the partition for lost events first if necessary."""
            while True:
                if not losses.is_verified(partition):
                    await losses.verify([partition])
                fetched = await topic.fetch_streams(partition, queries, lane, wait_s)
                if losses.is_verified(partition):
                    losses.read(partition, () if fetched is None else fetched.batches)
                    return fetched

        try:
            fetched = await with_retries(attempt, self._connection.timeout_s)
        except KafkaError as error:
            if error.code is not ErrorCode.NOT_LEADER_OR_FOLLOWER:
                raise
            raise NoConfirmedLeader(
                error.code,
                f"no leader of {topic.name}-{partition} has responded in {self._connection.timeout_s:g} s. The leader "
                "is cut off from the other nodes, or is still loading its index (from remote storage, for a tiered "
                "topic). Check the cluster, and try again",
            ) from None
        if fetched is None:
            self._earlier_release[partition] = topic.leaders[partition]
        return fetched

    def _closed(self) -> Unreachable:
        return Unreachable(f"the connections for {self._topic.name} were closed during a read")

    def close(self) -> None:
        for sender in self._senders.values():
            sender.cancel()
        # Fail the queued calls here, because a sender that is cancelled before it starts runs no cleanup.
        for queue in self._queued.values():
            _fail(queue, self._closed())
        self._senders = {}
        self._queued = {}
        local = self._local
        self._local = None
        if local is not None:
            local.close()


def _encode(query: StreamQuery) -> StreamQueryData:
    after = min(max(query.after, 0), LONG_MAX)
    limit = min(max(query.limit, 0), INT_MAX)
    upto = -1 if query.upto is None else min(max(query.upto, 0), LONG_MAX)
    return StreamQueryData(query.stream.encode(), after, upto, limit, query.backwards, query.id.encode())


def _fail(calls: Sequence[_Call], error: Exception) -> None:
    for call in calls:
        if not call.future.done():
            call.future.set_exception(error)


def _distribute(partition: int, calls: Sequence[_Call], fetched: FetchedStreams | None) -> list[_Call]:
    """Split the response to a combined request among the waiting calls. Return the calls that it had no room for."""
    events = {} if fetched is None else _events_of(partition, fetched, [q for call in calls for q in call.queries])
    left = []
    start = 0
    for call in calls:
        results = () if fetched is None else fetched.results[start : start + len(call.queries)]
        start += len(call.queries)
        if call.future.done():
            continue
        if fetched is None:
            call.future.set_result(None)
        elif results:
            call.future.set_result(_answer(call.queries, results, fetched, events))
        else:
            left.append(call)
    return left


def _events_of(partition: int, fetched: FetchedStreams, queries: Sequence[StreamQuery]) -> dict[str, list[StoredEvent]]:
    """Return the fetched events of each queried stream, oldest first.

    The fetched batches may also contain records of other streams, and records before the log start offset. Both are
    skipped.
    """
    if not fetched.batches:
        return {}
    events: dict[str, list[StoredEvent]] = {query.stream: [] for query in queries}
    keys = {stream.encode() for stream in events}
    for batch in fetched.batches:
        for offset, time_ms, stream, version, type, id, data, _, metadata in read_events(batch, keys):
            if offset >= fetched.start_offset:
                kept = events[stream]
                # If the version does not increase, the stream was deleted and started again, and this leader missed the
                # deletion. Discard the older events.
                if kept and version <= kept[-1].version:
                    kept.clear()
                kept.append(StoredEvent(stream, version, partition, offset, time_ms, type, id, data, metadata))
    return events


def _answer(
    queries: Sequence[StreamQuery],
    results: Sequence[StreamResult],
    fetched: FetchedStreams,
    events: dict[str, list[StoredEvent]],
) -> _Answer:
    """Build a page for each query from the response, up to the first blocked query."""
    pages: list[StreamPage] = []
    for query, result in zip(queries, results, strict=False):
        if result.error_code:
            return _Answer(pages, result.error_code)
        selected = _select(query, result.version, events.get(query.stream, ()))
        id_match = IdMatch(result.id_version, result.id_offset) if result.id_version else None
        pages.append(StreamPage(selected, result.version, fetched.start_offset, fetched.end_offset, id_match))
    return _Answer(pages)


def _select(query: StreamQuery, version: int, events: Sequence[StoredEvent]) -> list[StoredEvent]:
    """Return the events that a query asks for, up to the first gap in their versions.

    Several queries share one response. Events after a gap come from batches that were fetched for another query.
    """
    if not events or query.limit <= 0 or version == DELETED_VERSION:
        return []
    after = query.after
    upto = version if query.upto is None else min(query.upto, version)
    selected = [event for event in (reversed(events) if query.backwards else events) if after < event.version <= upto]
    del selected[query.limit :]
    if selected and abs(selected[-1].version - selected[0].version) >= len(selected):
        first = selected[0].version
        return [event for number, event in enumerate(selected) if abs(event.version - first) == number]
    return selected
