"""Tracks which log directory holds each replica, and which directories are offline or cordoned.

A partition record has the directory id of each replica (KIP-858). A broker's registration lists its online directories.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from moldau.core.metadata.decision import Decision, in_chunks
from moldau.core.metadata.image.metadata_image import (
    MIGRATING_DIRECTORY,
    NO_LEADER,
    UNASSIGNED_DIRECTORY,
    MetadataImage,
    PartitionImage,
)
from moldau.core.protocol.stored.metadata import BrokerRegistrationChangeRecord, PartitionChangeRecord


def directory_of(partition: PartitionImage, broker_id: int) -> bytes:
    """Return the directory id of a broker's replica, or UNASSIGNED_DIRECTORY if it is unknown."""
    for replica, directory in zip(partition.replicas, partition.directories, strict=False):
        if replica == broker_id:
            return directory
    return UNASSIGNED_DIRECTORY


def default_directory(image: MetadataImage, broker_id: int) -> bytes:
    """Return the directory id to record for a new replica.

    If the broker has several directories, it chooses one later.
    """
    broker = image.brokers.get(broker_id)
    return broker.directories[0] if broker is not None and len(broker.directories) == 1 else UNASSIGNED_DIRECTORY


def is_directory_online(directories: Collection[bytes], directory: bytes) -> bool:
    """Return whether `directory` is online on a broker that registered `directories`.

    A broker that registered no directories is too old to have directory ids, so all of its directories count as online.
    """
    return not directories or directory in (UNASSIGNED_DIRECTORY, MIGRATING_DIRECTORY) or directory in directories


def leaderless_in_offline_dirs(image: MetadataImage, broker_id: int) -> list[str]:
    """Return the names of the leaderless partitions whose directory on this broker is offline."""
    broker = image.brokers.get(broker_id)
    if broker is None:
        return []  # the broker was unregistered, and will register again
    online = broker.directories
    return [
        f"{topic.name}-{index}"
        for topic in image.topics_by_id.values()
        for index, partition in enumerate(topic.partitions)
        if partition.leader == NO_LEADER
        and broker_id in partition.replicas
        and not is_directory_online(online, directory_of(partition, broker_id))
    ]


def offline_replicas(image: MetadataImage, partition: PartitionImage) -> list[int]:
    """Return the replicas whose broker is fenced or unregistered, or whose directory is offline."""
    if partition.leader != NO_LEADER and len(partition.replicas) == 1:
        return []
    lost: list[int] = []
    for replica in partition.replicas:
        broker = image.brokers.get(replica)
        if (
            broker is None
            or broker.fenced
            or not is_directory_online(broker.directories, directory_of(partition, replica))
        ):
            lost.append(replica)
    return lost


def decide_assignment(
    image: MetadataImage, broker_id: int, wanted: Mapping[tuple[bytes, int], bytes]
) -> Iterator[Decision[None]]:
    """Yield, in chunks, the records that assign a broker's replicas to log directories.

    `wanted` maps (topic id, partition) to a directory id.
    """
    records: list[Any] = []
    for (topic_id, index), directory in wanted.items():
        topic = image.topics_by_id.get(topic_id)
        if topic is None or not 0 <= index < len(topic.partitions):
            continue  # the topic was deleted meanwhile
        partition = topic.partitions[index]
        if broker_id not in partition.replicas or directory_of(partition, broker_id) == directory:
            continue
        directories = [directory if id == broker_id else directory_of(partition, id) for id in partition.replicas]
        records.append(PartitionChangeRecord(partition_id=index, topic_id=topic_id, directories=directories))
    yield from in_chunks(records)


def decide_cordon(image: MetadataImage, broker_id: int, cordoned: Collection[bytes]) -> Iterator[Decision[None]]:
    """Record a broker's cordoned directories, which take no new replicas (KIP-1066)."""
    broker = image.brokers.get(broker_id)
    if broker is not None and set(broker.cordoned or ()) != set(cordoned):
        change = BrokerRegistrationChangeRecord(
            broker_id=broker_id, broker_epoch=broker.epoch, cordoned_log_dirs=sorted(cordoned)
        )
        yield Decision([change], None)


def decide_online(image: MetadataImage, broker_id: int, online: Collection[bytes]) -> Iterator[Decision[None]]:
    """Record a broker's online directories, and end its leadership of partitions in offline ones.

    The last in-sync replica stays in the ISR, so that it leads again once its directory is back.
    """
    broker = image.brokers.get(broker_id)
    if broker is None or set(broker.directories) == set(online):
        return
    change = BrokerRegistrationChangeRecord(
        broker_id=broker_id, broker_epoch=broker.epoch, log_dirs=sorted(online), cordoned_log_dirs=None
    )
    records: list[Any] = [change]
    for topic in image.topics_by_id.values():
        for index, partition in enumerate(topic.partitions):
            if partition.leader == broker_id and not is_directory_online(online, directory_of(partition, broker_id)):
                records.append(PartitionChangeRecord(partition_id=index, topic_id=topic.id, leader=NO_LEADER))
    yield from in_chunks(records)
