"""A program's topics: looks up the inputs, creates the internal topics, and deletes them on a reset."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.streams.dsl.plan import ExecutionPlan, JoinPlan, TablePlan
from moldau.streams.editing.manifest import checkpoint_topic, manifest_topic
from moldau.streams.errors import KeysMoved, MissingSourceTopic, NotCopartitioned, StateMismatch
from moldau.streams.runtime.changelog_configs import CHANGELOG_CONFIGS, create_changelog

logger = logging.getLogger("moldau.streams")

# The active segment is never deleted, so small segments keep the topics small.
_SEGMENT_BYTES = str(50 << 20)
# Repartition topics have unlimited retention, because a program may be stopped for a long time. The program purges the
# records that it has consumed. A tenant's limits may impose a shorter retention. The program then stops if unprocessed
# records were deleted.
_REPARTITION = {"cleanup.policy": "delete", "retention.ms": "-1", "segment.bytes": _SEGMENT_BYTES}

EnsureTopic = Callable[[str, int, dict[str, str]], int]  # takes a topic, partition count and configs


def key_topic(app: str) -> str:
    """Return the name of the topic that holds the key for signing queries between processes.

    The topic exists only if HTTP logins are enabled.
    """
    return f"{app}-query-key"


def require_inputs(cluster: Admin, plan: ExecutionPlan) -> None:
    """Raise MissingSourceTopic unless the topics of all streams and tables exist."""
    for topic in dict.fromkeys([*plan.inputs, *plan.global_topics]):
        if topic not in plan.internal_topics and topic not in plan.created_outputs:
            _require(cluster, topic)


def prepare_topics(
    cluster: Admin, plan: ExecutionPlan, deleted: Collection[str] = (), *, message_bytes: int = 0
) -> dict[str, int]:
    """Create missing internal topics. Return the partition counts of all topics read by the program.

    `deleted` names topics that were just deleted, but that brokers may still list. `message_bytes` is the program's
    `message.max.bytes`.

    Raise MissingSourceTopic if an input is missing, KeysMoved or StateMismatch if partition counts do not fit, and
    KafkaException if a request fails.
    """

    def ensure(topic: str, partitions: int, configs: dict[str, str]) -> int:
        if topic in deleted and _create(cluster, topic, partitions, configs, message_bytes):
            return partitions
        return ensure_topic(cluster, topic, partitions, configs, message_bytes)

    if late_topic := plan.own_late_topic:
        ensure(late_topic, 1, {"cleanup.policy": "delete"})
    return _partition_counts(cluster, plan, ensure)


def planned_partitions(cluster: Admin, plan: ExecutionPlan, deleted: Collection[str]) -> dict[str, int]:
    """Predict the partition counts of the program's topics. The topics in `deleted` are assumed to be recreated.

    This changes nothing, but raises the same errors as `prepare_topics`.
    """
    kept = set(plan.internal_topics).difference(deleted)
    counts = cluster.partition_counts(kept) if kept else {}
    # Outputs may not exist yet, because `moldau streams diff` creates no topics.
    missing = [topic for topic in plan.created_outputs if not cluster.has_topic(topic)]
    return _partition_counts(cluster, plan, lambda topic, count, _: counts.setdefault(topic, count), missing)


def _partition_counts(
    cluster: Admin, plan: ExecutionPlan, ensure: EnsureTopic, missing_outputs: Collection[str] = ()
) -> dict[str, int]:
    """Return the partition counts of a program's topics, and check that each changelog matches its input.

    `ensure` is called for each internal topic with the wanted count, and returns the actual count.
    """
    partitions = {
        topic: _partitions(cluster, topic) for topic in [*plan.sources, *plan.table_sources, *plan.global_topics]
    }
    for topic in plan.ordered_outputs:
        partitions[topic] = 1 if topic in missing_outputs else len(cluster.new_topics([topic])[0].partitions)
    for stage in plan.stages:
        if isinstance(stage, JoinPlan):
            partitions.update(_prepare_join(cluster, stage, partitions, plan.internal_topics, ensure))
            continue
        sources = [stage.source] if isinstance(stage, TablePlan) else [port.source for port in stage.inputs.values()]
        needed = max(partitions[source] for source in sources)
        if stage.repartition:
            needed = partitions[stage.repartition] = ensure(stage.repartition, needed, _REPARTITION)
        actual = ensure(stage.changelog, needed, CHANGELOG_CONFIGS)
        if actual < needed and not stage.repartition and sources[0] in plan.sources:
            raise KeysMoved(sources[0], actual, needed)
        if actual != needed:
            raise StateMismatch(
                stage.what.name, f"{stage.changelog} has {actual} partitions, but its input has {needed}"
            )
    for topic, sent in plan.sent.items():
        if (count := ensure(topic, needed := partitions[sent.source], CHANGELOG_CONFIGS)) != needed:
            raise StateMismatch(sent.path[0].label, f"{topic} has {count} partitions, but its input has {needed}")
    return partitions


def topic_ids(cluster: Admin, plan: ExecutionPlan) -> dict[str, str]:
    """Return the ids of the program's input and internal topics. Call `prepare_topics` first."""
    return {topic.name: topic.id for topic in cluster.new_topics(list({*plan.inputs, *plan.internal_topics}))}


