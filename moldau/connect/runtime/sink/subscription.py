"""Finds the topics that match `topics.regex`, because librdkafka's patterns differ from Java's."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException

logger = logging.getLogger("moldau.connect")

_LIST_TIMEOUT_S = 5.0  # short, because the task can neither read nor stop while it lists topics


class PatternSubscription:
    """Lists the cluster's topics at intervals, and reports when the consumer must subscribe again."""

    def __init__(
        self, name: str, matches: Callable[[str], bool], interval_s: float, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._name = name
        self._matches = matches
        self._interval_s = interval_s
        self._clock = clock
        self._due_s = clock()
        self._topics: set[str] | None = None

    def changed_topics(self, consumer: Consumer) -> list[str]:
        """Return all matching topics if they have changed, and otherwise an empty list."""
        if self._clock() < self._due_s:
            return []
        try:
            topics = set(filter(self._matches, consumer.list_topics(timeout=_LIST_TIMEOUT_S).topics))
        except KafkaException as error:
            logger.warning("%s: cannot list the topics for topics.regex; retrying: %s", self._name, error.args[0].str())
            self._due_s = self._clock() + _LIST_TIMEOUT_S
            return []
        self._due_s = self._clock() + self._interval_s
        if topics == self._topics:
            return []
        if not topics:
            logger.warning("%s: no topic matches topics.regex; waiting for one", self._name)
        self._topics = topics
        return sorted(topics)
