"""Tracks the deleted tiered topics that can still be restored.

Such a topic's folder in remote storage is listed in the metadata entry DELAYED. A restore removes the folder from that
list. A purge moves the folder to the entry DELETIONS. The controller handles restores and purges in the order of the
metadata log, and deletes objects only after the move is committed. So a restore either gets all objects or is rejected.
Release 0.4 ignores DELAYED.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from moldau.core.metadata.configs.remote_topics import DELAYED, DELETIONS, is_tiered, remote_record, topic_folder
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.protocol.stored.metadata import ConfigRecord


class DeletedTopic(NamedTuple):
    """A deleted topic whose objects stay in remote storage until the wall-clock time `kept_until_ms`.

    `leader_epoch` is the highest leader epoch that the topic has used.
    """

    kept_until_ms: int
    leader_epoch: int
    folder: str


def deleted_topics(image: MetadataImage, prefix: str = "") -> list[DeletedTopic]:
    """Return the deleted topics whose folder begins with `prefix`, ordered by their deadlines."""
    entries = (
        (folder, text.split(",")) for folder, text in image.config(*DELAYED).items() if folder.startswith(prefix)
    )
    return sorted(DeletedTopic(int(fields[0]), int(fields[1]), folder) for folder, fields in entries)


def delay_records(image: MetadataImage, topic: TopicImage, kept_until_ms: int) -> list[ConfigRecord]:
    """Return the records that keep a deleted topic's objects in remote storage until `kept_until_ms`.

    They must follow the topic's RemoveTopicRecord in the same batch.
    """
    folder = _used_folder(image, topic.name)
    if folder is None:
        return []
    epoch = max(partition.leader_epoch for partition in topic.partitions)
    return [remote_record(DELETIONS, folder, None), remote_record(DELAYED, folder, f"{kept_until_ms},{epoch}")]


def purge_records(image: MetadataImage, topics: Iterable[DeletedTopic]) -> list[ConfigRecord]:
    """Return the records that make the controller delete the objects of these topics now."""
    records = []
    for topic in topics:
        # Never delete a folder that is in use. A controller of release 0.4 can restore a topic without removing its
        # folder from DELAYED.
        if _used_folder(image, topic.folder.partition("/")[0]) != topic.folder:
            records.append(remote_record(DELETIONS, topic.folder, ""))
        records.append(remote_record(DELAYED, topic.folder, None))
    return records


def _used_folder(image: MetadataImage, name: str) -> str | None:
    """Return a topic's folder in the bucket, or None if no tiered topic has this name."""
    settings = image.config(ResourceType.TOPIC, name)
    return topic_folder(name, image.topics_by_name[name].id, settings) if is_tiered(settings) else None
