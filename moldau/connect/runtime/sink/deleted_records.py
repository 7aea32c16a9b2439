"""Reports records that were deleted before a sink read them, because the consumer skips them silently."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from confluent_kafka import Consumer, KafkaException
from confluent_kafka import TopicPartition as KafkaPartition

from moldau.connect.records import Offsets, TopicPartition

logger = logging.getLogger("moldau.connect")

_TIMEOUT_S = 10.0
# Gaps of up to this many offsets are not reported as lost records. A single offset may be just a transaction marker.
_MARKER = 1


class DeletedRecords:
    """Detects lost records by comparing a sink's next expected offset with the log start offset."""

    def __init__(self, name: str, counts: Counter[str]) -> None:
        self._name = name
        self._counts = counts
        self._expected: dict[TopicPartition, int] = {}

    def assign(self, own_offsets: Offsets) -> None:
        """Start from the offsets that the sink has stored itself. Other partitions use the group's offsets."""
        self._expected = dict(own_offsets)

    def check(self, consumer: Consumer, messages: Sequence[Any], after: Mapping[TopicPartition, int]) -> None:
        """Warn if records were deleted before this poll. `after` holds the next offset of each polled partition."""
        for place in after:
            with suppress(KafkaException):  # this check only warns, so it must not fail the task
                self._check_partition(consumer, messages, place)
        self._expected.update(after)

    def _check_partition(self, consumer: Consumer, messages: Sequence[Any], place: TopicPartition) -> None:
        """Count and log the records of one partition that were deleted before the sink read them."""
        start, _ = consumer.get_watermark_offsets(KafkaPartition(*place), cached=True)
        if start <= _MARKER:
            return
        if (expected := self._expected.get(place)) is None:
            expected = consumer.committed([KafkaPartition(*place)], _TIMEOUT_S)[0].offset
        if not 0 <= expected < start - _MARKER:
            return
        # The consumer may have fetched some records before they were deleted. Those records are not lost.
        first = next(message.offset() for message in messages if (message.topic(), message.partition()) == place)
        if (count := min(start, first) - expected) > _MARKER:
            self._counts["deleted_before_read"] += count
            logger.warning(
                "%s has lost up to %d records: offsets %d to %d of %s-%d were deleted before it read them. Raise the "
                "topic's retention. If the topic holds the changes of a captured table, send the source a snapshot "
                "signal to bring the sink up to date",
                self._name,
                count,
                expected,
                expected + count - 1,
                *place,
            )
