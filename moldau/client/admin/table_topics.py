"""Creates the topic of a captured table, with configs that keep all of the table's rows.

The topic is not compacted. Compaction would keep only a row's last update, which may lack the row's large values.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.admin.topic_bounds import within_bound
from moldau.core.base.errors import ErrorCode

logger = logging.getLogger("moldau.client")

_KEEPING = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}


def create_table_topic(cluster: Admin, topic: str, partitions: int, replicas: int, configs: Mapping[str, str]) -> None:
    """Create a topic with unlimited retention, except where `configs` or the cluster's rules demand less.

    Raise KafkaException on failure, also if the topic exists.
    """
    added = {key: value for key, value in _KEEPING.items() if key not in configs}
    while True:
        try:
            return cluster.create_topic(topic, partitions, replicas, {**added, **configs})
        except KafkaException as error:
            rejection = error.args[0]
            if bounded := within_bound(topic, added, rejection.str()):
                added = bounded
            elif added and rejection.code() == ErrorCode.POLICY_VIOLATION:
                text = "topic %s may lose rows, because it cannot be created with unlimited retention: %s"
                logger.warning(text, topic, rejection.str())
                added = {}
            else:
                raise


def may_expire(cluster: Admin, topic: str) -> bool:
    """Return whether retention can delete a topic's records. Raise KafkaException if its configs cannot be read."""
    configs = {config.name: config.value or "" for config in cluster.topic_configs(topic)}
    has_limit = any(int(configs.get(key) or -1) >= 0 for key in ("retention.ms", "retention.bytes"))
    return has_limit and "delete" in configs.get("cleanup.policy", "")
