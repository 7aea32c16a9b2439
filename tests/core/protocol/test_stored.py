"""The declared stored records are Kafka's, field by field."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.wire import kafka_definitions, message_values

pytestmark = pytest.mark.external


@pytest.mark.parametrize("cls", message_values.STORED, ids=lambda cls: cls.__name__)
def test_each_stored_schema_equals_the_kafka_definition(cls: type[Any]) -> None:
    assert kafka_definitions.differences(cls, kafka_definitions.need()[cls.__name__]) == []


def test_all_metadata_records_of_kafka_are_declared() -> None:
    kafkas = {name for name, definition in kafka_definitions.need().items() if definition["type"] == "metadata"}
    kafkas = {
        name for name in kafkas if not name.startswith("Remote")
    }  # tiered storage keeps these in a topic of its own
    assert kafkas - {cls.__name__ for cls in message_values.STORED} == set()
