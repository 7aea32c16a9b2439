"""Replays broker records, and registers the broker of a node that is the only quorum voter.

All other brokers register with a BrokerRegistration request. A broker epoch is the offset of the registration record,
so it rises with every start.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.metadata.brokers.log_directories import directory_of, is_directory_online
from moldau.core.metadata.decision import Decision, in_chunks
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import (
    NO_LEADER,
    BrokerImage,
    EndpointImage,
    FeatureRange,
    MetadataImage,
    PartitionImage,
)
from moldau.core.metadata.partitions.partition_change import (
    LeaderCandidates,
    PartitionTarget,
    TopicConfigLookup,
    awaits_comparison,
    build_partition_change,
    default_settings,
    election_rules,
)
from moldau.core.protocol.stored.metadata import (
    BrokerEndpoint,
    BrokerFeature,
    BrokerRegistrationChangeRecord,
    FenceBrokerRecord,
    PartitionChangeRecord,
    RegisterBrokerRecord,
    UnfenceBrokerRecord,
    UnregisterBrokerRecord,
)

_UNFENCED = -1
_FENCED = 1


class LocalRegistration(NamedTuple):
    """A broker's registration data, for a controller that runs in the same process."""

    broker_id: int
    incarnation_id: bytes
    endpoints: tuple[EndpointImage, ...]
    features: Mapping[str, FeatureRange]
    directories: tuple[bytes, ...]
    rack: str | None = None
    cordoned: tuple[bytes, ...] = ()


def decide_registration(registration: LocalRegistration, offset: int) -> Decision[int]:
    """Return the records that register and unfence a broker.

    `offset` is where the first record will be written. It becomes the broker epoch, which is the decision's answer.
    """
    register = RegisterBrokerRecord(
        broker_id=registration.broker_id,
        incarnation_id=registration.incarnation_id,
        broker_epoch=offset,
        end_points=[BrokerEndpoint(*endpoint) for endpoint in registration.endpoints],
        features=[BrokerFeature(name, *levels) for name, levels in registration.features.items()],
        rack=registration.rack,
        fenced=True,
        log_dirs=list(registration.directories),
    )
    unfence = BrokerRegistrationChangeRecord(
        broker_id=registration.broker_id,
        broker_epoch=offset,
        fenced=_UNFENCED,
        cordoned_log_dirs=list(registration.cordoned),
    )
    return Decision([register, unfence], offset)


def decide_startup_leaders(
    image: MetadataImage, broker_id: int, settings: TopicConfigLookup = default_settings
) -> Iterator[Decision[None]]:
    """Yield the leader and ISR changes needed after this broker's start. They are yielded in chunks.

    The broker may have lost the end of its logs, so leadership goes to another in-sync replica wherever one exists. The
    broker leads its remaining partitions in a new leader epoch. It also takes over a leaderless partition if the broker
    is an ISR member, an eligible leader replica, or the last known leader (KIP-966).

    A replicated partition may stay leaderless until the controller has found the replica with the longest log. A
    partition in an offline directory gets no leader.
    """
    return in_chunks(_startup_changes(image, broker_id, settings))


def _startup_changes(
    image: MetadataImage, broker_id: int, settings: TopicConfigLookup
) -> Iterator[PartitionChangeRecord]:
    """Yield a record for each partition whose leader or ISR must change because this broker started."""
    broker = image.brokers.get(broker_id)
    online = broker.directories if broker is not None else ()
    others = {peer.id for peer in image.live_brokers()} - {broker_id}
    for topic in image.topics_by_id.values():
        for index, partition in enumerate(topic.partitions):
            record: PartitionChangeRecord | None = None
            compared = awaits_comparison(image, partition, broker_id)
            if broker_id in partition.isr and (compared or not others.isdisjoint(partition.isr)):
                left = PartitionTarget(in_sync=[replica for replica in partition.isr if replica != broker_id])
                rules = election_rules(image, topic, settings)
                record = build_partition_change((topic, index), left, LeaderCandidates(image, without=broker_id), rules)
            elif compared:
                continue
            elif is_directory_online(online, directory_of(partition, broker_id)):
                record = _elect_self(topic.id, index, partition, broker_id)
            elif partition.leader == broker_id:
                record = PartitionChangeRecord(partition_id=index, topic_id=topic.id, leader=NO_LEADER)
            if record is not None:
                yield record


