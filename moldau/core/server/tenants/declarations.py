"""Declares which APIs tenants may use, and in which fields the tenant's prefix is added and removed.

Tenants cannot use an API that has no declaration, or that has an undeclared field. Examples:

    declare(DescribeClusterRequest, plain="host rack")
    declare(DescribeUserScramCredentialsRequest, request={"users.name": USER}, response={"results.user": USER})
    reject(UnregisterBrokerRequest)

A request passes through four stages, and its response returns the same way:

1. The `outside` step, which sees the tenant's own names.
2. The mapping of fields.
3. The `inside` step, which sees the stored names.
4. The broker's handler, with its forwarding, audit and guards.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from moldau.core.base.errors import ErrorCode, InvariantBroken, KafkaError
from moldau.core.base.modules import import_all
from moldau.core.base.pending import Pending
from moldau.core.protocol import codec
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.api_spec import ApiSpec
from moldau.core.protocol.schema import schema_of
from moldau.core.server.dispatch.api_registry import ApiEndpoint, Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.error_responses import error_response
from moldau.core.server.dispatch.logins.login_events import peer_fields
from moldau.core.server.dispatch.outcomes import CloseConnection
from moldau.core.server.tenants import mappings
from moldau.core.server.tenants.fields import (
    PLAIN,
    FieldKind,
    derived_kind,
    textual_fields,
)
from moldau.core.server.tenants.mapper_generator import MessageMapper, message_mapper
from moldau.core.server.tenants.scope import TenantScope
from moldau.core.server.tenants.view import TenantView
from moldau.security.acl import CLUSTER_NAME, AclOperation, AclResourceType
from moldau.security.acl_text import word

log = logging.getLogger("moldau.server")

# Passes a request to the next step. It returns a decoded response or a Pending response, never encoded bytes.
Serve = Callable[[Any], Any]
# One stage in handling a tenant's request. It is called with the scope, the request and the next step, and may respond
# without calling that step. A response may share structs with the broker's state, so a step may modify only the structs
# that were copied during the name mapping.
Step = Callable[[TenantScope, Any, Serve], Any]
# Installs a fast path in a tenant's endpoint. The last argument is the original handler, without name mapping.
Tune = Callable[[ApiEndpoint, TenantView, Handler], None]

NOT_FOR_TENANTS = "This request concerns the whole cluster and is not available to a tenant."


@dataclass(frozen=True, slots=True)
class ApiMapping:
    """Describes how one API is served to tenants.

    `request` and `response` say, by path, what kind of name each field holds, such as a user name. `undeclared` lists
    the paths of the fields for which this is unknown.
    """

    api: ApiSpec
    rejected: bool
    request: Mapping[str, FieldKind]
    response: Mapping[str, FieldKind]
    undeclared: tuple[str, ...] = ()
    outside: Step | None = None
    inside: Step | None = None
    tune: Tune | None = None


_DECLARED: dict[int, ApiMapping] = {}


def declare(
    message: type[Any],
    *,
    plain: str = "",
    request: Mapping[str, FieldKind] | None = None,
    response: Mapping[str, FieldKind] | None = None,
    outside: Step | None = None,
    inside: Step | None = None,
    tune: Tune | None = None,
) -> None:
    """Declare how an API is served to tenants. `message` is the API's request class.

    The arguments `request` and `response` map a field's full path to the kind of name in that field. They override the
    automatic choice.

    The argument `plain` is a space-separated list of fields to pass on unchanged. In that list, the end of a field's
    path is enough, such as "member_id" or "configs.name".
    """
    api = APIS[schema_of(message).key]
    endings = plain.split()
    kinds: list[dict[str, FieldKind]] = []
    undeclared: list[str] = []
    for cls, explicit in ((api.request, request or {}), (api.response, response or {})):
        by_path: dict[str, FieldKind] = {}
        for path, field in textual_fields(cls):
            kind = explicit.get(path) or derived_kind(field)
            if kind is None and any(f".{path}".endswith(f".{ending}") for ending in endings):
                kind = PLAIN
            if kind is None:
                undeclared.append(f"{cls.__name__}.{path}")
            else:
                by_path[path] = kind
        if unknown := explicit.keys() - by_path.keys():
            raise InvariantBroken(f"{cls.__name__} has no field {', '.join(sorted(unknown))}")
        kinds.append(by_path)
    _add(
        ApiMapping(
            api,
            rejected=False,
            request=kinds[0],
            response=kinds[1],
            undeclared=tuple(undeclared),
            outside=outside,
            inside=inside,
            tune=tune,
        )
    )


def reject(*messages: type[Any]) -> None:
    """Forbid these cluster-wide APIs for tenants. A tenant's request gets CLUSTER_AUTHORIZATION_FAILED."""
    for message in messages:
        _add(ApiMapping(APIS[schema_of(message).key], True, {}, {}))


