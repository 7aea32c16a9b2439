"""The comparison is worth something: answers that were changed on purpose are caught."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.conformance.asking import Broker
from tests.conformance.compare import differences
from tests.conformance.mutants import Alter, Mutant
from tests.conformance.running import MOLDAU_SETTINGS, Told, load_scenarios, now_ms, tell, wait_until_loaded
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess

SCENARIOS = load_scenarios()

# A scenario, and what a lying broker does to its answers: bytes that stand in them, and what it sends instead.
LIES: dict[str, tuple[bytes, bytes]] = {
    "heartbeat_unknown_group": (b"\x00\x19", b"\x00\x1b"),  # 25 becomes 27
    "create_existing": (b"already exists", b"already existed"[:14]),
    "coordinator_of_a_long_name": (b"127.0.0.1", b"127.0.0.2"),
    "fetch_at_the_end": (b"\x00\x00\x00\x03", b"\x00\x00\x00\x04"),  # the high watermark moves
    "join_client_id_names_the_member": (b"some client-", b"sane client-"),
    "metadata_of_a_topic": (b"metadata-of-a-topic", b"metadata-of-a-tapic"),
}


@pytest.fixture(scope="module")
def twins(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[BrokerProcess, BrokerProcess]]:
    """Two brokers alike. Each scenario runs on them once: it uses its names up."""
    brokers = [MoldauBroker(tmp_path_factory.mktemp("moldau"), MOLDAU_SETTINGS) for _ in range(2)]
    with brokers[0] as first, brokers[1] as second:
        for each in (first, second):
            wait_until_loaded(Broker(each.host, each.port, now_ms()))
        yield first, second


@pytest.mark.slow
@pytest.mark.parametrize("scenario", sorted(LIES))
def test_an_altered_response_is_reported_as_a_difference(
    scenario: str, twins: tuple[BrokerProcess, BrokerProcess]
) -> None:
    truth = _told(twins[0], scenario, bytes)
    told = _told(twins[1], scenario, lambda answer: answer.replace(*LIES[scenario]))
    assert not truth.failure
    assert list(differences(scenario, truth.transcript, told.transcript))


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["produce_append_time_topic", "static_comes_back_unchanged", "producer_id_used"])
def test_two_runs_of_a_scenario_show_no_difference(scenario: str, twins: tuple[BrokerProcess, BrokerProcess]) -> None:
    first, again = (_told(each, scenario, bytes) for each in twins)
    assert not first.failure
    assert list(differences(scenario, first.transcript, again.transcript)) == []


def _told(broker: BrokerProcess, scenario: str, alter: Alter) -> Told:
    mutant = Mutant(broker.host, broker.port, alter)
    try:
        return tell(Broker(mutant.host, mutant.port, now_ms()), SCENARIOS[scenario])
    finally:
        mutant.close()