def _elect_self(topic_id: bytes, index: int, partition: PartitionImage, broker_id: int) -> PartitionChangeRecord | None:
    """Return the record that makes this broker the partition's leader, or None if it may not lead."""
    if partition.leader not in (broker_id, NO_LEADER):
        return None
    record = PartitionChangeRecord(partition_id=index, topic_id=topic_id, leader=broker_id)
    if partition.leader == broker_id or broker_id in partition.isr:
        return record
    if broker_id in partition.eligible or partition.last_known_eligible == (broker_id,):
        record.isr = [broker_id]
        record.eligible_leader_replicas = []
        record.last_known_elr = []
        return record
    return None


def _replay_register(draft: MetadataDelta, record: RegisterBrokerRecord) -> None:
    draft.brokers[record.broker_id] = BrokerImage(
        id=record.broker_id,
        epoch=record.broker_epoch,
        incarnation_id=record.incarnation_id,
        endpoints={
            endpoint.name: EndpointImage(endpoint.name, endpoint.host, endpoint.port, endpoint.security_protocol)
            for endpoint in record.end_points
        },
        features={
            feature.name: FeatureRange(feature.min_supported_version, feature.max_supported_version)
            for feature in record.features
        },
        rack=record.rack,
        fenced=record.fenced,
        in_controlled_shutdown=record.in_controlled_shutdown,
        directories=tuple(record.log_dirs),
        cordoned=None if record.cordoned_log_dirs is None else tuple(record.cordoned_log_dirs),
    )


def _registered_broker(draft: MetadataDelta, broker_id: int, epoch: int) -> BrokerImage:
    broker = draft.brokers.get(broker_id)
    if broker is None or broker.epoch != epoch:
        raise CorruptData(f"metadata changes broker {broker_id}, but the broker is not registered in epoch {epoch}")
    return broker


def _replay_change(draft: MetadataDelta, record: BrokerRegistrationChangeRecord) -> None:
    broker = _registered_broker(draft, record.broker_id, record.broker_epoch)
    changes: dict[str, Any] = {}
    if record.fenced:
        changes["fenced"] = record.fenced == _FENCED
    if record.in_controlled_shutdown:
        changes["in_controlled_shutdown"] = True
    if record.log_dirs:
        changes["directories"] = tuple(record.log_dirs)
    if record.cordoned_log_dirs is not None:
        changes["cordoned"] = tuple(record.cordoned_log_dirs)
    draft.brokers[broker.id] = dataclasses.replace(broker, **changes)


def _replay_fence(draft: MetadataDelta, record: FenceBrokerRecord) -> None:
    draft.brokers[record.id] = dataclasses.replace(_registered_broker(draft, record.id, record.epoch), fenced=True)


def _replay_unfence(draft: MetadataDelta, record: UnfenceBrokerRecord) -> None:
    draft.brokers[record.id] = dataclasses.replace(_registered_broker(draft, record.id, record.epoch), fenced=False)


def _replay_unregister(draft: MetadataDelta, record: UnregisterBrokerRecord) -> None:
    draft.brokers.discard(_registered_broker(draft, record.broker_id, record.broker_epoch).id)


REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {
    RegisterBrokerRecord: _replay_register,
    BrokerRegistrationChangeRecord: _replay_change,
    FenceBrokerRecord: _replay_fence,
    UnfenceBrokerRecord: _replay_unfence,
    UnregisterBrokerRecord: _replay_unregister,
}


def dump(image: MetadataImage) -> Iterator[RegisterBrokerRecord]:
    """Yield the records that recreate the registered brokers in a snapshot."""
    for broker in image.brokers.values():
        yield RegisterBrokerRecord(
            broker_id=broker.id,
            incarnation_id=broker.incarnation_id,
            broker_epoch=broker.epoch,
            end_points=[BrokerEndpoint(*endpoint) for endpoint in broker.endpoints.values()],
            features=[BrokerFeature(name, *levels) for name, levels in broker.features.items()],
            rack=broker.rack,
            fenced=broker.fenced,
            in_controlled_shutdown=broker.in_controlled_shutdown,
            log_dirs=list(broker.directories),
            cordoned_log_dirs=None if broker.cordoned is None else list(broker.cordoned),
        )
