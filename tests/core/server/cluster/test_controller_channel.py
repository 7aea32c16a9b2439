"""Requests find the active controller, also when it changes on the way."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.net.node_client import NodeAddress, RequestFailure, RequestOutcome
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from moldau.core.server.cluster.controller_channel import ControllerLocator, LocalController, NodeToControllerChannel
from tests.support.coordinators.scheduler import Schedule
from tests.support.metadata.fake_links import FakeLinks

FIRST = NodeAddress("a", 1, "CONTROLLER")
SECOND = NodeAddress("b", 1, "CONTROLLER")
REQUEST = BrokerHeartbeatRequest(broker_id=1)
FINE = BrokerHeartbeatResponse()
ELSEWHERE = BrokerHeartbeatResponse(error_code=ErrorCode.NOT_CONTROLLER)


class ControllerRouting:
    """A channel whose controller the test chooses."""

    def __init__(self) -> None:
        self.schedule = Schedule()
        self.links = FakeLinks()
        self.active: NodeAddress | LocalController | None = FIRST
        self.here: list[Any] = []  # answers of this node's own handler
        self.heard: list[RequestOutcome] = []
        controllers = ControllerLocator(lambda: self.active, lambda _request: self.here.pop(0))
        self.channel = NodeToControllerChannel(
            controllers, self.links, self.schedule.clock, self.schedule.later, "test"
        )

    def ask(self, timeout_ms: int = 1000) -> None:
        self.channel.ask(REQUEST, self.heard.append, timeout_ms)


def test_another_node_is_asked_by_a_link() -> None:
    routing = ControllerRouting()
    routing.ask()
    sent = routing.links.answer(FINE)
    assert (sent.to, sent.request, sent.timeout_ms, sent.purpose) == (FIRST, REQUEST, 1000, "test")
    assert routing.heard == [FINE]


@pytest.mark.parametrize("problem", [ELSEWHERE, RequestFailure.REFUSED, RequestFailure.LOST])
def test_the_next_controller_is_found(problem: RequestOutcome) -> None:
    routing = ControllerRouting()
    routing.ask()
    routing.links.answer(problem)
    routing.active = None
    routing.schedule.run(200)
    assert (routing.heard, len(routing.links.sent)) == ([], 0)
    routing.active = SECOND
    routing.schedule.run(50)
    sent = routing.links.answer(FINE)
    assert (sent.to, sent.timeout_ms) == (SECOND, 750)
    assert routing.heard == [FINE]


@pytest.mark.parametrize("problem", [RequestFailure.TIMED_OUT, RequestFailure.LOGIN, RequestFailure.UNSUPPORTED])
def test_timeout_login_and_version_failures_are_not_retried(problem: RequestFailure) -> None:
    routing = ControllerRouting()
    routing.ask()
    routing.links.answer(problem)
    assert routing.heard == [problem]


def test_a_request_times_out_without_an_active_controller() -> None:
    routing = ControllerRouting()
    routing.active = None
    routing.ask(120)
    routing.schedule.run(119)
    assert routing.heard == []
    routing.schedule.run(1)
    assert routing.heard == [RequestFailure.TIMED_OUT]


def test_this_node_is_asked_without_a_link() -> None:
    routing = ControllerRouting()
    routing.active = LocalController.HERE
    waiting: Pending[Any] = Pending()
    routing.here = [FINE, waiting, ELSEWHERE, FINE]
    routing.ask()
    assert routing.heard == []
    routing.schedule.run()
    assert routing.heard == [FINE]
    routing.ask()
    routing.schedule.run()
    waiting.complete(ELSEWHERE)
    routing.schedule.run(100)
    assert routing.heard == [FINE, FINE]
    assert not routing.links.sent
