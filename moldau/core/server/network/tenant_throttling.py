"""Charges responses to a tenant's rate limits, and throttles its clients as quotas do (KIP-219).

The response carries a throttle time, and the broker does not read from the connection for that long. A tenant with many
connections can exceed its rate so far that even the longest throttle is not enough. Its fetches then return no records.
Share consumers always get the records that they have already acquired.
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
from moldau.core.server.network.quota_throttling import bytes_read, throttled_fetch_response
from moldau.core.server.tenant_limits.account import MAX_FETCH, TenantAccount

# Fetch responses are kept small, so that a tenant's consumers take turns. One response may use a quarter of the
# tenant's bytes per second.
FETCHES_PER_SECOND = 4
# Fetched records may end with a partial batch. The search for it stops after this many batches. If there are more, the
# batches are small, so a partial batch wastes few bytes.
BATCHES_SCANNED = 32
# The keys of the APIs that `apply_tenant_limits` charges, apart from Fetch.
CHARGED_APIS = frozenset(key for key, api in APIS.items() if api.forwarded or api.request is ShareFetchRequest)


def limit_fetch(account: TenantAccount, request: Any) -> None:
    """Cap a Fetch's `max_bytes` to fit the tenant's rate. The first batch is still returned even if it is larger."""
    limit = account.fetched.limit
    if limit is not None:
        request.max_bytes = min(request.max_bytes, max(1, limit // FETCHES_PER_SECOND))


def limit_share_fetch(account: TenantAccount, request: ShareFetchRequest) -> None:
    """Limit the size of a ShareFetch before it is handled. A tenant that is far over its rate gets no records.

    Removing records from the response afterwards would not work: they would already count as delivered.
    """
    limit_fetch(account, request)
    if account.far_ahead(account.fetched):
        request.max_bytes = 0


def _bytes_to_charge(response: FetchResponse, size: int, limit: int | None) -> int:
    """Drop a trailing partial batch from a Fetch response, and return the response's new size.

    This applies only if the response has hit the tenant's size cap. A consumer would discard the partial batch and
    fetch it again, which could waste half of the tenant's rate.
    """
    if limit is None or size != limit // FETCHES_PER_SECOND:
        return size
    last = [part.records for topic in response.responses for part in topic.partitions if part.records][-1]
    if isinstance(last, FileSlice):
        with suppress(OSError):  # ignore a read error, because sending the slice will report it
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
    """Charge a response to the tenant's limits and set its throttle time, now or when it completes.

    `wait_ms` is the throttle time that `account.begin` returned for the request.
    """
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
    """Charge a response to the tenant once it is complete, and throttle for at least `least_ms`."""
    wait_ms = max(least_ms, account.controller_request()) if endpoint.api.forwarded else least_ms
    mute(wait_ms)

    def with_throttle_time(value: Any) -> Any:
        """Charge a response's fetched bytes to the tenant, and set the response's throttle time."""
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

    result = map_pending(answer.value if isinstance(answer, Pending) and answer.done else answer, with_throttle_time)
    if isinstance(result, Pending):
        result.weight = answer.weight
    return result
