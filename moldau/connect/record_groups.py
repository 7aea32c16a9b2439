"""Splits a batch of sink records by partition, and extracts their values."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from operator import attrgetter
from typing import Any

from moldau.connect.records import SinkRecord, TopicPartition


def values_of(records: Sequence[SinkRecord]) -> list[Any]:
    """Return the value of each record."""
    return [record.value for record in records]


def by_origin(records: Sequence[SinkRecord]) -> dict[TopicPartition, list[SinkRecord]]:
    """Group records by the partition from which they were read, keeping their order."""
    groups: dict[TopicPartition, list[SinkRecord]] = {}
    for (original, topic, partition), run in groupby(records, attrgetter("original_topic", "topic", "partition")):
        groups.setdefault(TopicPartition(original or topic, partition), []).extend(run)
    return groups
