"""What a request for other offsets may hold. The changes themselves are tested through the REST API."""

from __future__ import annotations

import pytest

from moldau.connect.records import TopicPartition
from moldau.connect.runtime.offsets.offset_admin import parse_offset_changes, sink_offsets
from moldau.core.base.errors import ConfigError


@pytest.mark.parametrize(
    ("body", "why"),
    [
        ({}, "need to be provided"),
        ({"offsets": ["x"]}, "must be a list of"),
        ({"offsets": [{"offset": None}]}, "cannot be null or missing"),
        ({"offsets": [{"partition": {}, "offset": 3}]}, "neither an object nor null"),
        ({"offsets": [{"partition": {}, "offset": None}]}, "must contain the keys 'kafka_topic' and 'kafka_partition'"),
        ({"offsets": [{"partition": {"kafka_topic": None, "kafka_partition": 0}}]}, "topic names"),
        ({"offsets": [{"partition": {"kafka_topic": "t", "kafka_partition": None}}]}, "partitions must be"),
        ({"offsets": [{"partition": {"kafka_topic": "t", "kafka_partition": "x"}}]}, "'x'. Partition values"),
        ({"offsets": [{"partition": {"kafka_topic": "t", "kafka_partition": 0}, "offset": {}}]}, "kafka_offset"),
    ],
)
def test_invalid_offset_changes_are_rejected_with_a_reason(body: object, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        sink_offsets(parse_offset_changes(body))


def test_numbers_may_be_text() -> None:
    place = {"kafka_topic": "t", "kafka_partition": "1"}
    given = {"offsets": [{"partition": place, "offset": {"kafka_offset": "7"}}]}
    assert sink_offsets(parse_offset_changes(given)) == {TopicPartition("t", 1): 7}
