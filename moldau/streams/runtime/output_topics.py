"""Creates the outputs that have `create=True`, and rejects existing ones whose cleanup would lose results."""

from __future__ import annotations

import logging
from collections.abc import Mapping

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.core.base.errors import ConfigError
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import NewTopic

logger = logging.getLogger("moldau.streams")


def prepare_outputs(cluster: Admin, plan: ExecutionPlan) -> None:
    """The other inputs must exist. Raises ConfigError and KafkaException."""
    created = plan.created_outputs
    inputs = [topic for topic in plan.sources if topic not in created]
    for topic, wanted in created.items():
        if cluster.has_topic(topic):
            check_cleanup(topic, wanted, _configs(cluster, topic))
            continue
        partitions = wanted.partitions or (max(cluster.partition_counts(inputs).values(), default=1) if inputs else 1)
        policy = "compact" if wanted.is_compacted else "delete"
        cluster.create_unless_exists(topic, partitions, -1, {"cleanup.policy": policy})
        cluster.new_topics([topic])


def check_cleanup(topic: str, wanted: NewTopic, configs: Mapping[str, str]) -> None:
    """Raises ConfigError."""
    policy = configs.get("cleanup.policy", "")
    has_limit = any(int(configs.get(name) or -1) >= 0 for name in ("retention.ms", "retention.bytes"))
    if wanted.is_compacted and "delete" in policy and has_limit:
        loss, needed = "retention would delete rows that are still current", "compact"
    elif not wanted.has_row_keys and "compact" in policy:
        loss, needed = "compaction would delete results that share a key", "delete"
    else:
        return
    raise ConfigError(
        f"topic {topic} has cleanup.policy={policy}, so {loss}. Write to another topic, or run "
        f"`moldau topic alter {topic} --set cleanup.policy={needed}`"
    )


def _configs(cluster: Admin, topic: str) -> dict[str, str]:
    try:
        return {config.name: config.value or "" for config in cluster.topic_configs(topic)}
    except KafkaException as error:
        logger.warning("the cleanup.policy of %s cannot be checked: %s", topic, error)
        return {}
