"""Groups the messages of a poll by partition."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from itertools import groupby
from typing import Any

from confluent_kafka import Message

from moldau.connect.records import TopicPartition

PartitionMessages = Mapping[TopicPartition, Sequence[Any]]  # No partition has an empty sequence.


def by_partition(messages: Sequence[Any], possible: Collection[TopicPartition] = ()) -> PartitionMessages:
    """Return the messages of each partition, in order. Passing all `possible` partitions makes this faster."""
    if len(possible) == 1 and messages:
        return {_place(messages[0]): messages}
    is_one_topic = len({place.topic for place in possible}) == 1
    groups: dict[tuple[Any, Any], list[Any]] = defaultdict(list)
    for topic, of_topic in [(None, messages)] if is_one_topic else groupby(messages, Message.topic):
        for partition, run in groupby(of_topic, Message.partition):
            groups[topic, partition] += run
    return {_place(group[0]): group for group in groups.values()}


def last_messages(groups: PartitionMessages) -> dict[TopicPartition, Any]:
    return {place: group[-1] for place, group in groups.items()}


def _place(message: Any) -> TopicPartition:
    return TopicPartition(message.topic(), message.partition())
