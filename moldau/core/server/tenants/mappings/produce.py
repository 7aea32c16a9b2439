"""Adds a tenant's prefix to the names in Produce requests, and removes it from the responses.

For speed, a request is changed in place if all its topics exist and belong to the tenant.

The response gets the tenant's names back as follows:

- If the request has a single batch, the response reuses the topic name that the client sent.
- Otherwise, the topics are renamed as soon as the handler returns. The list of topics does not change while the
  response waits for acks.
- Error messages can still be added during that wait, so the names in them are replaced only when the response is
  encoded.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.protocol.messages.produce import ProduceRequest, ProduceResponse
from moldau.core.protocol.produce_fast_path import IDS_SINCE, SingleBatchProduce
from moldau.core.replication.delayed_operations import DelayedProduce, DelayedSingleProduce
from moldau.core.server.dispatch.api_registry import ApiEndpoint, Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.topic_guards import AFTER_FAST_PATH, ATTRIBUTES_LOW_BYTE, TRANSACTIONAL
from moldau.core.server.tenants.declarations import declare, then
from moldau.core.server.tenants.error_texts import ErrorTexts
from moldau.core.server.tenants.fields import FieldKind, unchanged
from moldau.core.server.tenants.scope import ALWAYS_FITS, TenantScope
from moldau.core.server.tenants.topic_names import stored_topic
from moldau.core.server.tenants.view import TenantView

KNOWN_TOPICS_MAX = 1000
TEXT_AT_ENCODING = FieldKind(unchanged, unchanged)


def _map_in_place(endpoint: ApiEndpoint, view: TenantView, handler: Handler) -> None:
    """Install a Produce fast path that adds the tenant's prefix in place.

    It applies only if the topics exist and belong to the tenant.
    """
    endpoint.handle = _InPlaceProduce(endpoint, view, handler).produce
    _map_texts(endpoint, view)


class _InPlaceProduce:
    """Handles one tenant's Produce requests of one version. Unusual requests take the general, slower path."""

    __slots__ = ("_by_id", "_general", "_handler", "_known", "_prefix", "_services", "_unguarded", "_view")

    def __init__(self, endpoint: ApiEndpoint, view: TenantView, handler: Handler) -> None:
        self._view = view
        self._services = view.services
        self._prefix = view.tenant.prefix
        self._by_id = endpoint.version >= IDS_SINCE
        self._general = endpoint.handle
        self._handler = handler
        self._unguarded = AFTER_FAST_PATH.get(handler, handler)
        # Caches the stored name of each of the tenant's topic names. A topic id maps to "". If the topics shared with
        # the tenant change, the endpoint is replaced, and this cache is discarded with it.
        self._known: dict[str | bytes, str] = {}

    def produce(self, ctx: RequestContext, request: Any, version: int) -> Any:
        """Handle a tenant's Produce, adding the prefix to its names in place."""
        if type(request) is not SingleBatchProduce:
            return self._produce_batches(ctx, request, version)
        name = request.topic
        stored = self._known.get(name or request.key)
        if stored is None and (stored := self._learn(name, request.key)) is None:
            return self._general(ctx, request.whole(), version)
        request.topic = stored
        # Check the cached permissions here instead of calling the ACL guard. This saves two function calls, which
        # makes up for the cost of mapping the name.
        writable = ctx.writable
        records = request.records
        if (
            writable is not None
            and writable[0] is self._services.authorizer
            and writable[1] is ctx.principal
            and (stored or request.key) in writable[2]
            and len(records) > ATTRIBUTES_LOW_BYTE
            and not records[ATTRIBUTES_LOW_BYTE] & TRANSACTIONAL
        ):
            handler = self._unguarded
        else:
            handler = self._handler
        answer = handler(ctx, request, version)
        if self._by_id or type(answer) is DelayedSingleProduce or type(answer) is bytes:
            return answer
        if isinstance(answer, DelayedProduce):
            answer.response.responses[0].name = name
            return answer
        return then(TenantScope(ctx, self._view, ProduceRequest(), version), answer, partial(_named, name=name))

    def _produce_batches(self, ctx: RequestContext, request: ProduceRequest, version: int) -> Any:
        """Handle a fully decoded request, which may have several batches and a transactional id."""
        topics = request.topic_data
        transactional_id = request.transactional_id
        for topic in topics:
            if (topic.name or topic.topic_id) not in self._known and self._learn(topic.name, topic.topic_id) is None:
                return self._general(ctx, request, version)
        if transactional_id is not None:
            if len(transactional_id) >= ALWAYS_FITS:
                return self._general(ctx, request, version)
            request.transactional_id = self._prefix + transactional_id
        if self._by_id:
            return self._handler(ctx, request, version)
        for topic in topics:
            topic.name = self._prefix + topic.name
        answer = self._handler(ctx, request, version)
        if isinstance(answer, DelayedProduce):
            self._without_prefix(answer.response)
            return answer
        if type(answer) is ProduceResponse:
            return self._without_prefix(answer)
        return then(TenantScope(ctx, self._view, ProduceRequest(), version), answer, self._without_prefix)

    def _learn(self, name: str, topic_id: bytes) -> str | None:
        """Cache and return a topic's name with the tenant's prefix, or None if the tenant owns no such topic.

        For a topic that is given by id, the name is "".
        """
        image = self._services.controller.image
        if self._by_id:
            topic = image.topics_by_id.get(topic_id)
        else:
            topic = image.topics_by_name.get(stored_topic(self._view.tenant, name))
        if topic is None or not topic.name.startswith(self._prefix):
            return None
        if len(self._known) >= KNOWN_TOPICS_MAX:
            self._known.clear()
        stored = self._known[name or topic_id] = name and topic.name
        return stored

    def _without_prefix(self, answer: Any) -> Any:
        """Strip the tenant's prefix from the topic names in a response, in place, and return the response."""
        if type(answer) is ProduceResponse:
            for topic in answer.responses:
                topic.name = topic.name.removeprefix(self._prefix)
        return answer


def _named(answer: Any, name: str) -> Any:
    """Set the topic name in a single-batch response to the name that the client sent."""
    if type(answer) is ProduceResponse:
        for topic in answer.responses:
            topic.name = name
    return answer


def _map_texts(endpoint: ApiEndpoint, view: TenantView) -> None:
    """Wrap the Produce encoder so that error messages use the tenant's own names."""
    encode = endpoint.encode
    assert encode is not None

    def with_own_texts(answer: ProduceResponse) -> bytes:
        """Encode a Produce response. Names in its error messages are first translated to the tenant's form."""
        for topic in answer.responses:
            for part in topic.partition_responses:
                if part.error_code:
                    rewrite = ErrorTexts(view.tenant, view.services.controller.image, None).own
                    part.error_message = part.error_message and rewrite(part.error_message)
                    for error in part.record_errors:
                        text = error.batch_index_error_message
                        error.batch_index_error_message = text and rewrite(text)
        return encode(answer)

    endpoint.encode = with_own_texts


declare(
    ProduceRequest,
    plain="host rack",
    response={
        "responses.partition_responses.error_message": TEXT_AT_ENCODING,
        "responses.partition_responses.record_errors.batch_index_error_message": TEXT_AT_ENCODING,
    },
    tune=_map_in_place,
)
