"""Eligible leader replicas (ELR, KIP-966) and `min.insync.replicas`. Pure.

A replica is eligible because nothing was committed while the ISR was below the minimum. A different minimum breaks
that, so a change clears the ELR, and no broker may have a value of its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.decision import Record
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION
from moldau.core.metadata.image import CLUSTER_DEFAULT, ClusterImage, ResourceType
from moldau.core.protocol.stored.metadata import (
    ClearElrRecord,
    ConfigRecord,
    FeatureLevelRecord,
    PartitionChangeRecord,
)

MINIMUM = "min.insync.replicas"


def are_kept(image: ClusterImage) -> bool:
    """Whether the ELR feature is enabled."""
    return image.features.get(ELIGIBLE_REPLICAS_VERSION, 0) > 0


def before_first(image: ClusterImage, minimum: int) -> list[Record]:
    """The records that precede enabling ELR: set a cluster-wide minimum, and remove per-broker ones."""
    records: list[Record] = []
    if MINIMUM not in image.config(ResourceType.BROKER, CLUSTER_DEFAULT):
        records.append(_setting(CLUSTER_DEFAULT, str(minimum)))
    for (kind, name), settings in image.configs.items():
        if kind == ResourceType.BROKER and name != CLUSTER_DEFAULT and MINIMUM in settings:
            records.append(_setting(name, None))
    return records


def with_minimum(bootstrap: Sequence[Record], minimum: int) -> list[Record]:
    """The bootstrap records, plus a cluster-wide minimum if they enable ELR, as in Kafka."""
    kept = any(
        isinstance(record, FeatureLevelRecord) and record.name == ELIGIBLE_REPLICAS_VERSION and record.feature_level
        for record in bootstrap
    )
    return [*bootstrap, *([_setting(CLUSTER_DEFAULT, str(minimum))] if kept else ())]


def overruled(image: ClusterImage, given: str | None) -> str | None:
    """The cluster-wide minimum if it overrides a different static value, `given`; otherwise None."""
    if given is None or not are_kept(image):
        return None
    minimum = image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(MINIMUM)
    return None if minimum is None or minimum.strip() == given.strip() else minimum


def _setting(broker: str, value: str | None) -> ConfigRecord:
    return ConfigRecord(resource_type=ResourceType.BROKER, resource_name=broker, name=MINIMUM, value=value)


def minimum_problem(image: ClusterImage, records: Iterable[Record]) -> Refusal | None:
    """Why these config records are not allowed while ELR is enabled, or None."""
    if not are_kept(image):
        return None
    for record in records:
        if record.name != MINIMUM or record.resource_type != ResourceType.BROKER:
            continue
        if record.resource_name != CLUSTER_DEFAULT:
            text = f"Broker-level {MINIMUM} cannot be altered while ELR is enabled."
            return Refusal(ErrorCode.INVALID_CONFIG, text)
        if record.value is None:
            text = f"Cluster-level {MINIMUM} cannot be removed while ELR is enabled."
            return Refusal(ErrorCode.INVALID_CONFIG, text)
    return None


def after_change(image: ClusterImage, records: Iterable[Record]) -> list[Record]:
    """The records that clear the ELR after a change of the minimum.

    Partitions with an empty ISR get theirs back: nothing can be committed there, so those replicas have every record,
    and no other could lead. Apache Kafka clears them too, which leaves only an unclean election.
    """
    if not are_kept(image):
        return []
    names = {
        record.resource_name if record.resource_type == ResourceType.TOPIC else ""
        for record in records
        if record.name == MINIMUM
    }
    kept = [
        PartitionChangeRecord(
            partition_id=index,
            topic_id=topic.id,
            eligible_leader_replicas=list(partition.eligible),
            last_known_elr=list(partition.last_known_eligible),
        )
        for topic in (image.topics_by_id.values() if names else ())
        if "" in names or topic.name in names
        for index, partition in enumerate(topic.partitions)
        if not partition.isr and (partition.eligible or partition.last_known_eligible)
    ]
    return [*(ClearElrRecord(topic_name=name) for name in sorted(names)), *kept]
