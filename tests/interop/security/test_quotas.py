"""Quotas by Kafka's own tool and by ours, and a producer that is held back. Also on the oracle."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest
from confluent_kafka import Producer

from moldau.client.admin.quotas import alter_quotas, quotas
from moldau.client.config import Connection
from tests.support import peer, requirements
from tests.support.brokers.process import BrokerProcess
from tests.support.waiting import wait_until

TOOL = "kafka.admin.ConfigCommand"
PATIENCE_S = 60


@pytest.mark.prove  # tests/conformance compares the responses to these requests
def test_kafkas_tool_sets_and_shows_quotas(broker: BrokerProcess) -> None:
    requirements.need_peer()
    bob = ("--entity-type", "users", "--entity-name", "bob")

    def tool(*arguments: str) -> str:
        return peer.run_tool(TOOL, "--bootstrap-server", broker.bootstrap, *arguments)

    tool("--alter", "--add-config", "consumer_byte_rate=2048,request_percentage=200", *bob)
    shown = tool("--describe", *bob)
    assert re.search(r"user-principal 'bob' are .*consumer_byte_rate=2048.0", shown)
    assert "request_percentage=200.0" in shown
    found = {each.key: each.value for each in quotas(connection(broker)) if each.entity == {"user": "bob"}}
    assert found == {"consumer_byte_rate": 2048.0, "request_percentage": 200.0}
    tool("--alter", "--delete-config", "consumer_byte_rate,request_percentage", *bob)
    assert "consumer_byte_rate" not in tool("--describe", *bob)


def test_a_producer_beyond_its_rate_is_held_back(broker: BrokerProcess, new_topic: Callable[..., str]) -> None:
    entity = {"client-id": "hasty"}
    alter_quotas(connection(broker), entity, {"producer_byte_rate": 10_000.0})
    throttles: list[float] = []

    def throttled(event: Any) -> None:
        throttles.append(event.throttle_time)

    topic = new_topic()
    producer = Producer(
        {"bootstrap.servers": broker.bootstrap, "client.id": "hasty", "throttle_cb": throttled, "linger.ms": 0}
    )

    def is_throttled() -> bool:
        producer.produce(topic, bytes(30_000))
        producer.poll(0.1)
        return any(throttles)

    try:
        wait_until(is_throttled)
    finally:
        alter_quotas(connection(broker), entity, {"producer_byte_rate": None})
    assert producer.flush(PATIENCE_S) == 0


def connection(broker: BrokerProcess) -> Connection:
    return Connection(broker.bootstrap, {})
