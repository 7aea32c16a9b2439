"""What is taken in, what is left out, and what is told of that."""

from __future__ import annotations

import json
from typing import Any

from moldau.security.audit.config import AuditConfig
from moldau.security.audit.event_queue import MINUTE_MS, AuditEventQueue
from moldau.security.audit.events import AuditEventFactory
from tests.support.manual_clock import ManualClock

WHO = {"principal": "User:a"}


def trail(**config: Any) -> tuple[AuditEventQueue, list[None]]:
    woken: list[None] = []
    made = AuditEventQueue(
        AuditConfig(topic="t", **config), AuditEventFactory("c", 1, "r"), ManualClock(), lambda: woken.append(None)
    )
    return made, woken


def kinds(events: list[bytes]) -> list[str]:
    return [json.loads(event)["type"].rpartition(".")[2] for event in events]


def test_audit_levels_select_the_queued_events() -> None:
    some, woken = trail(authentication="failures", authorization="off")
    some.authenticated("h", WHO, failed=False)
    assert woken == []
    some.authenticated("h", WHO, failed=True)
    some.administered(WHO)
    assert kinds(some.take(10)) == ["authentication", "administration"]
    assert not some.watches_denials
    none, _ = trail(authentication="off")
    none.authenticated("h", WHO, failed=True)
    assert none.take(10) == []


def test_denials_use_at_most_half_of_the_queue() -> None:
    some, _ = trail(queue_bytes_max=1 << 16, refusals_per_minute_max=10_000)
    for number in range(1000):
        some.denied("h", {**WHO, "number": number})
    assert some.waiting_bytes <= 1 << 15
    lost = some.lost
    assert lost > 0
    some.administered(WHO)
    assert some.lost == lost
    events = some.take(10_000)
    assert kinds(events)[-2:] == ["administration", "lost"]
    assert json.loads(events[-1])["data"] == {"events": lost}
    some.written(events)
    assert some.waiting_bytes == 0


def test_failed_logins_are_rate_limited_per_address() -> None:
    some, _ = trail(refusals_per_minute_max=3)
    some.tick(0)
    for _ in range(10):
        some.authenticated("loud", WHO, failed=True)
    some.authenticated("quiet", WHO, failed=True)
    some.tick(MINUTE_MS)
    events = some.take(100)
    assert kinds(events) == ["authentication"] * 4 + ["suppressed"]
    assert json.loads(events[-1])["data"] == {"host": "loud", "refusals": 7}
    some.authenticated("loud", WHO, failed=True)
    assert kinds(some.take(100)) == ["authentication"]


def test_a_client_that_asks_again_and_again_is_told_of_once_a_minute() -> None:
    some, _ = trail()
    some.tick(0)
    for _ in range(5):
        some.denied("h", {"name": "a"})
        some.denied("h", {"name": "b"})
    some.tick(MINUTE_MS)
    some.denied("h", {"name": "a"})
    events = some.take(100)
    assert kinds(events) == ["authorization", "authorization", "suppressed", "authorization"]
    assert json.loads(events[2])["data"] == {"host": "h", "refusals": 8}


def test_only_a_refusing_queue_reports_full() -> None:
    dropping, _ = trail()
    dropping.failing = True
    assert not dropping.full
    strict, _ = trail(when_full="refuse", queue_bytes_max=1 << 16)
    assert not strict.full
    strict.failing = True
    assert strict.full
    strict.failing = False
    while strict.waiting_bytes < 1 << 15:
        strict.administered(WHO)
    assert strict.full


def test_a_burst_of_accesses_blocks_no_login_and_is_written_or_counted() -> None:
    queue, _ = trail(authorization="all", when_full="refuse", queue_bytes_max=65536)
    for _ in range(1000):
        queue.accessed(WHO)
    assert queue.watches_denials
    assert not queue.full
    written = []
    while events := queue.take(50):
        written += kinds(events)
        queue.written(events)
    assert written.count("access") == 1000 - queue.lost > 300
    assert "lost" in written


def test_an_access_survives_a_flood_of_logins_and_a_shutdown() -> None:
    queue, _ = trail(authorization="all", queue_bytes_max=65536)
    while not queue.lost:
        queue.authenticated("h", WHO, failed=False)
    queue.accessed(WHO)
    queue.closed()
    queue.accessed(WHO)
    assert kinds(queue.take(1000))[-2:] == ["access", "closed"]
