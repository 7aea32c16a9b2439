"""Produce. A single batch keeps its fast path: the response is encoded with the name that the client sent."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.produce import ProduceRequest, ProduceResponse
from moldau.core.protocol.produce_fast_path import SingleBatchProduce
from moldau.core.server.dispatch.api_registry import ApiEndpoint, Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.produce import DelayedSingleProduce
from moldau.core.server.tenants.declarations import declare, then
from moldau.core.server.tenants.fields import TEXT
from moldau.core.server.tenants.scope import TenantScope
from moldau.core.server.tenants.view import TenantView

KNOWN_TOPICS_MAX = 1000


def _keep_fast_path(endpoint: ApiEndpoint, view: TenantView, handler: Handler) -> None:
    general = endpoint.handle
    # The tenant's own topics by their name or id on the wire: the stored name, or nothing for an id. The endpoint is
    # replaced when the tenant's shares change.
    known: dict[bytes, str] = {}

    def learn(ctx: RequestContext, single: SingleBatchProduce) -> str | None:
        image, tenant = ctx.image, view.tenant
        if single.topic:
            topic = image.topics_by_name.get(tenant.stored_topic(single.topic))
        else:
            topic = image.topics_by_id.get(single.key)
        if topic is None or not topic.name.startswith(tenant.prefix) or single.topic in (".", ".."):
            return None
        if len(known) >= KNOWN_TOPICS_MAX:
            known.clear()
        known[single.key] = single.topic and topic.name
        return known[single.key]

    def produce(ctx: RequestContext, request: Any, version: int) -> Any:
        if type(request) is not SingleBatchProduce:
            return general(ctx, request, version)
        stored = known.get(request.key)
        if stored is None and (stored := learn(ctx, request)) is None:
            return general(ctx, request.whole(), version)
        name, request.topic = request.topic, stored
        answer = handler(ctx, request, version)
        if type(answer) is bytes or type(answer) is DelayedSingleProduce:
            return answer
        scope = TenantScope(ctx, view, ProduceRequest(), version)  # without the records, which a waiting response lacks
        return then(scope, answer, lambda given: _own_single(scope, name, given))

    endpoint.handle = produce


def _own_single(scope: TenantScope, name: str, answer: Any) -> Any:
    """The response to a single batch that left the fast path. It was built for this request alone."""
    if type(answer) is ProduceResponse:
        for topic in answer.responses:
            topic.name = name
            for part in topic.partition_responses:
                if part.error_code:
                    part.error_message = part.error_message and scope.own_text(part.error_message)
                    for error in part.record_errors:
                        text = error.batch_index_error_message
                        error.batch_index_error_message = text and scope.own_text(text)
    return answer


declare(
    ProduceRequest,
    plain="host rack",
    response={"responses.partition_responses.record_errors.batch_index_error_message": TEXT},
    tune=_keep_fast_path,
)