def _add(mapping: ApiMapping) -> None:
    if _DECLARED.setdefault(mapping.api.key, mapping) is not mapping:
        raise InvariantBroken(f"two tenant mappings for {mapping.api.name}")


@cache
def declared() -> Mapping[int, ApiMapping]:
    """Import all tenant mappings and return them by API key."""
    import_all(mappings)
    return _DECLARED


def rejection(api: ApiSpec, request: Any, version: int, code: ErrorCode, message: str | None = None) -> Any:
    """Return a response that rejects a whole request.

    Raise CloseConnection if the response has no place for an error, or if none is sent because of acks=0.
    """
    answer = error_response(api, request, version, code, message)
    if answer is None or getattr(request, "acks", None) == 0:
        raise CloseConnection(f"a tenant's {api.name} request was rejected: {message or code.name}")
    return answer


class MappedResponse(Pending[Any]):
    """Applies `change(scope, response)` to another pending response, and has the same weight."""

    __slots__ = ("_change", "_scope")

    def __init__(self, scope: TenantScope, answer: Pending[Any], change: MessageMapper) -> None:
        """Wrap a tenant's pending response. The function `change` is applied once the response is complete."""
        self.weight = answer.weight  # an inlined `Pending.__init__`, because this is the hot path
        self.done = False
        self.value = self._listener = None
        self.on_abandoned = answer.abandon
        self._scope = scope
        self._change = change
        answer.then(self._completed)

    def _completed(self, value: Any) -> None:
        """Rewrite the completed response for the tenant, or close the connection if that fails."""
        scope = self._scope
        try:
            value = self._change(scope, value)
        except Exception:  # do not raise, because the caller still has other responses to complete
            log.exception("cannot map a response for tenant %s", scope.tenant.name)
            scope.ctx.hang_up("its response could not be mapped")
            value = APIS[schema_of(type(scope.request)).key].response()
        self.complete(value)


def then(scope: TenantScope, answer: Any, change: Callable[[Any], Any]) -> Any:
    """Apply `change` to a response, either now or when the pending response completes."""
    if not isinstance(answer, Pending):
        return change(answer)
    return change(answer.value) if answer.done else MappedResponse(scope, answer, lambda _scope, value: change(value))


def rewriting(change: MessageMapper) -> Step:
    """Return a step that serves the request unchanged, and applies `change(scope, response)` to the response."""
    return lambda scope, request, serve: then(scope, serve(request), partial(change, scope))


def _not_for_tenants(api: ApiSpec, ctx: RequestContext, request: Any, version: int) -> Any:
    """Reject and audit a request to an API that tenants may not use."""
    trail = ctx.services.audit
    if trail is not None and trail.watches_denials:
        denied = {"operation": word(AclOperation.ALL), "resource": word(AclResourceType.CLUSTER), "name": CLUSTER_NAME}
        trail.denied(ctx.client_host, {**peer_fields(ctx), "request": api.name, "denied": [denied]})
    return rejection(api, request, version, ErrorCode.CLUSTER_AUTHORIZATION_FAILED, NOT_FOR_TENANTS)


