"""ShareFetch v1-2: acknowledges records, and acquires more from the partitions of the member's session.

The epoch 0 starts a session, and -1 ends it. v2: RENEW, and a strict limit on the number of records.
Deviations: records that the request releases can be acquired by the same request. One partition's records are limited
by `moldau.share.partition.fetch.max.bytes`. The partition that has waited longest is read first.
"""

from __future__ import annotations

import asyncio
from functools import partial

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.executors import do_nothing
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.share.topic_state import TopicIdPartition
from moldau.core.coordinators.pending_results import ENTRY_WEIGHT, when_complete
from moldau.core.coordinators.share.in_flight import Demand
from moldau.core.protocol.messages.share_fetch import (
    PartitionData,
    ShareFetchableTopicResponse,
    ShareFetchRequest,
    ShareFetchResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.share_requests import acknowledge, check_member, fill_response, led_partition
from moldau.core.server.handlers.common.share_sessions import admits_share_session
from moldau.core.services.share.sessions import FINAL_EPOCH, INITIAL_EPOCH, ShareSession
from moldau.core.services.share.share_partition import SharePartition

RECORD_LIMIT = 1  # Kafka's ShareAcquireMode
# A session may name this many unknown partitions, because a client can learn of a partition before this broker does.
UNKNOWN_PARTITIONS_MAX = 1000


@handles(ShareFetchRequest)
def share_fetch(ctx: RequestContext, request: ShareFetchRequest, version: int) -> Pending[ShareFetchResponse]:
    """Open or resume a share session, apply its acknowledgements, and start acquiring records."""
    group_id, member_id = check_member(ctx, request.group_id, request.member_id)
    sessions = ctx.services.share.sessions
    epoch = request.share_session_epoch
    acknowledges = _acknowledges(request)
    fetches = request.max_bytes or request.min_bytes or request.max_records or request.max_wait_ms
    if (request.is_renew_ack and fetches) or (epoch == INITIAL_EPOCH and acknowledges):
        raise KafkaError(ErrorCode.INVALID_REQUEST)
    if epoch != INITIAL_EPOCH:
        session = sessions.resume(group_id, member_id, epoch)
    elif admits_share_session(ctx, group_id, member_id) and (opened := sessions.open(group_id, member_id, ctx)):
        session = opened
        ctx.on_closed = partial(sessions.disconnected, ctx)
    else:
        return _limit_reached(ctx, request)
    _update_session(ctx, session, request)
    fetch = ShareFetch(ctx, session, request)
    if acknowledges:
        fetch.acknowledge()
    if epoch == FINAL_EPOCH:
        sessions.close(session)
    fetch.start()
    return fetch


def _acknowledges(request: ShareFetchRequest) -> bool:
    for topic in request.topics:
        for part in topic.partitions:
            if part.acknowledgement_batches:
                return True
    return False


def _limit_reached(ctx: RequestContext, request: ShareFetchRequest) -> Pending[ShareFetchResponse]:
    """Reject a new share session only after the request's wait time, because clients retry at once."""
    result: Pending[ShareFetchResponse] = Pending()
    response = ShareFetchResponse(error_code=ErrorCode.SHARE_SESSION_LIMIT_REACHED)
    result.on_abandoned = ctx.services.loop.call_later(_wait_s(ctx, request), result.complete, response).cancel
    return result


def _wait_s(ctx: RequestContext, request: ShareFetchRequest) -> float:
    wait_ms = request.max_wait_ms
    return (wait_ms if ctx.authentication is None else ctx.authentication.cap_wait_ms(wait_ms)) / 1000


def _update_session(ctx: RequestContext, session: ShareSession, request: ShareFetchRequest) -> None:
    """Add and remove the session's partitions as the request says.

    If too many of the partitions do not exist, close the session and raise KafkaError.
    """
    partitions = session.partitions
    before = len(session.partitions)
    for topic in request.topics:
        for part in topic.partitions:
            place = (topic.topic_id, part.partition_index)
            if place not in partitions:
                partitions[place] = request.share_session_epoch != INITIAL_EPOCH
                if share_partition := session.group.partitions.get(place):
                    share_partition.revalidate()
    for forgotten in request.forgotten_topics_data:
        for index in forgotten.partitions:
            partitions.pop((forgotten.topic_id, index), None)
    if len(partitions) > max(before, UNKNOWN_PARTITIONS_MAX):
        known = ctx.replicas.by_id
        unknown = sum(not 0 <= index < len(known.get(topic_id, ())) for topic_id, index in partitions)
        if unknown > UNKNOWN_PARTITIONS_MAX:
            ctx.services.share.sessions.close(session)
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"The session has {unknown} partitions that do not exist.")