def _prepare_join(
    cluster: Admin, join: JoinPlan, known: Mapping[str, int], internal: list[str], ensure: EnsureTopic
) -> dict[str, int]:
    """Ensure that a join's internal topics exist, and return the partition counts of both sides.

    Raise an error if the counts differ, because the sides must be co-partitioned.
    """
    counts: dict[str, int] = {}
    if join.what.table.is_global:
        return counts
    if join.copied and join.table in known:  # this join shares an earlier join's copy of the table
        counts[join.table] = known[join.table]
    if not join.repartition:
        counts[join.source] = known[join.source]
    if not join.copied:
        counts[join.table] = _partitions(cluster, join.table)
    if len(set(counts.values())) > 1:
        raise NotCopartitioned(join.what.name, join.source, counts[join.source], join.table, counts[join.table])
    count = max(counts.values(), default=0) or max(known[join.source], known[join.what.table.topic])
    if join.repartition:
        counts[join.repartition] = ensure(join.repartition, count, _REPARTITION)
    if join.copied:
        counts[join.table] = ensure(join.table, count, CHANGELOG_CONFIGS)
    if len(set(counts.values())) > 1:
        for topic in (join.source, join.what.table.topic):
            if topic in counts and topic not in internal and counts[topic] > min(counts.values()):
                raise KeysMoved(topic, min(counts.values()), counts[topic])
        sides = ", ".join(f"{topic} has {number}" for topic, number in counts.items())
        raise StateMismatch(join.what.name, f"both sides of a join need the same number of partitions, but {sides}")
    return counts


def reset(cluster: Admin, plan: ExecutionPlan, earlier: Iterable[str] = ()) -> list[str]:
    """Delete the program's internal topics and consumer group, and return their names.

    `earlier` lists the internal topics of earlier versions, which are deleted too.
    """
    deleted = []
    # Delete the group first. That fails if the program is running or the user lacks the permission, so no topic is
    # deleted in those cases.
    if any(group.name == plan.app for group in cluster.groups()):
        cluster.delete_group(plan.app)
        deleted.append(f"group {plan.app}")
    for topic in dict.fromkeys([*plan.internal_topics, *(name for name in earlier if name.startswith(f"{plan.app}-"))]):
        if cluster.has_topic(topic):
            cluster.delete_topic(topic)
            deleted.append(topic)
    for topic in (key_topic(plan.app), checkpoint_topic(plan.app), manifest_topic(plan.app)):
        with suppress(KafkaException):  # these topics are optional, so the program may lack rights for them
            if cluster.has_topic(topic):
                cluster.delete_topic(topic)
                deleted.append(topic)
    return deleted


def delete_retention_ms(cluster: Admin, topic: str) -> int:
    """Return a topic's delete.retention.ms, or 0 if it cannot be read."""
    try:
        configs = cluster.topic_configs(topic)
    except KafkaException as error:
        logger.warning("the settings of %s cannot be read: %s", topic, error)
        return 0
    return next((int(config.value or 0) for config in configs if config.name == "delete.retention.ms"), 0)


def _require(cluster: Admin, topic: str) -> None:
    if not cluster.has_topic(topic):
        raise MissingSourceTopic(topic, may_be_share=bool(cluster.tenant))


def _partitions(cluster: Admin, topic: str) -> int:
    _require(cluster, topic)
    (details,) = cluster.topics([topic])
    return len(details.partitions)


def ensure_topic(cluster: Admin, topic: str, partitions: int, configs: dict[str, str], message_bytes: int = 0) -> int:
    """Create the topic if it is missing, and return its partition count."""
    # Check first, because CreateTopics needs the create right even for an existing topic.
    if not cluster.has_topic(topic) and _create(cluster, topic, partitions, configs, message_bytes):
        return partitions
    # Wait for the topic's metadata. Another process may have just created the topic, so some brokers may not know it
    # yet.
    (details,) = cluster.new_topics([topic])
    return len(details.partitions)


def _create(cluster: Admin, topic: str, partitions: int, configs: dict[str, str], message_bytes: int) -> bool:
    """Create a topic, and return False if it exists."""
    if configs is CHANGELOG_CONFIGS:
        return create_changelog(cluster, topic, partitions, message_bytes)
    return cluster.create_unless_exists(topic, partitions, -1, configs)
