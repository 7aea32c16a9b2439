"""Keeps a producer's batches within `max.message.bytes` of its topics.

That limit applies to a whole batch, and librdkafka, unlike the Java producer, does not split a batch that is rejected.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import MoldauError

logger = logging.getLogger("moldau.client")

DEFAULT_BYTES = 1_000_000  # librdkafka's batch.size, which is just below the limit of Kafka's topics
CAUTIOUS_BYTES = 16_384  # the Java producer's batch.size
_HEADER_BYTES = 128  # room for the batch header and the compression framing


def batch_settings(cluster: Admin, topics: Iterable[str], rejecting: Collection[str] = ()) -> dict[str, int]:
    """Return the `batch.size` setting for a producer that writes to `topics`. The result is empty if the default fits.

    A topic's limit may be unreadable, because the topic is missing or the user may not describe its configs. The
    default limit is then assumed. If such a topic is in `rejecting`, it has already rejected a batch as too large, and
    a small limit is assumed instead.
    """
    limits = [
        max_message_bytes(cluster, topic) or (CAUTIOUS_BYTES if topic in rejecting else DEFAULT_BYTES)
        for topic in {*topics, *rejecting}
    ]
    limit = min(limits, default=DEFAULT_BYTES)
    # Leave a margin of 1%, because compression makes incompressible data slightly larger.
    return {"batch.size": max(1, limit - limit // 100 - _HEADER_BYTES)} if limit < DEFAULT_BYTES else {}


def max_message_bytes(cluster: Admin, topic: str) -> int | None:
    """Return a topic's `max.message.bytes`, or None if it cannot be read."""
    try:
        configs = cluster.topic_configs(topic)
    except (KafkaException, MoldauError) as error:
        logger.debug("max.message.bytes of topic %s is not known: %s", topic, error)
        return None
    return next((int(config.value) for config in configs if config.name == "max.message.bytes" and config.value), None)
