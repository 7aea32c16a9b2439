"""Keeps workers from running on a mirror's read-only copy, while the same connectors run at the mirror's source."""

from __future__ import annotations

from collections.abc import Collection

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ConfigError, ErrorCode
from moldau.core.protocol.mirrors import MIRROR


def require_not_mirrored(cluster: Admin, topics: Collection[str], alternative: str) -> None:
    """Raise ConfigError if a mirror writes one of the topics. `alternative` tells the user how to run nevertheless."""
    for topic in topics:
        try:
            configs = cluster.topic_configs(topic)
        except KafkaException as error:
            if error.args[0].code() not in (ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION):
                raise
            continue
        if any(config.name == MIRROR and config.value for config in configs):
            raise ConfigError(
                f"topic {topic} is a read-only copy, and the same connectors may still run at its source. To move "
                f"them here, an operator must run `moldau mirror promote`. {alternative}"
            )
