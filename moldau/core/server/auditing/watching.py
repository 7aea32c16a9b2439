"""Wraps handlers to record denied and administrative requests in the audit log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.coordinators.waiting import mapped
from moldau.core.protocol.registry import Api
from moldau.core.server.auditing.logins import peer_fields
from moldau.core.server.auditing.showing import TEXT_MAX, shown
from moldau.core.server.context import Context, Denial
from moldau.core.server.metrics_counting import error_places
from moldau.core.server.refusals import refusal
from moldau.core.server.registry import Handler, Table
from moldau.core.server.session import CloseConnection
from moldau.security.acl import Operation, Resource
from moldau.security.acl_text import word
from moldau.security.audit.config import ALL, OFF, AuditConfig
from moldau.security.audit.trail import Trail

# APIs that change something other than records, committed offsets and group membership.
CHANGES = frozenset(
    {
        *(19, 20, 21, 37),  # topics, their records and partitions
        *(30, 31, 38, 39, 40, 51),  # ACLs, delegation tokens, users
        *(33, 34, 44, 49, 57),  # settings, directories, quotas, features
        *(42, 47, 91, 92),  # groups and their offsets
        *(43, 45, 64, 80, 81),  # leaders, replicas, brokers, voters
        27,  # aborting hanging transactions
    }
)
# Read-only administrative APIs.
LOOKS = frozenset({15, 16, 29, 32, 35, 41, 46, 48, 50, 55, 60, 61, 65, 66, 69, 74, 75, 77, 89, 90})
DENIED = frozenset(code for code in ErrorCode if code.name.endswith("AUTHORIZATION_FAILED"))
DENIALS_MAX = 50  # in one event

Codes = Callable[[Any], set[int]]


def watch(table: Table, trail: Trail, config: AuditConfig) -> None:
    """Wrap the table's handlers. Call after adding the guards."""
    wanted = {OFF: frozenset[int](), ALL: CHANGES | LOOKS}.get(config.administration, CHANGES)
    for key, api in table.apis.items():
        handler = table.handler(key)
        if trail.watches_denials:
            handler = _denials(api, handler, trail)
        if key in wanted:
            handler = _administration(api, handler, trail)
        if handler is not table.handler(key):
            table.set_handler(key, handler)


def _codes(api: Api) -> Codes:
    places = error_places(api.response)
    return lambda answer: set() if places is None or type(answer) is not api.response else set(places.codes(answer))


def _denials(api: Api, handler: Handler, trail: Trail) -> Handler:
    """Guards record denials in the context. They are audited only if the response has an authorization error."""
    codes = _codes(api)

    def watched(ctx: Context, request: Any, version: int) -> Any:
        denials: list[Denial] = []
        ctx.denials = denials
        try:
            answer = handler(ctx, request, version)
        except (KafkaError, CloseConnection):
            if denials:
                tell(ctx, denials)
            raise
        finally:
            ctx.denials = None
        if not denials:
            return answer

        def look(given: Any) -> Any:
            if not DENIED.isdisjoint(codes(given)):
                tell(ctx, denials)
            return given

        return mapped(answer, look)

    def tell(ctx: Context, denials: list[Denial]) -> None:
        denied = [
            {"operation": word(Operation(operation)), "resource": word(Resource(kind)), "name": name[:TEXT_MAX]}
            for operation, kind, name in dict.fromkeys(denials)
        ]
        trail.denied(ctx.client_host, {**peer_fields(ctx), "request": api.name, "denied": denied[:DENIALS_MAX]})

    return watched


def _administration(api: Api, handler: Handler, trail: Trail) -> Handler:
    codes = _codes(api)

    def watched(ctx: Context, request: Any, version: int) -> Any:
        if trail.full:
            return (
                refusal(api, request, version, ErrorCode.KAFKA_STORAGE_ERROR) or api.response()
            )  # or an empty request
        asked = shown(request)  # now, because guards remove denied parts

        def tell(found: set[int]) -> None:
            errors = sorted(ErrorCode(code).name for code in found)
            trail.administered({**peer_fields(ctx), "request": api.name, "asked": asked, "errors": errors})

        def look(answer: Any) -> Any:
            tell(codes(answer))
            return answer

        try:
            answer = handler(ctx, request, version)
        except KafkaError as error:
            tell({error.code})
            raise
        return mapped(answer, look)

    return watched
