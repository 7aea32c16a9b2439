"""Which requests become events; over the wire: `test_auditor.py`."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.describe_acls import DescribeAclsRequest
from moldau.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from moldau.core.server.audit.request_events import MUTATING_APIS, READ_ONLY_APIS, install_audit
from moldau.core.server.dispatch.api_registry import DispatchTable
from moldau.security.acl import AclOperation, AclResourceType
from moldau.security.audit.config import AuditConfig
from moldau.security.audit.event_queue import AuditEventQueue
from moldau.security.audit.events import AuditEventFactory
from moldau.security.tenants.tenant import Tenant
from tests.support.manual_clock import ManualClock

HEARTBEAT = 12
DESCRIBE_ACLS = 29


def watched(config: AuditConfig, key: int, handler: Any) -> tuple[DispatchTable, AuditEventQueue]:
    table = DispatchTable()
    table.set_handler(key, handler)
    trail = AuditEventQueue(config, AuditEventFactory("c", 1, "r"), ManualClock(), lambda: None)
    install_audit(table, trail, config)
    return table, trail


def context() -> Any:
    client = {"principal": "User:a", "client_host": "h", "listener_name": "L", "client_id": None, "tenant": None}
    image = SimpleNamespace(tenants={"red": Tenant(name="red")})
    return SimpleNamespace(**client, denials=None, services=SimpleNamespace(controller=SimpleNamespace(image=image)))


def test_a_denial_is_audited_only_if_the_response_is_an_error() -> None:
    answers = [HeartbeatResponse(error_code=0), HeartbeatResponse(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED)]

    def handler(ctx: Any, _request: Any, _version: int) -> Any:
        ctx.denials.append((AclOperation.READ, AclResourceType.GROUP, "red.g"))
        return answers.pop(0)

    table, trail = watched(AuditConfig(topic="t"), HEARTBEAT, handler)
    ctx = context()
    table.handler(HEARTBEAT)(ctx, HeartbeatRequest(), 4)
    assert trail.take(10) == []
    table.handler(HEARTBEAT)(ctx, HeartbeatRequest(), 4)
    (event,) = trail.take(10)
    assert b'"tenants":["red"]' in event
    assert ctx.denials is None


def test_a_request_that_is_denied_as_a_whole_is_audited() -> None:
    def handler(ctx: Any, _request: Any, _version: int) -> Any:
        ctx.denials.append((AclOperation.DESCRIBE, AclResourceType.CLUSTER, "kafka-cluster"))
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)

    table, trail = watched(AuditConfig(topic="t", administration="all"), DESCRIBE_ACLS, handler)
    with pytest.raises(KafkaError):
        table.handler(DESCRIBE_ACLS)(context(), DescribeAclsRequest(), 3)
    denied, administered = trail.take(10)
    assert b'"resource":"cluster"' in denied
    assert b'"errors":["CLUSTER_AUTHORIZATION_FAILED"]' in administered


def test_the_audit_level_selects_the_watched_apis() -> None:
    plain = DispatchTable()
    for level, keys in (("off", frozenset[int]()), ("changes", MUTATING_APIS), ("all", MUTATING_APIS | READ_ONLY_APIS)):
        table = DispatchTable()
        config = AuditConfig(topic="t", administration=level, authorization="off")
        install_audit(
            table, AuditEventQueue(config, AuditEventFactory("c", 1, "r"), ManualClock(), lambda: None), config
        )
        changed = {key for key in table.apis if table.handler(key) is not plain.handler(key)}
        assert changed == keys & set(table.apis)
