"""Fast paths that add a tenant's prefix in place, for the small requests that consumers repeat.

They can be used for an API whose responses are not cached, have no error messages, and name only topics from the
request. Some names cannot be translated by just adding the prefix, such as the alias of a shared topic. A request with
such a name takes the general, slower path.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.base.pending import Pending
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.api_registry import ApiEndpoint, Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.tenants.declarations import MappedResponse
from moldau.core.server.tenants.scope import ALWAYS_FITS, TenantScope
from moldau.core.server.tenants.topic_names import INVALID_MARK, LONGEST_RESERVED
from moldau.core.server.tenants.view import TenantView


def group_in_place(endpoint: ApiEndpoint, view: TenantView, handler: Handler) -> None:
    """Install a fast path that adds the tenant's prefix to `group_id`. The request must contain no other names."""
    general = endpoint.handle
    prefix = view.tenant.prefix

    def handle(ctx: RequestContext, request: Any, version: int) -> Any:
        """Add the tenant's prefix to the group id and handle the request. Unusual ids take the general path."""
        if not 0 < len(request.group_id) < ALWAYS_FITS:
            return general(ctx, request, version)
        request.group_id = prefix + request.group_id
        return handler(ctx, request, version)

    endpoint.handle = handle


def topics_in_place(endpoint: ApiEndpoint, view: TenantView, handler: Handler) -> None:
    """Install a fast path that adds the tenant's prefix to a request and strips it from the response.

    The request must have a list `topics` that identifies topics by name, and a field `group_id` or `replica_id`.
    """
    fields = {field.name: field for field in schema_of(endpoint.api.request).fields}
    topic = (fields["topics"].item or fields["topics"]).struct
    assert topic is not None
    if any(field.name == "name" and field.versions.covers(endpoint.version) for field in schema_of(topic).fields):
        endpoint.handle = _topics_handler(endpoint, view, handler, has_group="group_id" in fields)


def _topics_handler(endpoint: ApiEndpoint, view: TenantView, handler: Handler, *, has_group: bool) -> Handler:
    """Return the handler that `topics_in_place` installs. `has_group` says whether the request has a `group_id`."""
    general = endpoint.handle
    # `shares` cannot become stale, because the endpoint is replaced when the shared topics change.
    prefix = view.tenant.prefix
    shares = view.tenant.shares
    without_prefix = _prefix_remover(endpoint.api.response, prefix)

    def handle(ctx: RequestContext, request: Any, version: int) -> Any:
        """Handle a request with the tenant's prefix added to its names. Unusual requests take the general path."""
        for entry in request.topics:
            name = entry.name
            if not LONGEST_RESERVED < len(name) < ALWAYS_FITS or name[0] == INVALID_MARK or name in shares:
                return general(ctx, request, version)
        if has_group:
            if len(request.group_id) >= ALWAYS_FITS:
                return general(ctx, request, version)
            request.group_id = prefix + request.group_id
        elif request.replica_id >= 0:
            return general(ctx, request, version)
        for entry in request.topics:
            entry.name = prefix + entry.name
        answer = handler(ctx, request, version)
        if isinstance(answer, Pending):
            if not answer.done:
                return MappedResponse(TenantScope(ctx, view, request, version), answer, without_prefix)
            answer = answer.value
        return without_prefix(None, answer)

    return handle


def _prefix_remover(response: type[Any], prefix: str) -> Callable[[TenantScope | None, Any], Any]:
    """Return a function that strips `prefix` from the topic names in a response of this class, in place."""

    def without_prefix(_scope: TenantScope | None, answer: Any) -> Any:
        if type(answer) is response:
            for entry in answer.topics:
                entry.name = entry.name.removeprefix(prefix)
        return answer

    return without_prefix
