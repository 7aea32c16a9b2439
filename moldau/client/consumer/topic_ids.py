"""Notices that a topic's name has come to mean another topic. librdkafka's consumer goes on at the old offsets."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import NotFound, Unreachable

_NO_ID = "A" * 22  # from brokers without topic ids


class TopicIdWatch:
    """`ids` has those of the assigned topics. `interval_s`: the least time between two queries."""

    def __init__(self, cluster: Admin, clock: Callable[[], float] = time.monotonic, interval_s: float = 1.0) -> None:
        self.ids: dict[str, str] = {}
        self._cluster = cluster
        self._clock = clock
        self._interval_s = interval_s
        self._due_s = 0.0

    def assign(self, topics: Collection[str]) -> None:
        """Look up the ids of these topics. Raises NotFound, Unreachable."""
        found = self._cluster.topics(sorted(topics)) if topics else []
        self.ids = {topic.name: topic.id for topic in found if topic.id != _NO_ID}

    def replaced(self) -> list[str]:
        """The topics that have another id than at `assign`; none if the next query is not due yet."""
        if not self.ids or self._clock() < self._due_s:
            return []
        try:
            found = self._cluster.topics(list(self.ids))
        except (NotFound, Unreachable, KafkaException):
            found = []  # the consumer handles these; failing would make it repeat records
        self._due_s = self._clock() + self._interval_s
        return [topic.name for topic in found if topic.id not in (self.ids[topic.name], _NO_ID)]
