"""Eligible leader replicas (ELR, KIP-966) and `min.insync.replicas`. Pure.

A replica is eligible because nothing was committed while the ISR was below the minimum. A different minimum breaks
that, so a change clears the ELR, and no broker may have a value of its own.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, MetadataImage, ResourceType
from moldau.core.protocol.stored.metadata import (
    ClearElrRecord,
    ConfigRecord,
    FeatureLevelRecord,
    PartitionChangeRecord,
)

MIN_ISR_CONFIG = "min.insync.replicas"


def is_elr_enabled(image: MetadataImage) -> bool:
    return image.features.get(ELIGIBLE_REPLICAS_VERSION, 0) > 0


def records_before_enabling(image: MetadataImage, minimum: int) -> list[MetadataRecord]:
    """The records that precede enabling ELR: set a cluster-wide minimum, and remove per-broker ones."""
    records: list[MetadataRecord] = []
    if MIN_ISR_CONFIG not in image.config(ResourceType.BROKER, CLUSTER_DEFAULT):
        records.append(_setting(CLUSTER_DEFAULT, str(minimum)))
    for (kind, name), settings in image.configs.items():
        if kind == ResourceType.BROKER and name != CLUSTER_DEFAULT and MIN_ISR_CONFIG in settings:
            records.append(_setting(name, None))
    return records


def bootstrap_with_min_isr(bootstrap: Sequence[MetadataRecord], minimum: int) -> list[MetadataRecord]:
    """The bootstrap records, plus a cluster-wide minimum if they enable ELR, as in Kafka."""
    kept = any(
        isinstance(record, FeatureLevelRecord) and record.name == ELIGIBLE_REPLICAS_VERSION and record.feature_level
        for record in bootstrap
    )
    return [*bootstrap, *([_setting(CLUSTER_DEFAULT, str(minimum))] if kept else ())]


def overriding_min_isr(image: MetadataImage, given: str | None) -> str | None:
    """The cluster-wide minimum if it overrides a different static value, `given`; otherwise None."""
    if given is None or not is_elr_enabled(image):
        return None
    minimum = image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(MIN_ISR_CONFIG)
    return None if minimum is None or minimum.strip() == given.strip() else minimum


def _setting(broker: str, value: str | None) -> ConfigRecord:
    return ConfigRecord(resource_type=ResourceType.BROKER, resource_name=broker, name=MIN_ISR_CONFIG, value=value)


def min_isr_problem(image: MetadataImage, records: Iterable[MetadataRecord]) -> Refusal | None:
    """Why these config records are not allowed while ELR is enabled, or None."""
    if not is_elr_enabled(image):
        return None
    for record in records:
        if record.name != MIN_ISR_CONFIG or record.resource_type != ResourceType.BROKER:
            continue
        if record.resource_name != CLUSTER_DEFAULT:
            text = f"Broker-level {MIN_ISR_CONFIG} cannot be altered while ELR is enabled."
            return Refusal(ErrorCode.INVALID_CONFIG, text)
        if record.value is None:
            text = f"Cluster-level {MIN_ISR_CONFIG} cannot be removed while ELR is enabled."
            return Refusal(ErrorCode.INVALID_CONFIG, text)
    return None


def clear_elr_records(image: MetadataImage, records: Iterable[MetadataRecord]) -> list[MetadataRecord]:
    """The records that clear the ELR after a change of the minimum.

    Partitions with an empty ISR get theirs back: nothing can be committed there, so those replicas have every record,
    and no other could lead. Apache Kafka clears them too, which leaves only an unclean election.
    """
    if not is_elr_enabled(image):
        return []
    names = {
        record.resource_name if record.resource_type == ResourceType.TOPIC else ""
        for record in records
        if record.name == MIN_ISR_CONFIG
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
