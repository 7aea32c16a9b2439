"""Finds the size limit of a source's topic, so that the source can split large records instead of failing."""

from __future__ import annotations

import logging

from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.runtime.config import ConnectorConfig

logger = logging.getLogger("moldau.connect")

DEFAULT_BYTES = 1_000_000  # librdkafka's default limit, slightly below a Kafka topic's default
_SMALLEST_BYTES = 2048


class TopicSizeLimit:
    """Tracks the largest record batch that a source may send.

    `batch_bytes` is that size, or None if no limit below DEFAULT_BYTES is known.
    """

    def __init__(self, config: ConnectorConfig, connection: Connection) -> None:
        """Find the largest record batch that both the source's topic and its producer accept."""
        self._topic = config.make_source().split_topic
        self._name = config.name
        self._connection = connection
        # With errors.tolerance=all, ignore the producer's size limit here: the user wants larger records skipped, not
        # split.
        settings = {**connection.settings, **config.client} if config.common.tolerance == "none" else {}
        self._producer_bytes = int(settings.get("message.max.bytes", DEFAULT_BYTES))
        self.batch_bytes: int | None = None
        if self._topic is not None:
            known = min(self._described(self._topic), self._producer_bytes)
            self.batch_bytes = known if known < DEFAULT_BYTES else None

    def lower(self) -> bool:
        """Lower the limit after a batch was rejected for its size. Return False if that cannot help."""
        rejected = self.batch_bytes or self._producer_bytes
        if self._topic is None or rejected <= _SMALLEST_BYTES:
            return False
        described = self._described(self._topic)
        self.batch_bytes = described if described < rejected else max(_SMALLEST_BYTES, rejected // 2)
        logger.warning(
            "%s: topic %s rejected records as too large; they are sent again in batches of at most %d bytes",
            self._name,
            self._topic,
            self.batch_bytes,
        )
        return True

    def _described(self, topic: str) -> int:
        """Return the topic's `max.message.bytes`, or the producer's limit if that setting cannot be read.

        The topic may not exist yet, or the source may lack the optional permission to describe the topic's configs.
        Raise KafkaException if the cluster is unreachable.
        """
        try:
            configs = Admin(self._connection).topic_configs(topic)
        except KafkaException as error:
            if error.args[0].code() in (KafkaError._TIMED_OUT, KafkaError._TRANSPORT):
                raise  # fail now, or the task would wait for the unreachable cluster a second time
            logger.debug("%s: max.message.bytes of topic %s is not known: %s", self._name, topic, error)
            return self._producer_bytes
        values = (int(config.value) for config in configs if config.name == "max.message.bytes" and config.value)
        return next(values, self._producer_bytes)
