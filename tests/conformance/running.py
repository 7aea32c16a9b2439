"""Both brokers, started once with equal settings, and the scenarios run on them.

Never lives here: what is asked (scenarios/) or what may differ (compare.py).
"""

from __future__ import annotations

import importlib
import pkgutil
import time
import traceback
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from moldau.core.protocol.messages.describe_groups import DescribeGroupsRequest, DescribeGroupsResponse
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from tests.conformance.asking import SCENARIOS, Ask, Broker, Scenario
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.peer import ApacheKafka
from tests.support.security.sasl_listener import add_sasl, sasl_of
from tests.support.wire.connection import Wire

# Fewer partitions of the offsets topic: the peer takes a while to load fifty.
# A short session may be asked for, so that one that runs out can be waited for; KIP-848 groups are assigned at once.
SETTINGS = {
    "offsets.topic.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "1000",
    "transaction.state.log.num.partitions": "3",
    "group.consumer.min.session.timeout.ms": "1000",
    "group.consumer.min.heartbeat.interval.ms": "100",
    "group.consumer.min.assignment.interval.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
    "share.coordinator.state.topic.num.partitions": "3",
    "group.share.assignment.interval.ms": "0",
    "group.share.min.session.timeout.ms": "1000",
    "group.share.min.heartbeat.interval.ms": "100",
    "group.share.min.record.lock.duration.ms": "1000",
    "group.share.max.record.lock.duration.ms": "600000",
    "group.share.max.size": "5",
}
# Kafka looks now and then for transactions that took too long.
KAFKA_SETTINGS = {**SETTINGS, "node.id": "1", "transaction.abort.timed.out.transaction.cleanup.interval.ms": "200"}
MOLDAU_SETTINGS = {**SETTINGS, "node.id": "1"}  # acks=all means synced, the default
SIDE_BY_SIDE = 4
PATIENCE_S = 60.0


class Told(NamedTuple):
    """One scenario's transcript on one broker, or the traceback of how it failed."""

    transcript: dict[str, Any]
    failure: str = ""
    seconds: float = 0.0


def load_scenarios() -> dict[str, Scenario]:
    """Every scenario of every module in scenarios/."""
    folder = Path(__file__).with_name("scenarios")
    for module in pkgutil.iter_modules([str(folder)]):
        importlib.import_module(f"tests.conformance.scenarios.{module.name}")
    return SCENARIOS


def both(directory: Path) -> tuple[BrokerProcess, BrokerProcess]:
    """Apache Kafka and Moldau, not yet started, each with a second listener that has SASL."""
    brokers = (
        ApacheKafka(directory / "kafka", KAFKA_SETTINGS),
        MoldauBroker(directory / "moldau", MOLDAU_SETTINGS),
    )
    for broker in brokers:
        add_sasl(broker)
    return brokers


def tell_all(broker: BrokerProcess, scenarios: Iterable[Scenario], begun_ms: int) -> dict[str, Told]:
    """Run scenarios on a broker that serves, some side by side: they share nothing but the broker.

    Those that change it for all come last, one after the other.
    """
    place = Broker(broker.host, broker.port, begun_ms, sasl_of(broker).port)
    wait_until_loaded(place)
    everyone = list(scenarios)
    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        futures = {each.name: pool.submit(tell, place, each) for each in everyone if not each.alone}
        told = {name: future.result() for name, future in futures.items()}
    return told | {each.name: tell(place, each) for each in everyone if each.alone}


def tell(place: Broker, one: Scenario) -> Told:
    """Run one scenario."""
    return tell_with(Ask(place, one.name), one)


def tell_with(ask: Ask, one: Scenario) -> Told:
    """Run one scenario with what it asks by, which is closed then."""
    begun = time.monotonic()
    failure = ""
    try:
        one.tell(ask)
    except Exception:
        failure = traceback.format_exc()
    finally:
        ask.close()
    return Told(ask.transcript, failure, time.monotonic() - begun)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def wait_until_loaded(place: Broker) -> None:
    """Until every group has its coordinator and producer ids are to be had."""
    probes = DescribeGroupsRequest([f"probe-{number}" for number in range(64)])
    deadline = time.monotonic() + PATIENCE_S
    with Wire(place.host, place.port) as wire:
        while True:
            found = wire.call(FindCoordinatorRequest(key="probe"), FindCoordinatorResponse, 3).error_code
            groups = wire.call(probes, DescribeGroupsResponse, 5).groups
            ids = wire.call(InitProducerIdRequest(None, 1), InitProducerIdResponse, 4).error_code
            if not found and not ids and not any(group.error_code for group in groups):
                return
            assert time.monotonic() < deadline, "groups or producer ids are not served"
            time.sleep(0.1)
