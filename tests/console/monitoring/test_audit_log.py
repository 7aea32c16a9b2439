"""Lines of the audit log, and lines that are none."""

from __future__ import annotations

import json
from typing import Any

import pytest

from moldau.console.monitoring.audit_log import parse_event


def line(kind: str, **data: Any) -> bytes:
    source = "/clusters/c/brokers/3"
    return json.dumps(
        {"type": f"moldau.audit.{kind}", "time": "2026-01-02T03:04:05.678+00:00", "source": source, "data": data}
    ).encode()


def test_each_kind_of_audit_event_is_parsed() -> None:
    found = parse_event(
        7, line("authentication", principal="User:a", host="h", mechanism="PLAIN", result="failure", reason="no")
    )
    assert (found.offset, found.time, found.broker) == (7, "2026-01-02 03:04:05.678", "3")
    assert (found.principal, found.action, found.allowed, found.reason) == ("User:a", "login by PLAIN", False, "no")
    denied = parse_event(0, line("authorization", denied=[{"operation": "read", "resource": "topic", "name": "t"}]))
    assert (denied.action, denied.allowed) == ("read on topic t", False)
    changed = parse_event(0, line("administration", request="CreateTopics", errors=["INVALID_CONFIG"]))
    assert (changed.action, changed.allowed, changed.reason) == ("CreateTopics", False, "INVALID_CONFIG")
    assert parse_event(0, line("opened")).allowed
    assert found.matches("plain")
    assert not found.matches("scram")


@pytest.mark.parametrize("text", [b"", b"{", b"[]", b'{"data":1,"type":2}', b'"\xff"', b"[" * 100_000])
def test_a_malformed_event_is_shown_as_not_an_audit_event(text: bytes) -> None:
    assert parse_event(1, text).action == "not an audit event"
