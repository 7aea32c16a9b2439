"""The ids of a sink's topics. An offset means nothing in another topic of the same name."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.errors import NotFound, Unreachable
from moldau.core.base.errors import MoldauError

_CHECK_S = 1.0
_NO_ID = "A" * 22  # from brokers without topic ids


class SinkTopicRecreated(MoldauError):
    """A topic was deleted while a sink read it. The task's restart begins at the start of the new one."""


class SinkTopicIds:
    """`ids` has those of the assigned topics."""

    def __init__(self, cluster: Admin, clock: Callable[[], float] = time.monotonic) -> None:
        self.ids: dict[str, str] = {}
        self._cluster = cluster
        self._clock = clock
        self._due_s = 0.0

    def assign(self, topics: Collection[str]) -> None:
        """Look up the ids of these topics. Raises NotFound, Unreachable."""
        found = self._cluster.topics(sorted(topics)) if topics else []
        self.ids = {topic.name: topic.id for topic in found if topic.id != _NO_ID}

    def check(self) -> None:
        """Raises SinkTopicRecreated. Queries the cluster at most once a second."""
        if not self.ids or self._clock() < self._due_s:
            return
        try:
            found = self._cluster.topics(list(self.ids))
        except (NotFound, Unreachable, KafkaException):
            found = []  # the consumer handles these; failing the task would make it repeat records
        self._due_s = self._clock() + _CHECK_S
        for topic in found:
            if topic.id not in (self.ids[topic.name], _NO_ID):
                raise SinkTopicRecreated(f"the topic {topic.name} was deleted and created again")