class ShareFetch(Pending[ShareFetchResponse]):
    """One ShareFetch request in progress.

    The request waits until it has acquired records or its wait time is over. It also waits until its acknowledgements
    are stored.
    """

    __slots__ = ("_ctx", "_is_fetching", "_parts", "_request", "_session", "_timer", "_unconfirmed", "_watched")

    def __init__(self, ctx: RequestContext, session: ShareSession, request: ShareFetchRequest) -> None:
        """Track a ShareFetch request until its acknowledgements are stored and its fetch has finished."""
        super().__init__(self._stop_waiting)
        self.weight += ENTRY_WEIGHT * len(session.partitions)
        self._ctx = ctx
        self._session = session
        self._request = request
        self._parts: dict[TopicIdPartition, PartitionData] = {}
        self._watched: dict[TopicIdPartition, SharePartition] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._is_fetching = True
        self._unconfirmed = 0

    def acknowledge(self) -> None:
        """Apply the acknowledgements in the ShareFetch request, and collect each partition's result."""
        results = acknowledge(self._ctx, self._session, self._request)
        self._unconfirmed = len(results)
        for place, result in results.items():
            when_complete(result, partial(self._acknowledged, place))

    def start(self) -> None:
        """Acquire the available records of the session's partitions, or wait for records if there are none."""
        ctx = self._ctx
        session = self._session
        request = self._request
        wait_ms = self._request.max_wait_ms
        only_acknowledges = request.share_session_epoch == FINAL_EPOCH or request.is_renew_ack
        for place in () if only_acknowledges else session.partitions:
            partition = led_partition(ctx, place)
            if isinstance(partition, ErrorCode):
                self._fail(place, partition)
            elif request.max_records > 0 and request.max_bytes > 0:
                self._watched[place] = ctx.services.share.sessions.share_partition(session.group, partition)
        if self._acquire(is_last_try=wait_ms <= 0) or wait_ms <= 0 or not self._watched:
            self._end_fetch()
            return
        self._timer = ctx.services.loop.call_later(_wait_s(ctx, request), self._time_out)
        session.end_wait = self._end_fetch
        for share_partition in self._watched.values():
            share_partition.waiters[self] = None

    def retry(self) -> None:
        if self._is_fetching and self._acquire(is_last_try=False):
            self._end_fetch()

    def _time_out(self) -> None:
        self._acquire(is_last_try=True)
        self._end_fetch()

    def _acquire(self, *, is_last_try: bool) -> bool:
        """Acquire records from the watched partitions, and return whether there are any to send.

        `is_last_try` ignores the request's `min_bytes`.
        """
        request = self._request
        services = self._ctx.services
        records_left = request.max_records
        bytes_left = min(request.max_bytes, services.config.fetch_max_bytes)
        if request.min_bytes > 1 and not is_last_try:
            available = sum(watched.available_bytes(bytes_left) for watched in self._watched.values())
            if available < min(request.min_bytes, bytes_left):
                return False
        is_strict = request.share_acquire_mode == RECORD_LIMIT
        for place, share_partition in self._watched.items():
            if share_partition.error is not None:
                self._fail(place, share_partition.error.code)
            elif records_left > 0 and bytes_left > 0 and self._may_acquire(share_partition):
                if records_left < request.max_records and share_partition.available_bytes(bytes_left) > bytes_left:
                    continue  # only a response's first batch may exceed its limit
                demand = Demand(self._session.member_id, records_left, request.batch_size, is_strict)
                try:
                    acquired = share_partition.acquire(
                        demand, min(bytes_left, services.share.sessions.config.read_bytes_max)
                    )
                except KafkaError as error:
                    self._fail(place, error.code)
                    continue
                if acquired is not None:
                    part = self._part(place)
                    part.error_code = 0
                    part.records, part.acquired_records = acquired
                    for offsets in acquired[1]:
                        records_left -= offsets.last_offset - offsets.first_offset + 1
                    bytes_left -= len(acquired[0])
                    # The next fetch reads this partition last.
                    self._session.partitions[place] = self._session.partitions.pop(place)
                    if self._timer is None:  # once the request waits, its recorded memory use must not change
                        self.weight += len(acquired[0])
        return records_left < request.max_records

    def _may_acquire(self, share_partition: SharePartition) -> bool:
        """Return whether this broker is still certain to lead the partition, and the client may read it.

        Without this check, a former leader could deliver records that consumers have already accepted at the new
        leader.
        """
        services = self._ctx.services
        partition = share_partition.partition
        if self._timer is not None and led_partition(self._ctx, share_partition.key[1:]) is not partition:
            return False
        lease = services.replicas.lease
        return lease is None or lease.covers(partition, services.fetch_sessions, services.clock.monotonic_ms())

    def _part(self, place: TopicIdPartition) -> PartitionData:
        """Return the response entry of a partition, creating it if needed."""
        part = self._parts.get(place)
        if part is None:
            part = self._parts[place] = PartitionData(place[1], records=b"")
        return part

    def _fail(self, place: TopicIdPartition, code: ErrorCode) -> None:
        self._part(place).error_code = code
        self._session.partitions[place] = True

    def _acknowledged(self, place: TopicIdPartition, outcome: Refusal) -> None:
        part = self._part(place)
        part.acknowledge_error_code = outcome.code
        part.acknowledge_error_message = outcome.message
        self._unconfirmed -= 1
        self._respond()

    def _end_fetch(self) -> None:
        """Stop acquiring records. Add a response entry for each partition that is new or previously failed."""
        self._stop_waiting()
        must_list = self._session.partitions
        for place in self._watched:
            if must_list[place] or self._request.share_session_epoch == INITIAL_EPOCH:
                must_list[place] = bool(self._part(place).error_code)
        self._respond()

    def _stop_waiting(self) -> None:
        self._is_fetching = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
            self._session.end_wait = do_nothing
            for share_partition in self._watched.values():
                del share_partition.waiters[self]

    def _respond(self) -> None:
        """Send the response if fetching has ended and all acknowledgements are confirmed."""
        if not (self._is_fetching or self._unconfirmed or self.done):
            lock_ms = self._session.group.settings.share_record_lock_duration_ms
            response = ShareFetchResponse(acquisition_lock_timeout_ms=lock_ms)
            fill_response(self._ctx, response, self._parts, ShareFetchableTopicResponse)
            self.complete(response)
