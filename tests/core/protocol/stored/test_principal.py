"""Principals between nodes are Apache Kafka's."""

from __future__ import annotations

from moldau.core.protocol.stored.principal import DefaultPrincipalData
from tests.support.wire import kafka_definitions


def test_is_what_kafka_defines() -> None:
    assert kafka_definitions.differences(DefaultPrincipalData, kafka_definitions.need()["DefaultPrincipalData"]) == []
