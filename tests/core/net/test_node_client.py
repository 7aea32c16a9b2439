"""Waits between attempts to reach another node; the seam's fake answers in order."""

from __future__ import annotations

from moldau.core.net.node_client import NodeAddress, NodeClient, ReconnectBackoff, RequestFailure, RequestOutcome
from tests.support.metadata.fake_links import FakeLinks


def test_each_failure_in_a_row_doubles_the_wait_up_to_a_limit() -> None:
    backoff = ReconnectBackoff()
    waits = []
    for _ in range(6):
        backoff.failed(1000)
        waits.append(backoff.ready_at_ms - 1000)
    assert waits == [50, 100, 200, 400, 500, 500]


def test_a_success_ends_the_wait() -> None:
    backoff = ReconnectBackoff()
    backoff.failed(1000)
    backoff.failed(1000)
    backoff.succeeded()
    assert backoff.ready_at_ms == 0
    backoff.failed(1000)
    assert backoff.ready_at_ms == 1050


def test_fake_links_hold_requests_until_the_test_answers() -> None:
    fake = FakeLinks()
    links: NodeClient = fake
    heard: list[RequestOutcome] = []
    links.send(NodeAddress("a", 1, "CONTROLLER"), "first", heard.append, 100)
    links.send(NodeAddress("a", 1, "CONTROLLER"), "second", heard.append, 100)
    assert heard == []
    assert fake.answer(RequestFailure.REFUSED).request == "first"
    fake.answer("fine")
    assert heard == [RequestFailure.REFUSED, "fine"]
