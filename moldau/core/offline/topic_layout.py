"""Reads a topic's partition count and settings from the metadata log in log directories and backups.

Counting partition directories is not enough: an empty partition has no directory, and a node holds only some
partitions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.ids import ZERO_UUID
from moldau.core.log.file_names import META_FILE
from moldau.core.log.recovery.checkpoint_files import MetaProperties, decode_meta_properties
from moldau.core.metadata import record_serde
from moldau.core.metadata.formatter import METADATA_DIRECTORY
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.offline.verify_repair import batches_of
from moldau.core.protocol.stored.metadata import (
    ConfigRecord,
    PartitionChangeRecord,
    PartitionRecord,
    RemoveTopicRecord,
    TopicRecord,
)

_PLACEMENT = ("replicas", "isr", "directories")


class TopicLayout(NamedTuple):
    """A topic's partition count, config overrides and replication factor. `replicas` is 0 if it is unknown."""

    partitions: int
    configs: dict[str, str]
    replicas: int = 0


class _StoredTopic(NamedTuple):
    end: int  # the last offset of the metadata that was read
    configs: dict[str, str]
    partitions: dict[int, PartitionRecord]  # by partition number; only replicas, ISR and directories are updated


def topic_layout(topic: str, roots: Iterable[str]) -> TopicLayout | None:
    """Read a topic's layout from the metadata logs in the given directories.

    The newest log that has the topic is used. Return None if no log has it.
    """
    stored = _newest(topic, roots)
    if stored is None:
        return None
    # Use the smallest replica count, because a reassignment adds replicas temporarily.
    replicas = min(len(partition.replicas) for partition in stored.partitions.values())
    return TopicLayout(max(stored.partitions) + 1, stored.configs, replicas)


def held_partitions(topic: str, roots: Sequence[str]) -> set[int]:
    """Return the topic's partitions that have an in-sync replica in one of these log directories."""
    stored = _newest(topic, roots)
    owners: list[MetaProperties] = []
    for root in roots:
        with suppress(CorruptData, OSError):
            owners.append(decode_meta_properties(Path(root, META_FILE).read_bytes()))
    partitions = stored.partitions.values() if stored else ()
    return {partition.partition_id for partition in partitions if any(_holds(owner, partition) for owner in owners)}


def _holds(owner: MetaProperties, partition: PartitionRecord) -> bool:
    """Return whether the log directory that `owner` identifies holds an in-sync replica of the partition."""
    directory = dict(zip(partition.replicas, partition.directories, strict=False)).get(owner.node_id, ZERO_UUID)
    is_assigned = any(directory[:8])  # the reserved ids, such as UNASSIGNED, begin with zeros
    return owner.node_id in partition.isr and (directory == owner.directory_id or not is_assigned)


def _newest(topic: str, roots: Iterable[str]) -> _StoredTopic | None:
    """Return a topic's metadata from the longest metadata log in `roots` that has the topic."""
    copies = (_read(topic, Path(root, METADATA_DIRECTORY)) for root in roots)
    return max((copy for copy in copies if copy.partitions), key=lambda copy: copy.end, default=None)


def _read(topic: str, directory: Path) -> _StoredTopic:
    """Replay a metadata log to collect the configs and partitions of one topic."""
    topic_id = b""
    end = -1
    configs: dict[str, str] = {}
    partitions: dict[int, PartitionRecord] = {}
    # If the log is being written or is damaged, the records read so far are still valid.
    with suppress(CorruptData, OSError):
        for end, value in _values(directory):  # noqa: B007 - the last one is returned
            match record_serde.decode(value):
                case TopicRecord() as record if record.name == topic:
                    topic_id = record.topic_id
                case RemoveTopicRecord() as record if record.topic_id == topic_id:
                    topic_id = b""
                    configs = {}
                    partitions = {}
                case PartitionRecord() as record if record.topic_id == topic_id:
                    partitions[record.partition_id] = record
                case PartitionChangeRecord() as record if record.topic_id == topic_id:
                    for name in _PLACEMENT:
                        if (changed := getattr(record, name)) is not None:
                            setattr(partitions[record.partition_id], name, changed)
                case ConfigRecord(resource_type=ResourceType.TOPIC) as record if record.resource_name == topic:
                    configs.pop(record.name, None)
                    configs.update({} if record.value is None else {record.name: record.value})
    return _StoredTopic(end, configs, partitions)


def _values(directory: Path) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and value of each metadata record in the newest snapshot and in the log after it.

    A snapshot's file name begins with its end offset. Reading stops at the first batch with a wrong checksum.
    """
    snapshots = sorted(directory.glob("[0-9]*.checkpoint"))[-1:]
    start = int(snapshots[0].name.partition("-")[0]) if snapshots else 0
    for path in (*snapshots, *sorted(directory.glob("*.log"))):
        is_snapshot = path in snapshots
        for _, batch, is_intact in batches_of(str(path)):
            if not is_intact:
                return
            for record in () if batch.is_control else batch.records():
                if record.value is not None and (is_snapshot or record.offset >= start):
                    yield start - 1 if is_snapshot else record.offset, record.value
