"""Defines the access rules for the routes of an HTTP listener that requires logins.

    route("GET", "/health", health, anyone)
    route("PUT", "/connectors/{name}/pause", pause, on_cluster(AclOperation.ALTER))
    route("GET", "/tables/{name}", table, any_user)     # the handler checks or filters by `request.caller`

A route without a rule is denied to everybody. If logins are turned off, the rules are not checked, and `request.caller`
has all permissions.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from moldau.client.permissions import NO_PERMISSIONS, Permissions
from moldau.core.base.prometheus import CONTENT_TYPE, Gauges
from moldau.security.acl import AclOperation
from moldau.worker.authentication import UNAUTHORIZED, report_reads
from moldau.worker.rest import AccessRule, RestError, RestRequest, RestResponse, RestRoute, route

FORBIDDEN = 403
_CHALLENGE = {"WWW-Authenticate": 'Basic realm="moldau", charset="UTF-8"'}


def anyone(_request: RestRequest) -> None:
    """Allow every request, even without a login. An anonymous `request.caller` still has no ACL permissions."""


def any_user(_request: RestRequest) -> None:
    """Allow every caller who has logged in as a user of the cluster."""


def on_cluster(operation: AclOperation) -> AccessRule:
    """Return an access rule that requires this permission on the cluster."""
    return lambda request: require_cluster(request, operation)


def require_cluster(request: RestRequest, operation: AclOperation) -> None:
    """Raise RestError if the caller lacks this permission on the cluster."""
    if not request.caller.allows_cluster(operation):
        raise _denied(operation, "the cluster")


def require_topics(request: RestRequest, operation: AclOperation, topics: Collection[str]) -> None:
    """Raise RestError if the caller lacks this permission on any of the topics. A permitted read is audited."""
    if missing := set(topics).difference(request.caller.allowed_topics(operation, topics)):
        raise _denied(operation, f"topic {min(missing)}")
    if operation is AclOperation.READ:
        report_reads(request.caller, topics)


def require_group(request: RestRequest, group: str) -> None:
    """Raise RestError if the caller may not describe this consumer group."""
    if not request.caller.visible_groups([group]):
        raise _denied(AclOperation.DESCRIBE, f"group {group}")


def _denied(operation: AclOperation, resource: str) -> RestError:
    return RestError(
        FORBIDDEN, f"You need {operation.name} on {resource} for this; an administrator grants it with `moldau acl`"
    )


def metrics_route(metrics: Gauges) -> RestRoute:
    """Return the `/metrics` route.

    Labels reveal the names of topics and connectors, so callers without DESCRIBE on the cluster get only totals.
    """

    def respond(request: RestRequest) -> RestResponse:
        text = metrics.text() if request.caller.allows_cluster(AclOperation.DESCRIBE) else metrics.totals()
        return RestResponse(text.encode(), content_type=CONTENT_TYPE)

    return route("GET", "/metrics", respond, anyone)


def guarded(routes: Sequence[RestRoute], log_in: Callable[[str | None], Permissions]) -> list[RestRoute]:
    """Wrap routes so that each request is authenticated and checked against its route's access rule.

    `log_in` authenticates an `Authorization` header, or raises RestError.
    """

    def guard(inner: RestRoute) -> RestRoute:
        def handle(request: RestRequest) -> object:
            authorization = request.headers.get("Authorization")
            try:
                is_anonymous = inner.access is anyone and authorization is None
                request = request._replace(caller=NO_PERMISSIONS if is_anonymous else log_in(authorization))
                if inner.access is None:
                    raise RestError(FORBIDDEN, "this route is not available on a listener with logins")
                inner.access(request)
                return inner.handler(request)
            except RestError as error:
                if error.status != UNAUTHORIZED:
                    raise
                return RestResponse(
                    {"error_code": UNAUTHORIZED, "message": str(error)}, UNAUTHORIZED, headers=_CHALLENGE
                )

        return inner._replace(handler=handle)

    return [guard(inner) for inner in routes]
