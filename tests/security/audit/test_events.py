"""Events are CloudEvents."""

from __future__ import annotations

import json

from moldau.security.audit.events import AuditEventFactory, AuditEventType


def test_an_event_has_what_cloudevents_ask_for() -> None:
    maker = AuditEventFactory("cluster", 3, "run")
    first, second = (
        json.loads(maker.event(AuditEventType.AUTHORIZATION, 1_700_000_000_123, {"a": 1})) for _ in range(2)
    )
    assert first == {
        "specversion": "1.0",
        "id": "run-1",
        "source": "/clusters/cluster/brokers/3",
        "type": "moldau.audit.authorization",
        "time": "2023-11-14T22:13:20.123+00:00",
        "datacontenttype": "application/json",
        "data": {"a": 1},
    }
    assert second["id"] == "run-2"
