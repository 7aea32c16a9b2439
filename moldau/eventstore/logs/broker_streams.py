"""On Moldau, the time of a load depends on the length of the stream, not on the size of the topic.

- A read never returns uncommitted or aborted events. It waits for events that are still being synced or replicated.
- An open transaction delays only the reads of streams that it has written. `read_all` and `subscribe` return a
  partition's later events when its open transactions have ended.
- A read that is still blocked after 10 seconds raises an error that names the stream and the cause. The error is both a
  `StoreError` and `Unreachable`, and you can repeat the read.
- A read has every event that was acknowledged before the call, with one exception. A replaced leader responds until it
  learns of the change or its lease expires, by default within 2.8 seconds. A `load` or the rejection of a command can
  then rest on an earlier committed state. An append cannot. A store that has used the new leader never returns to the
  old one. Brokers before 0.4 have no lease.
- The lease follows `moldau.broker.silence.max.ms` and `broker.session.timeout.ms`, so give brokers and controllers the
  same values. Keep `replica.fetch.wait.max.ms` below a third of the lease.
- Reads need READ on the topic, and count against the consumer byte rate quota.
- A store keeps one connection per leader for reads, and up to 16 more for reads that wait for transactions. Further
  waiting reads poll every 20 ms.
- On a tiered topic, the leader downloads each chunk with events of the stream, 4 MiB by default. So give long-lived
  streams snapshots, or enough `local.retention.*`. Such a read delays no other one, and its 10 seconds apply to each
  download. A damaged object raises `StoreError` at once. Subscriptions and projections that follow the topic wait for
  an unreadable object, and log a warning.
- While a broker older than 0.3 leads a partition, the store copies that partition into its local index.

Implementation:
Reads single streams from the leader of their partition.

A read must see what was acknowledged before it, so it needs a request that starts after the call. Callers that arrive
while a request is in flight share the next one. That request never waits for a transaction: a caller whose stream is
blocked asks again by itself, on a connection that nobody else uses meanwhile.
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

QUERIES_MAX = 256  # a request takes no further callers once it has this many
WAIT_S = 0.5  # of one request for a blocked stream
WAITING_MAX = 16  # connections per broker for such requests; further callers poll
POLL_S = 0.02

_REMOTE = (ErrorCode.OFFSET_MOVED_TO_TIERED_STORAGE, ErrorCode.KAFKA_STORAGE_ERROR)  # a download runs, or has failed


class StreamBlocked(StoreError, ReadStalled):
    """A stream stayed unreadable until the timeout. Like any outage, it passes: the read may be repeated."""


class NoConfirmedLeader(KafkaError, ReadStalled):
    """An outage. It is also a KafkaError, as which earlier releases have raised it."""


class _Answer(NamedTuple):
    """The pages of a caller's first queries. `blocked` is the reason if the next one could not be answered yet."""

    pages: list[StreamPage]
    blocked: int = ErrorCode.NONE


class _Call(NamedTuple):
    """The future's result is None if the leader does not know stream queries."""

    queries: Sequence[StreamQuery]
    encoded: list[StreamQueryData]
    future: asyncio.Future[_Answer | None]


