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
CAUTIOUS_BYTES = 16_384  # the Java producer's
_HEADER_BYTES = 128  # of a batch and of its compression


def batch_settings(cluster: Admin, topics: Iterable[str], rejecting: Collection[str] = ()) -> dict[str, int]:
    """`batch.size` for a producer that writes to these topics; empty if the default fits.

    A topic may not exist yet, and a writer need not have the right to describe its configs. Such a topic is taken to
    have the default limit, unless it is one of `rejecting`, which have rejected a batch for its size.
    """
    limits = [
        max_message_bytes(cluster, topic) or (CAUTIOUS_BYTES if topic in rejecting else DEFAULT_BYTES)
        for topic in {*topics, *rejecting}
    ]
    limit = min(limits, default=DEFAULT_BYTES)
    # Data that cannot be compressed grows a little.
    return {"batch.size": max(1, limit - limit // 100 - _HEADER_BYTES)} if limit < DEFAULT_BYTES else {}


def max_message_bytes(cluster: Admin, topic: str) -> int | None:
    try:
        configs = cluster.topic_configs(topic)
    except (KafkaException, MoldauError) as error:
        logger.debug("max.message.bytes of topic %s is not known: %s", topic, error)
        return None
    return next((int(config.value) for config in configs if config.name == "max.message.bytes" and config.value), None)
