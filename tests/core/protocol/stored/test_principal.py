"""Principals between nodes are Apache Kafka's."""

from __future__ import annotations

from moldau.core.protocol.stored.principal import DefaultPrincipalData
from tests.support.wire import kafka_definitions


def test_the_schema_equals_the_kafka_definition() -> None:
    assert kafka_definitions.differences(DefaultPrincipalData, kafka_definitions.need()["DefaultPrincipalData"]) == []
