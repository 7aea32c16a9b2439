"""Finds the last message of each partition in a poll."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from confluent_kafka import Message

from moldau.connect.records import TopicPartition


def last_messages(messages: Sequence[Any], possible: Collection[TopicPartition] = ()) -> dict[TopicPartition, Any]:
    """Return the last message of each partition. Passing all `possible` partitions makes this faster."""
    messages = messages[-1:] if len(possible) == 1 else messages
    partitions = map(Message.partition, messages)
    is_one_topic = len({place.topic for place in possible}) == 1
    places = partitions if is_one_topic else zip(map(Message.topic, messages), partitions, strict=True)
    last = dict(zip(places, messages, strict=True))
    return {TopicPartition(message.topic(), message.partition()): message for message in last.values()}
