"""A tenant that exceeds a rate is throttled, as with client quotas (KIP-219).

The response carries a throttle time, and the broker does not read from the connection for that long, at most 10
seconds. With many connections, a tenant can get more than 10 seconds ahead of its rate. Its batches are then rejected
with the retriable `REQUEST_TIMED_OUT`, and its fetches return nothing. As with any error, a rejected request with
`acks=0` closes its connection, and its records are lost.

- `max.produce.bytes.per.second` counts Produce requests. `moldau produce` says when it is throttled, and does not count
  that time against `--timeout`. A record still expires after `message.timeout.ms` (5 minutes by default), and the error
  then names the rate. Dead letters count too.
- `max.fetch.bytes.per.second` counts fetched records, also from shared topics. A response holds at most the bytes of a
  quarter of a second, or one batch. Share consumers count too. They always get the records that they have acquired,
  and their acknowledgements are delayed by a throttle, but never rejected.
- `max.request.percentage` counts the elapsed time in which brokers decode, handle and respond to requests. 100 is one
  broker's whole time. Only with this limit does a broker interrupt a tenant's pipelined requests to serve others.
  Without it, small Produce requests can take a faster path, and their time is partly estimated from samples. So set the
  limit to 100 while you measure what a tenant needs.
- With that limit, a burst is also slowed to `moldau.tenant.request.burst.percentage` of a broker's time. These pauses
  last at most 100 ms, and are not reported as throttle time. Logins and topic changes count towards them.

A connection that its client closes during a throttle or a pause counts towards `max.connections` until that ends.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.fetch import FetchResponse
from moldau.core.protocol.messages.share_fetch import ShareFetchRequest, ShareFetchResponse
from moldau.core.server.dispatch.api_registry import FETCH, ApiEndpoint
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.quotas.throttling import bytes_read, throttled_fetch_response
from moldau.core.server.tenant_limits.account import MAX_FETCH, TenantAccount

FETCHES_PER_SECOND = 4  # a response holds at most this part of the rate, so that consumers take turns
BATCHES_SCANNED = 32  # with more batches than this in a response, a partial one wastes little
# The keys of the APIs that `apply_tenant_limits` charges, apart from Fetch.
CHARGED_APIS = frozenset(key for key, api in APIS.items() if api.forwarded or api.request is ShareFetchRequest)


def limit_fetch(account: TenantAccount, request: Any) -> None:
    """Cap a Fetch before it is handled. Its first batch is returned whatever its size."""
    limit = account.fetched.limit
    if limit is not None:
        request.max_bytes = min(request.max_bytes, max(1, limit // FETCHES_PER_SECOND))


def limit_share_fetch(account: TenantAccount, request: ShareFetchRequest) -> None:
    """Cap a ShareFetch before it is handled. Dropping its response would use up deliveries of the records."""
    limit_fetch(account, request)
    if account.far_ahead(account.fetched):
        request.max_bytes = 0


def _bytes_to_charge(response: FetchResponse, size: int, limit: int | None) -> int:
    """Drop the partial batch that the cap of `limit_fetch` left at the end of `size` bytes, and return the new size.

    A consumer discards that batch and fetches it again, which could take half of the tenant's rate.
    """
    if limit is None or size != limit // FETCHES_PER_SECOND:
        return size
    last = [part.records for topic in response.responses for part in topic.partitions if part.records][-1]
    if isinstance(last, FileSlice):
        with suppress(OSError):  # sending the slice reports it
            last.drop_partial_batch(BATCHES_SCANNED)
    return bytes_read(response)


def apply_tenant_limits(
    account: TenantAccount,
    ctx: RequestContext,
    endpoint: ApiEndpoint,
    answer: Any,
    wait_ms: int,
    mute: Callable[[int], None],
) -> Any:
    """The response with its throttle time, now or when it completes. `wait_ms`: the result of `account.begin`."""
    if type(answer) is FetchResponse and not wait_ms:  # the usual case: well within the limit
        fetched = account.fetched
        used = fetched.used
        for topic in answer.responses:
            for part in topic.partitions:
                records = part.records
                if records is not None:
                    used += records.length if type(records) is FileSlice else len(records)
        if used <= fetched.free_until:
            fetched.used = used
            return answer
    return _throttle(account, ctx, endpoint, answer, wait_ms, mute)


def _throttle(
    account: TenantAccount,
    ctx: RequestContext,
    endpoint: ApiEndpoint,
    answer: Any,
    least_ms: int,
    mute: Callable[[int], None],
) -> Any:
    wait_ms = max(least_ms, account.controller_request()) if endpoint.api.forwarded else least_ms
    mute(wait_ms)

    def with_throttle_time(value: Any) -> Any:
        if not endpoint.has_throttle_time(value):
            return value
        # A client quota or the controller may have set a longer time.
        total_ms = wait_ms if type(value) is bytes else max(wait_ms, value.throttle_time_ms)
        if endpoint.api.key == FETCH and (size := bytes_read(value)):
            if account.far_ahead(account.fetched):
                value = throttled_fetch_response(value, ctx.services.fetch_sessions)
            else:
                account.fetched.used += _bytes_to_charge(value, size, account.fetched.limit)
            total_ms = max(total_ms, account.throttle(account.fetched, MAX_FETCH))
        elif type(value) is ShareFetchResponse and ((size := bytes_read(value)) or account.far_ahead(account.fetched)):
            account.fetched.used += size
            total_ms = max(total_ms, account.throttle(account.fetched, MAX_FETCH))
        if total_ms > wait_ms:
            mute(total_ms)
        return endpoint.throttled(value, total_ms) if total_ms else value

    made = map_pending(answer.value if isinstance(answer, Pending) and answer.done else answer, with_throttle_time)
    if isinstance(made, Pending):
        made.weight = answer.weight
    return made
