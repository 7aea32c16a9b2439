"""Keeps eligible leader replicas (ELR, KIP-966) consistent with `min.insync.replicas`.

A replica in the ELR is safe to elect, because nothing is committed while the ISR is smaller than `min.insync.replicas`.
This is true only if all brokers use the same minimum, and the minimum does not change. Changing the minimum therefore
clears the ELR, and per-broker values are not allowed.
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
    """Return the records to write before enabling eligible leader replicas.

    They set a cluster-wide `min.insync.replicas` and remove the per-broker values.
    """
    records: list[MetadataRecord] = []
    if MIN_ISR_CONFIG not in image.config(ResourceType.BROKER, CLUSTER_DEFAULT):
        records.append(_setting(CLUSTER_DEFAULT, str(minimum)))
    for (kind, name), settings in image.configs.items():
        if kind == ResourceType.BROKER and name != CLUSTER_DEFAULT and MIN_ISR_CONFIG in settings:
            records.append(_setting(name, None))
    return records


def bootstrap_with_min_isr(bootstrap: Sequence[MetadataRecord], minimum: int) -> list[MetadataRecord]:
    """Return the bootstrap records, plus a cluster-wide `min.insync.replicas` if they enable ELR."""
    enables_elr = any(
        isinstance(record, FeatureLevelRecord) and record.name == ELIGIBLE_REPLICAS_VERSION and record.feature_level
        for record in bootstrap
    )
    return [*bootstrap, *([_setting(CLUSTER_DEFAULT, str(minimum))] if enables_elr else ())]


def overriding_min_isr(image: MetadataImage, given: str | None) -> str | None:
    """Return the cluster-wide `min.insync.replicas` if it overrides the static value `given`.

    Return None if the two are equal, if either is unset, or if ELR is disabled.
    """
    if given is None or not is_elr_enabled(image):
        return None
    minimum = image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(MIN_ISR_CONFIG)
    return None if minimum is None or minimum.strip() == given.strip() else minimum


def _setting(broker: str, value: str | None) -> ConfigRecord:
    return ConfigRecord(resource_type=ResourceType.BROKER, resource_name=broker, name=MIN_ISR_CONFIG, value=value)


def min_isr_problem(image: MetadataImage, records: Iterable[MetadataRecord]) -> Refusal | None:
    """Return an error if the records change `min.insync.replicas` in a way that ELR forbids."""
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
    """Return the records that clear the ELR wherever `records` change `min.insync.replicas`.

    A partition with an empty ISR keeps its ELR. Such a partition cannot commit anything, so its eligible replicas still
    have every committed record. Apache Kafka clears the ELR in this case too, so that the partition then needs an
    unclean election.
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
