"""Applies client quotas to one request: charges its usage and throttles the client (KIP-219).

The response is sent at once and carries the throttle time; the connection is muted for that long.
"""

from __future__ import annotations

from collections.abc import Callable
from time import perf_counter_ns
from typing import Any

from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.protocol.messages.fetch import FetchResponse
from moldau.core.protocol.messages.share_fetch import ShareFetchResponse
from moldau.core.replication.fetch_sessions import NO_SESSION, FetchSessionCache
from moldau.core.server.dispatch.api_registry import FETCH, PRODUCE, ApiEndpoint
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.quotas.client_quotas import ClientQuotaManager, RequestStart


def apply_quotas(
    ctx: RequestContext,
    quotas: ClientQuotaManager,
    endpoint: ApiEndpoint,
    answer: Any,
    begun: RequestStart,
    mute: Callable[[int], None],
) -> Any:
    """Charge a handled request to the client's quotas, and return its response with the throttle time.

    A pending response gets its throttle time when it completes.

    `begun` is the result of `ClientMeters.begin` for this request. `mute(ms)` stops reading from the client.
    """
    clock = ctx.services.clock
    held_ms, began_ns = begun
    client = ctx.client(quotas)  # looked up again: the request may have changed the principal
    decided_ms = client.record_request_time(held_ms, perf_counter_ns() - began_ns)
    if not decided_ms and endpoint.api.key == PRODUCE:
        return answer  # `ClientMeters.begin` has already charged the produced bytes
    mute(decided_ms)

    def with_throttle_time(value: Any) -> Any:
        """Charge a response's fetched bytes to the client's quota, and set the response's throttle time."""
        if not endpoint.has_throttle_time(value):
            return value
        # A handler may have set a throttle time for the mutation quota. An already encoded response never has one.
        wait_ms = decided_ms if type(value) is bytes else max(decided_ms, value.throttle_time_ms)
        if endpoint.api.key == FETCH:
            wait_ms = quotas.read(client.quota_identity, bytes_read(value), wait_ms, clock.monotonic_ms())
            if wait_ms:
                value = throttled_fetch_response(value, ctx.services.fetch_sessions)
        elif type(value) is ShareFetchResponse:
            quotas.record_acquired(client.quota_identity, bytes_read(value), clock.monotonic_ms())
        if wait_ms > decided_ms:
            mute(wait_ms)
        return endpoint.throttled(value, wait_ms) if wait_ms else value

    result = map_pending(answer.value if isinstance(answer, Pending) and answer.done else answer, with_throttle_time)
    if isinstance(result, Pending):
        result.weight = answer.weight
    return result


def bytes_read(answer: FetchResponse | ShareFetchResponse) -> int:
    return sum(len(part.records) for topic in answer.responses for part in topic.partitions if part.records)


def throttled_fetch_response(answer: FetchResponse, sessions: FetchSessionCache) -> FetchResponse:
    """Drop a response's records, and return the empty response for a throttled consumer, as Kafka does.

    An existing fetch session sends the dropped partitions again in a later response. If this fetch has created a new
    session, that session is removed.
    """
    if answer.error_code:
        return answer
    session = sessions.get(answer.session_id)
    if session is not None and session.fresh:
        sessions.remove(session.id)
        session = None
    for topic in answer.responses:
        for part in topic.partitions:
            if part.records:
                part.records.release()
            if session is not None:
                session.send_again(topic.topic, topic.topic_id, part.partition_index)
    return FetchResponse(session_id=NO_SESSION if session is None else session.id)