def map_endpoint(endpoint: ApiEndpoint, view: TenantView) -> None:
    """Wrap an endpoint's handler to add and remove the tenant's prefix. A forbidden API is rejected instead."""
    api = endpoint.api
    handler = endpoint.handle
    mapping = declared().get(api.key)
    if mapping is None or mapping.rejected or mapping.undeclared:
        endpoint.handle = partial(_not_for_tenants, api)
        return
    endpoint.handle = _mapped_handler(mapping, endpoint.version, view, handler)
    if mapping.tune is not None:
        mapping.tune(endpoint, view, handler)


@cache
def mappers(key: int, version: int) -> tuple[MessageMapper | None, MessageMapper | None]:
    """Return the functions that translate tenants' names in the requests and responses of an API version.

    All tenants share these functions.
    """
    mapping = declared()[key]
    return (
        message_mapper(mapping.api.request, version, mapping.request, inward=True),
        message_mapper(mapping.api.response, version, mapping.response, inward=False),
    )


def _mapped_handler(mapping: ApiMapping, version: int, view: TenantView, handler: Handler) -> Handler:
    """Wrap a handler to add the tenant's prefix to the names in requests, and remove the prefix in responses."""
    inward, outward = mappers(mapping.api.key, version)
    if not (inward or outward or mapping.inside or mapping.outside):
        return handler
    return _MappedHandler(mapping, version, view, handler).handle


class _MappedHandler:
    """Passes one tenant's requests of one API version through the four stages that the module describes."""

    __slots__ = ("_api", "_handler", "_inside", "_inward", "_outside", "_outward", "_version", "_view")

    def __init__(self, mapping: ApiMapping, version: int, view: TenantView, handler: Handler) -> None:
        self._api = mapping.api
        self._version = version
        self._view = view
        self._handler = handler
        self._inside = mapping.inside
        self._outside = mapping.outside
        self._inward, self._outward = mappers(mapping.api.key, version)

    def handle(self, ctx: RequestContext, request: Any, version: int) -> Any:
        """Handle a tenant's request, starting with the `outside` step if there is one."""
        scope = TenantScope(ctx, self._view, request, version)
        if self._outside is None:
            return self._serve(scope, request)
        return self._outside(scope, request, partial(self._serve, scope))

    def _serve(self, scope: TenantScope, request: Any) -> Any:
        """Add the tenant's prefix to the names in a request, serve it, and strip the prefix from the response."""
        try:
            stored = request if self._inward is None else self._inward(scope, request)
        except KafkaError as error:
            return rejection(self._api, request, self._version, error.code, error.message)
        try:
            if self._inside is None:
                answer = self._handler(scope.ctx, stored, self._version)
            else:
                answer = self._inside(scope, stored, partial(self._serve_stored, scope))
        except KafkaError as error:
            raise KafkaError(error.code, error.message and scope.own_text(error.message)) from None
        if not isinstance(answer, Pending):
            return self._own(scope, answer)
        return self._own(scope, answer.value) if answer.done else MappedResponse(scope, answer, self._own)

    def _serve_stored(self, scope: TenantScope, request: Any) -> Any:
        """Call the broker's handler on behalf of the `inside` step, which needs a decoded response."""
        return then(scope, self._handler(scope.ctx, request, self._version), self._decoded)

    def _own(self, scope: TenantScope, answer: Any) -> Any:
        """Translate the names in a response from their stored form to the tenant's form."""
        if type(answer) is bytes:
            answer = self._decoded(answer)
        if self._outward is None or type(answer) is not self._api.response:
            return answer
        mapped = self._outward(scope, answer)
        if mapped is None:
            raise InvariantBroken(f"a {self._api.name} response belongs to another tenant")
        return mapped

    def _decoded(self, answer: Any) -> Any:
        """Decode a response if it is already encoded, as forwarded and cached responses are."""
        if type(answer) is not bytes:
            return answer
        return codec.decoder(self._api.response, self._version)(answer, 0, len(answer))[0]
