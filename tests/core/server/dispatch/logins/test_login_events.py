"""Logins as events."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.server.dispatch.logins import login_events
from moldau.security.audit.config import AuditConfig
from moldau.security.audit.event_queue import AuditEventQueue
from moldau.security.audit.events import AuditEventFactory
from tests.support.manual_clock import ManualClock


def test_successful_and_failed_logins_are_audited() -> None:
    trail = AuditEventQueue(AuditConfig(topic="t"), AuditEventFactory("c", 1, "r"), ManualClock(), lambda: None)
    ctx: Any = SimpleNamespace(
        principal="User:a",
        principal_groups=frozenset(),
        client_host="h",
        listener_name="L",
        client_id="c",
        services=SimpleNamespace(audit=trail),
    )
    login_events.login_succeeded(ctx, "PLAIN")
    login_events.login_failed(ctx, "PLAIN", "wrong", "bob")
    login_events.login_failed(ctx, "PLAIN", "wrong")
    told = [json.loads(event)["data"] for event in trail.take(10)]
    assert [(each["principal"], each["result"], each.get("reason")) for each in told] == [
        ("User:a", "success", None),
        ("User:bob", "failure", "wrong"),
        (None, "failure", "wrong"),
    ]
    ctx.services.audit = None
    login_events.login_succeeded(ctx, "PLAIN")
    login_events.login_failed(ctx, "PLAIN", "wrong")


def test_a_tls_login_is_denied_while_the_audit_log_is_failing() -> None:
    config = AuditConfig(topic="t", when_full="refuse")
    trail = AuditEventQueue(config, AuditEventFactory("c", 1, "r"), ManualClock(), lambda: None)
    ctx: Any = SimpleNamespace(
        principal="",
        principal_groups=frozenset(),
        client_host="h",
        listener_name="L",
        client_id=None,
        services=SimpleNamespace(audit=trail),
    )
    login_events.tls_login_succeeded(ctx, "User:CN=a")
    assert ctx.principal == "User:CN=a"
    trail.failing = True
    with pytest.raises(PermissionError):
        login_events.tls_login_succeeded(ctx, "User:CN=b")
    assert ctx.principal == "User:CN=a"
