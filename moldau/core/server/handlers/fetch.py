"""Fetch v4-18: returns records to consumers and followers.

v7: sessions. v9: leader epochs. v12: flexible, diverging epochs. v13: topics by id. v16: leader hints.

Responses hold stored batches as file slices. The first batch is returned whole even if it exceeds the size limits, so
that no consumer gets stuck. Later data may end in the middle of a batch. A request waits until `min_bytes` are
available or `max_wait_ms` expires. An error in a partition ends the wait, but an unknown partition does not.

Session epoch 0 opens a session, later epochs name only what changed, and epoch -1 uses no session.

A follower reads up to the log end offset, and its fetch offset reports its progress. A consumer that names its rack may
be redirected to another replica (KIP-392). The consumer can then read up to that replica's high watermark.

A request with the tagged field `stream_queries` reads individual event streams: see `stream_fetch`. For
`counts_only`, see `counting_fetch`.

Deviations: see docs/internals/deviations.md.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol import fetch_fast_path
from moldau.core.protocol.api_spec import ListenerKind
from moldau.core.protocol.fetch_fast_path import SinglePartitionFetch
from moldau.core.protocol.messages.fetch import FetchableTopicResponse, FetchRequest, FetchResponse
from moldau.core.replication.fetch_sessions import FINAL_EPOCH, FULL_EPOCH, NO_SESSION
from moldau.core.server.dispatch.api_registry import decodes_with, handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.fetch.counting_fetch import fetch_for_counting
from moldau.core.server.fetch.fetch_reader import (
    READ_COMMITTED,
    TOPIC_IDS_SINCE,
    DelayedFetch,
    FetchReader,
    deduplicate_partitions,
    partition_error,
)
from moldau.core.server.fetch.follower_fetch import try_follower_fast_path
from moldau.core.server.fetch.incremental_fetch import fetch_in_session, open_session
from moldau.core.server.fetch.stream_fetch import fetch_streams

ISOLATION_LEVELS = (0, READ_COMMITTED)


@handles(FetchRequest, ListenerKind.BROKER)
@decodes_with(fetch_fast_path.decoder)
def fetch(ctx: RequestContext, request: FetchRequest | SinglePartitionFetch, version: int) -> Any:
    """Serve a Fetch on the right path: follower fast path, stream queries, session, or full fetch."""
    if type(request) is SinglePartitionFetch:
        waiting = try_follower_fast_path(ctx, request, version)
        if waiting is not None:
            return waiting
        request = request.whole()
    assert type(request) is FetchRequest
    if request.stream_queries is not None:
        return fetch_streams(ctx, request, version)
    epoch = request.session_epoch
    if request.isolation_level not in ISOLATION_LEVELS:
        return _unknown_isolation_level(request, version)
    if request.counts_only and ctx.services.audit_access is not None:
        deduplicate_partitions(request)
        return fetch_for_counting(ctx, request, version)
    if epoch != FINAL_EPOCH or request.session_id != NO_SESSION:
        answer = fetch_in_session(ctx, request, version)
        if answer is not None:
            return answer
    deduplicate_partitions(request)
    reading = FetchReader(ctx, request, version)
    reading.records_follower_offsets = True
    if reading.follower >= 0:
        ctx.services.fetch_sessions.invalidate_offsets(reading.follower, request.topics)
    reading.read()
    finish = open_session if epoch == FULL_EPOCH else None
    if not reading.enough and reading.wait_ms > 0 and (reading.partitions or reading.idle):
        return DelayedFetch(reading, ctx.services.loop, finish)
    if finish is not None:
        finish(reading)
    return reading.response


def _unknown_isolation_level(request: FetchRequest, version: int) -> FetchResponse:
    """Reject a Fetch with an unknown isolation level. Before v13, each partition also gets the error."""
    code = ErrorCode.UNKNOWN_SERVER_ERROR
    answer = FetchResponse(error_code=code, session_id=request.session_id)
    if version < TOPIC_IDS_SINCE:
        answer.responses = [
            FetchableTopicResponse(
                topic.topic, partitions=[partition_error(part.partition, code, []) for part in topic.partitions]
            )
            for topic in request.topics
        ]
    return answer
