"""Reads a topic's partition count and settings from the metadata log in log directories and backups.

The partitions' own directories do not tell the count: empty partitions have none, and a node has only some of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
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


class TopicLayout(NamedTuple):
    """`configs`: the settings that the topic overrides. `replicas`: its replication factor, or 0 if unknown."""

    partitions: int
    configs: dict[str, str]
    replicas: int = 0


def topic_layout(topic: str, roots: Iterable[str]) -> TopicLayout | None:
    """The layout in the newest copy of the metadata that has the topic; None if there is none."""
    copies = (_read(topic, Path(root, METADATA_DIRECTORY)) for root in roots)
    known = [(end, layout) for end, layout in copies if layout.partitions]
    return max(known, key=lambda copy: copy[0])[1] if known else None


def _read(topic: str, directory: Path) -> tuple[int, TopicLayout]:
    """The last offset that was read, and the layout at that offset."""
    topic_id, partitions, end = b"", 0, -1
    configs: dict[str, str] = {}
    replicas: dict[int, int] = {}
    try:
        for end, value in _values(directory):  # noqa: B007 - the last one is returned
            match record_serde.decode(value):
                case TopicRecord() as record if record.name == topic:
                    topic_id = record.topic_id
                case RemoveTopicRecord() as record if record.topic_id == topic_id:
                    topic_id, partitions, configs, replicas = b"", 0, {}, {}
                case PartitionRecord() as record if record.topic_id == topic_id:
                    partitions = max(partitions, record.partition_id + 1)
                    replicas[record.partition_id] = len(record.replicas)
                case PartitionChangeRecord() as record if record.topic_id == topic_id and record.replicas:
                    replicas[record.partition_id] = len(record.replicas)
                case ConfigRecord(resource_type=ResourceType.TOPIC) as record if record.resource_name == topic:
                    configs.pop(record.name, None)
                    configs.update({} if record.value is None else {record.name: record.value})
    except (CorruptData, OSError):
        pass  # a live or damaged log: what came before still holds
    return end, TopicLayout(partitions, configs, min(replicas.values(), default=0))  # a reassignment adds some


def _values(directory: Path) -> Iterator[tuple[int, bytes]]:
    """The records of the newest snapshot, which is named for its end offset, and those after it."""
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
