"""Tells a source connector which topics its records reach after the transforms, and describes these topics."""

from __future__ import annotations

import time
from collections.abc import Collection, Set
from contextlib import suppress
from functools import cached_property

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.destinations import Destinations
from moldau.connect.runtime.routing import TopicRoutes
from moldau.connect.transforms.chain import Chain
from moldau.core.base.errors import MoldauError

_CHECK_S = 5.0


class WorkerDestinations(TopicRoutes, Destinations):
    """Answers a source's questions about the topics that its records reach, during one run of a task."""

    def __init__(self, chain: Chain, connection: Connection) -> None:
        """Create a metadata cache for a source task's destination topics."""
        super().__init__(chain)
        self._connection = connection
        self._counts: dict[str, int] = {}
        # Avoids repeated lookups of missing topics. Such a topic is looked up again only after the task writes to it.
        self._absent: set[str] = set()
        self._has_written = False  # whether records were committed since the last check
        self._check_due_s = 0.0

    def connection(self) -> Connection:
        return self._connection

    @cached_property
    def _cluster(self) -> Admin:
        return Admin(self._connection)

    def partition_counts(self, topics: Collection[str]) -> dict[str, int]:
        """Return the partition count of each topic's destination after routing. Omit missing destinations."""
        routes = {topic: self.route(topic) for topic in topics}
        if unknown := {*routes.values()} - self._counts.keys() - self._absent:
            self._counts |= self._cluster.partition_counts(unknown)
            self._absent |= unknown - self._counts.keys()
        return {topic: self._counts[route] for topic, route in routes.items() if route in self._counts}

    def committed(self, topics: Set[str]) -> None:
        """Note that the task has committed records. `topics` has all topics written by the task so far."""
        self._absent = self._absent - topics
        self._has_written = True

    def has_added_partitions(self) -> bool:
        """Return whether a topic has more partitions than the source connector was told.

        The cluster is queried only if records were committed since the last check, and at most once every few seconds.
        """
        if not (self._has_written and self._counts) or time.monotonic() < self._check_due_s:
            return False
        counts = {}
        with suppress(KafkaException):  # ignore the error, because the producer reports outages
            counts = {topic.name: len(topic.partitions) for topic in self._cluster.poll_topics(list(self._counts))}
            self._has_written = False
        self._check_due_s = time.monotonic() + _CHECK_S
        return any(count > self._counts[topic] for topic, count in counts.items())

    def is_compacted(self, topic: str) -> bool:
        with suppress(KafkaException, MoldauError):  # a source may lack permission to describe configs
            configs = self._cluster.topic_configs(self.route(topic))
            return any(config.name == "cleanup.policy" and "compact" in (config.value or "") for config in configs)
        return False

    def has_records(self, topic: str) -> bool:
        counts = self._cluster.partition_counts([self.route(topic)])
        partitions = [(name, number) for name, count in counts.items() for number in range(count)]
        return bool(partitions) and any(self._cluster.required_offsets(partitions, latest=True).values())
