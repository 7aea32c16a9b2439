"""CreatePartitions on the wire: what grows, and refusals in Kafka's words."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Place, fetch, fetch_partition, new_name, new_topic, produce

Told = dict[str, tuple[int, str | None]]


def grow(
    wire: Wire, *topics: tuple[Any, ...], version: int = 3, timeout_ms: int = 30_000, validate: bool = False
) -> Told:
    wanted = [
        CreatePartitionsTopic(
            name, count, None if not placed else [CreatePartitionsAssignment(list(each)) for each in placed[0]]
        )
        for name, count, *placed in topics
    ]
    request = CreatePartitionsRequest(wanted, timeout_ms, validate)
    answer = wire.call(request, CreatePartitionsResponse, version)
    told = {result.name: (result.error_code, result.error_message) for result in answer.results}
    assert len(told) == len(answer.results)
    return told


def wait_for_partitions(wire: Wire, name: str, count: int) -> None:
    """Wait until the topic has exactly `count` partitions. Kafka takes a moment to lead new ones."""
    topic = ListOffsetsTopic(name, [ListOffsetsPartition(index, -1, -1) for index in range(count + 1)])

    def error_codes() -> list[int]:
        parts = wire.call(ListOffsetsRequest(-1, 0, [topic]), ListOffsetsResponse, 7).topics[0].partitions
        return sorted(part.error_code for part in parts)

    wait_until(lambda: error_codes() == [0] * count + [ErrorCode.UNKNOWN_TOPIC_OR_PARTITION], state=error_codes)


@pytest.mark.parametrize("version", range(4))
def test_new_partitions_are_there_and_the_old_ones_stay(wire: Wire, version: int) -> None:
    topic = new_topic(wire, 1)
    assert produce(wire, topic, make_batch([b"a"])).base_offset == 0
    assert grow(wire, (topic.name, 3), version=version) == {topic.name: (0, None)}
    wait_for_partitions(wire, topic.name, 3)
    assert produce(wire, Place(topic, 2), make_batch([b"b"])).base_offset == 0
    assert produce(wire, topic, make_batch([b"c"])).base_offset == 1
    parts = fetch(wire, topic, fetch_partition(0), fetch_partition(2))
    assert sorted((part.partition_index, part.high_watermark) for part in parts) == [(0, 2), (2, 1)]


def test_manual_assignments_are_accepted_and_validate_only_adds_nothing(wire: Wire) -> None:
    topic = new_topic(wire, 1)
    assert grow(wire, (topic.name, 3, [[1], [1]]), validate=True) == {topic.name: (0, None)}
    assert grow(wire, (topic.name, 2, [[1]])) == {topic.name: (0, None)}
    wait_for_partitions(wire, topic.name, 2)


def test_invalid_growth_is_rejected_and_adds_no_partition(wire: Wire) -> None:
    name = new_topic(wire, 2).name
    nothing = new_name()
    includes = "The manual partition assignment includes"
    less = f"The topic {name} currently has 2 partition(s); {{}} would not be an increase."
    for growth, refusal in (
        ((nothing, 3), (3, None)),
        (("a b", 3), (3, None)),
        (("", 3), (3, None)),
        (("__cluster_metadata", 3), (3, None)),
        ((name, 2), (37, "Topic already has 2 partition(s).")),
        ((name, 1), (37, less.format(1))),
        ((name, -1), (37, less.format(-1))),
        (
            (name, 4, [[1]]),
            (39, "Attempted to add 2 additional partition(s), but only 1 assignment(s) were specified."),
        ),
        ((name, 3, []), (39, "Attempted to add 1 additional partition(s), but only 0 assignment(s) were specified.")),
        ((name, 3, [[7]]), (39, f"{includes} broker 7, but no such broker is registered.")),
        ((name, 3, [[1, 1]]), (39, f"{includes} the broker 1 more than once.")),
        ((name, 3, [[]]), (39, f"{includes} an empty replica list.")),
    ):
        assert grow(wire, growth) == {growth[0]: refusal}, growth
    assert grow(wire, (name, 3), timeout_ms=0) == {name: (7, None)}
    assert grow(wire, (name, 3), (name, 4), (nothing, 1)) == {name: (42, "Duplicate topic name."), nothing: (3, None)}
    assert grow(wire) == {}
    wait_for_partitions(wire, name, 2)


def test_more_than_kafkas_bound_is_refused_whole(wire: Wire, oracle: bool) -> None:
    if oracle:
        pytest.skip("the oracle answers -1 and makes 10,000 of them")
    name = new_topic(wire, 1).name
    assert grow(wire, (name, 10_002)) == {name: (44, "Excessively large number of partitions per request.")}
    wait_for_partitions(wire, name, 1)
