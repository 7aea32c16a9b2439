"""Brokers whose processes have ended, and those that only cannot be reached."""

from __future__ import annotations

import pytest

from moldau.core.metadata.brokers.heartbeat_manager import BrokerEpoch
from moldau.core.metadata.brokers.liveness_probe import TRIES, LivenessProbe
from moldau.core.metadata.image.metadata_image import BrokerImage, EndpointImage
from moldau.core.net.node_client import NodeAddress, RequestFailure
from moldau.core.protocol.messages.api_versions import ApiVersionsResponse
from tests.support.metadata.fake_links import FakeLinks

TWO = BrokerEpoch(2, 20)


def broker(host: str = "10.0.0.2") -> BrokerImage:
    endpoints = {name: EndpointImage(name, host, port, 0) for name, port in (("OUT", 9092), ("BETWEEN", 9094))}
    return BrokerImage(id=2, epoch=20, fenced=False, endpoints=endpoints)


def looking(own_host: str = "10.0.0.1") -> tuple[LivenessProbe, FakeLinks, list[BrokerEpoch]]:
    links = FakeLinks()
    ended = list[BrokerEpoch]()
    return LivenessProbe(links, "BETWEEN", own_host, ended.append), links, ended


def test_a_refusal_means_that_the_process_has_ended() -> None:
    evidence, links, ended = looking()
    evidence.check_address(broker())
    assert links.answer(RequestFailure.REFUSED).to == NodeAddress("10.0.0.2", 9094, "BETWEEN")
    assert ended == [TWO]


@pytest.mark.parametrize("outcome", [ApiVersionsResponse(), RequestFailure.TIMED_OUT, RequestFailure.LOGIN])
def test_a_response_timeout_or_login_failure_is_no_sign_of_an_exit(outcome: object) -> None:
    evidence, links, ended = looking()
    evidence.check_address(broker())
    links.answer(outcome)
    assert (ended, list(links.sent)) == ([], [])


def test_a_process_that_is_just_ending_is_asked_again() -> None:
    evidence, links, ended = looking()
    evidence.check_address(broker())
    links.answer(RequestFailure.LOST)
    links.answer(RequestFailure.REFUSED)
    assert ended == [TWO]
    evidence.check_address(broker())
    for _ in range(TRIES):
        links.answer(RequestFailure.LOST)
    assert not links.sent


def test_a_rejecting_address_is_not_probed_again_once_its_broker_proves_alive() -> None:
    evidence, links, _ended = looking()
    assert evidence.heartbeat_proves_alive(TWO)
    evidence.check_address(broker())
    links.answer(RequestFailure.REFUSED)
    assert not evidence.heartbeat_proves_alive(TWO)  # it may have been on its way when the process ended
    evidence.check_address(broker())
    links.answer(RequestFailure.TIMED_OUT)
    assert evidence.heartbeat_proves_alive(TWO)
    evidence.check_address(broker())
    assert not links.sent


@pytest.mark.parametrize(
    ("own", "theirs", "asked"),
    [("10.0.0.1", "localhost", 0), ("10.0.0.1", "127.0.0.1", 0), ("localhost", "127.0.0.1", 1), ("::1", "10.0.0.2", 1)],
)
def test_the_localhost_of_another_machine_is_not_probed(own: str, theirs: str, asked: int) -> None:
    evidence, links, _ended = looking(own)
    evidence.check_address(broker(theirs))
    assert len(links.sent) == asked


def test_a_broker_that_answers_nothing_hangs() -> None:
    evidence, links, ended = looking()
    hanging: list[BrokerEpoch] = []
    for outcome in (ApiVersionsResponse(), RequestFailure.TIMED_OUT):
        evidence.ask(broker(), 700, hanging.append)
        assert links.answer(outcome).timeout_ms == 700
    assert hanging == [TWO]
    evidence.ask(broker(), 700, hanging.append)
    links.answer(RequestFailure.REFUSED)
    assert (hanging, ended, list(links.sent)) == ([TWO], [TWO], [])
    evidence.ask(broker(), 700, hanging.append)
    links.answer(RequestFailure.LOST)
    links.answer(RequestFailure.REFUSED)
    assert ended == [TWO, TWO]
