"""Reports records that were deleted before a sink read them, because the consumer skips them silently."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from confluent_kafka import Consumer, KafkaException
from confluent_kafka import TopicPartition as KafkaPartition

from moldau.client.admin.admin_client import Admin
from moldau.connect.records import Offsets, TopicPartition
from moldau.serialization.changes.incomplete_topics import has_missed_records
from moldau.serialization.changes.snapshot_command import snapshot_command

logger = logging.getLogger("moldau.connect")

_TIMEOUT_S = 10.0
# Gaps of up to this many offsets are not reported as lost records. A single offset may be just a transaction marker.
_MARKER = 1


class DeletedRecords:
    """Detects lost records by comparing a sink's next expected offset with the log start offset."""

    def __init__(self, name: str, counts: Counter[str], *, drops_records: bool) -> None:
        self._name = name
        self._counts = counts
        self._drops_records = drops_records
        self._expected: dict[TopicPartition, int] = {}

    def assign(self, own_offsets: Offsets) -> None:
        """Start from the offsets that the sink has stored itself. Other partitions use the group's offsets."""
        self._expected = dict(own_offsets)

    def check_start(self, cluster: Admin, group: str, places: Sequence[TopicPartition]) -> list[TopicPartition]:
        """Return the newly assigned partitions whose next records were deleted. A new sink has missed all of them."""
        starts = {place: start for place, start in cluster.offsets(places, latest=False).items() if start}
        committed = cluster.committed(group) if starts else {}
        gaps = []
        for place in filter(starts.__contains__, places):
            offset = self._expected.get(place, committed.get(place, 0))
            if self._drops_records:  # the sink's own offset ends at the last record that it got
                offset = max(offset, committed.get(place, 0))
            if has_missed_records(offset, starts[place]):
                gaps.append(place)
        return gaps

    def check(
        self, consumer: Consumer, messages: Sequence[Any], after: Mapping[TopicPartition, int]
    ) -> list[TopicPartition]:
        """Warn if records were deleted before this poll, and return their partitions.

        `after` holds the next offset of each polled partition.
        """
        gaps = []
        for place in after:
            with suppress(KafkaException):  # a failed lookup must not fail the task
                if self._check_partition(consumer, messages, place):
                    gaps.append(place)
        self._expected.update(after)
        return gaps

    def _check_partition(self, consumer: Consumer, messages: Sequence[Any], place: TopicPartition) -> bool:
        """Count and log a partition's records that were deleted unread, and return whether there are any."""
        start, _ = consumer.get_watermark_offsets(KafkaPartition(*place), cached=True)
        if start <= _MARKER:
            return False
        if (expected := self._expected.get(place)) is None:
            expected = consumer.committed([KafkaPartition(*place)], _TIMEOUT_S)[0].offset
        if not 0 <= expected < start - _MARKER:
            return False
        # The consumer may have fetched some records before they were deleted. Those records are not lost.
        first = next(message.offset() for message in messages if (message.topic(), message.partition()) == place)
        count: int = min(start, first) - expected
        if count > _MARKER:
            self._counts["deleted_before_read"] += count
            logger.warning(
                "%s has lost up to %d records: offsets %d to %d of %s-%d were deleted before it read them. Raise the "
                "topic's retention. If the topic holds the changes of a captured table, run %s "
                "to bring the sink up to date",
                self._name,
                count,
                expected,
                expected + count - 1,
                *place,
                snapshot_command(table=place.topic),
            )
        return count > _MARKER
