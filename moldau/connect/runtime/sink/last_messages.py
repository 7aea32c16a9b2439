"""Finds the last message of each partition in a poll."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from confluent_kafka import Message

from moldau.connect.records import TopicPartition


def last_messages(messages: Sequence[Any], *, is_one_topic: bool = False) -> dict[TopicPartition, Any]:
    """Return the last message of each partition. With `is_one_topic`, it saves hashing the topic of each message."""
    partitions = map(Message.partition, messages)
    places = partitions if is_one_topic else zip(map(Message.topic, messages), partitions, strict=True)
    last = dict(zip(places, messages, strict=True))
    return {TopicPartition(message.topic(), message.partition()): message for message in last.values()}