class BrokerStreams:
    """`index`: the file for a local copy of the streams, which is needed only with brokers of earlier releases."""

    def __init__(self, log: EventLog, topic: AsyncTopic, connection: Connection, losses: LossWatch, index: str) -> None:
        self._losses = losses
        self._log = log
        self._topic = topic
        self._connection = connection
        self._index_path = index
        self._local: LocalStreams | None = None
        self._earlier_release: dict[int, LeaderAndEpoch | None] = {}  # an upgrade changes the leader epoch
        self._queued: dict[int, deque[_Call]] = {}  # has a partition while its sender runs
        self._senders: dict[int, asyncio.Task[None]] = {}
        self._free_lanes = list(range(WAITING_MAX, 0, -1))

    @property
    def history(self) -> int:
        return self._losses.losses + (0 if self._local is None else self._local.history)

    async def read_streams(self, queries: Sequence[StreamQuery]) -> Sequence[StreamPage]:
        """As `EventLog.read_streams`."""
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
                    "remote object that is damaged or missing: the leader's log names it"
                )
            elif blocked_since is None or (answer.pages and answer.blocked in _REMOTE):
                blocked_since = asyncio.get_running_loop().time()
            elif asyncio.get_running_loop().time() - blocked_since >= self._connection.timeout_s:
                raise self._still_blocked(partition, queries[len(pages)].stream, answer.blocked)
        return pages

    def _has_earlier_release(self, partition: int) -> bool:
        known = self._earlier_release.get(partition)
        return known is not None and known == self._topic.leaders[partition]

    def _still_blocked(self, partition: int, stream: str, code: int) -> StreamBlocked:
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
        call = _Call(queries, [_encode(query) for query in queries], asyncio.get_running_loop().create_future())
        queue = self._queued.get(partition)
        if queue is None:
            queue = self._queued[partition] = deque()
            self._senders[partition] = asyncio.create_task(self._send_queued(partition, queue))
        queue.append(call)
        return call.future

    async def _send_queued(self, partition: int, queue: deque[_Call]) -> None:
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
        topic, losses = self._topic, self._losses

        async def attempt() -> FetchedStreams | None:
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
                f"no leader of {topic.name}-{partition} has answered in {self._connection.timeout_s:g} s: it is cut "
                "off from the other nodes, or still loads its index, for which a tiered topic needs remote storage. "
                "Check the cluster, and try again",
            ) from None
        if fetched is None:
            self._earlier_release[partition] = topic.leaders[partition]
        return fetched

    def _closed(self) -> Unreachable:
        return Unreachable(f"the connections for {self._topic.name} were closed during a read")

    def close(self) -> None:
        for sender in self._senders.values():
            sender.cancel()
        for queue in self._queued.values():  # a sender that has not started yet never runs
            _fail(queue, self._closed())
        self._senders, self._queued = {}, {}
        local, self._local = self._local, None
        if local is not None:
            local.close()


def _encode(query: StreamQuery) -> StreamQueryData:
    after, limit = min(max(query.after, 0), LONG_MAX), min(max(query.limit, 0), INT_MAX)
    upto = -1 if query.upto is None else min(max(query.upto, 0), LONG_MAX)
    return StreamQueryData(query.stream.encode(), after, upto, limit, query.backwards, query.id.encode())


def _fail(calls: Sequence[_Call], error: Exception) -> None:
    for call in calls:
        if not call.future.done():
            call.future.set_exception(error)


def _distribute(partition: int, calls: Sequence[_Call], fetched: FetchedStreams | None) -> list[_Call]:
    """Give each call its results. Returns the calls for which the response had no room."""
    events = {} if fetched is None else _events_of(partition, fetched, [q for call in calls for q in call.queries])
    left, start = [], 0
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
    """The events of the queried streams, oldest first. A batch may also hold other streams, and deleted records."""
    if not fetched.batches:
        return {}
    events: dict[str, list[StoredEvent]] = {query.stream: [] for query in queries}
    keys = {stream.encode() for stream in events}
    for batch in fetched.batches:
        for offset, time_ms, stream, version, type, id, data, _, metadata in read_events(batch, keys):
            if offset >= fetched.start_offset:
                own = events[stream]
                if own and version <= own[-1].version:  # it started again after a deletion that this leader missed
                    own.clear()
                own.append(StoredEvent(stream, version, partition, offset, time_ms, type, id, data, metadata))
    return events


def _answer(
    queries: Sequence[StreamQuery],
    results: Sequence[StreamResult],
    fetched: FetchedStreams,
    events: dict[str, list[StoredEvent]],
) -> _Answer:
    pages: list[StreamPage] = []
    for query, result in zip(queries, results, strict=False):
        if result.error_code:
            return _Answer(pages, result.error_code)
        selected = _select(query, result.version, events.get(query.stream, ()))
        found = IdMatch(result.id_version, result.id_offset) if result.id_version else None
        pages.append(StreamPage(selected, result.version, fetched.start_offset, fetched.end_offset, found))
    return _Answer(pages)


def _select(query: StreamQuery, version: int, events: Sequence[StoredEvent]) -> list[StoredEvent]:
    """The events that a query asks for, up to the first gap: those beyond it came with another query's batches."""
    if not events or query.limit <= 0 or version == DELETED_VERSION:
        return []
    after, upto = query.after, version if query.upto is None else min(query.upto, version)
    selected = [event for event in (reversed(events) if query.backwards else events) if after < event.version <= upto]
    del selected[query.limit :]
    if selected and abs(selected[-1].version - selected[0].version) >= len(selected):
        first = selected[0].version
        return [event for number, event in enumerate(selected) if abs(event.version - first) == number]
    return selected
