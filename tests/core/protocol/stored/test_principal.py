"""Principals between nodes are Apache Kafka's."""

from __future__ import annotations

import pytest

from moldau.core.protocol.stored.principal import DefaultPrincipalData
from tests.support.wire import kafka_definitions

pytestmark = pytest.mark.external


def test_the_schema_equals_the_kafka_definition() -> None:
    assert kafka_definitions.differences(DefaultPrincipalData, kafka_definitions.need()["DefaultPrincipalData"]) == []
