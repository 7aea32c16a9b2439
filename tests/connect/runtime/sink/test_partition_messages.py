"""The messages of a poll are grouped by partition, in their order."""

from itertools import product

import pytest
from confluent_kafka import Message

from moldau.connect.records import TopicPartition
from moldau.connect.runtime.sink.partition_messages import by_partition


@pytest.mark.parametrize("names", [["a0"], ["a0", "a1"], ["a0", "a1", "b0"]])
def test_each_partition_gets_its_messages_in_order(names: list[str]) -> None:
    places = [TopicPartition(name[0], int(name[1])) for name in names]
    for size in (0, 4):
        for polled in product(places, repeat=size):
            messages = [Message(topic=place.topic, partition=place.partition) for place in polled]
            expected: dict[TopicPartition, list[int]] = {}
            for place, message in zip(polled, messages, strict=True):
                expected.setdefault(place, []).append(id(message))
            for possible in (places, ()):
                groups = by_partition(messages, possible)
                assert {place: list(map(id, group)) for place, group in groups.items()} == expected
