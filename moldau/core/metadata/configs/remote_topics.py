"""Validates the configs of tiered topics. Also tracks which folders in the bucket must be deleted.

Objects are deleted only if the metadata records a deletion. It is not enough that a topic is missing from the metadata,
because the metadata may have been restored from an older backup. When a tiered topic is deleted or its tiering is
disabled, its folder is added to the metadata entry DELETIONS. The active controller removes the folder from DELETIONS
once its objects are gone. `topics/deleted_topics.py` keeps a deleted topic's objects for a while first.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Mapping

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.ids import uuid_text
from moldau.core.base.options import parse
from moldau.core.log.config import FOLDER_ID, RESTORE_EPOCH, RESTORE_ID, LogConfig
from moldau.core.log.remote.config import ENABLE as SYSTEM_ENABLE
from moldau.core.metadata.features import REMOTE_STORAGE_VERSION
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.topics.placement_constraints import is_moldau_broker
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS
from moldau.core.protocol.mirrors import HISTORY_GAP
from moldau.core.protocol.stored.metadata import ConfigRecord

ENABLE = "remote.storage.enable"
# The config resource type under which the entries below are stored. Apache Kafka does not use this number, and requests
# cannot access it.
REMOTE_RESOURCE = 125
DELETIONS = (REMOTE_RESOURCE, "deletions")  # its keys are the folders to delete
DELAYED = (REMOTE_RESOURCE, "delayed")  # its keys are the folders of deleted topics that can still be restored
RESTORED = (REMOTE_RESOURCE, "restored")  # records that the cluster was restored; see `tiering/ownership.py`
CLAIMED = (REMOTE_RESOURCE, "claimed")  # records which remote store is in use; see `tiering/ownership.py`
ORIGIN_CONFIGS = (RESTORE_ID, RESTORE_EPOCH, FOLDER_ID)  # these configs are never copied to another topic
NAMED = 5  # how many brokers or topics an error message lists


def is_tiered(settings: Mapping[str, str]) -> bool:
    return settings.get(ENABLE, "").strip().lower() == "true"


def tiered_topics(image: MetadataImage) -> list[str]:
    return [
        name for (kind, name), configs in image.configs.items() if kind == ResourceType.TOPIC and is_tiered(configs)
    ]


def topic_folder(name: str, topic_id: bytes, settings: Mapping[str, str]) -> str:
    """Return a topic's folder in the bucket, `NAME/ID`. A restored topic keeps its original folder."""
    return f"{name}/{settings.get(RESTORE_ID, '').strip() or settings.get(FOLDER_ID) or uuid_text(topic_id)}"


def own_folder(image: MetadataImage, name: str, after: Mapping[str, str]) -> dict[str, str]:
    """Return the config that gives a topic its own folder in remote storage, if one is needed.

    A folder is needed if the new configs (`after`) enable tiering, and the topic may be a mirror's copy. Such a copy
    has the same topic id as its source and as earlier copies, so the id cannot serve as the folder's name. A topic may
    be a copy if its leader epoch is at least HISTORY_GAP. This test still works after the mirror is promoted.
    """
    is_enabled = is_tiered(after) and not is_tiered(image.config(ResourceType.TOPIC, name))
    if not is_enabled or origin(after) or image.topics_by_name[name].partitions[0].leader_epoch < HISTORY_GAP:
        return {}
    return {FOLDER_ID: uuid_text(hashlib.sha256(f"{image.cluster_id}/{image.offset}".encode()).digest()[:16])}


def origin(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the configs that tie a topic to its folder in the bucket.

    These configs are kept even if an AlterConfigs request omits them.
    """
    return {key: settings[key] for key in ORIGIN_CONFIGS if key in settings}


def creation_problem(
    image: MetadataImage, name: str, settings: Mapping[str, str], defaults: LogConfig | None
) -> str | None:
    """Return why a topic cannot be created with these tiered storage settings, or None if it can."""
    if FOLDER_ID in settings:
        return f"Only the controller sets {FOLDER_ID}: leave it out."
    if not is_tiered(settings):
        return f"{RESTORE_ID} needs {ENABLE}=true" if origin(settings) else None
    if RESTORE_ID in settings and topic_folder(name, b"", settings) in image.config(*DELETIONS):
        return (
            "That topic was deleted, and its remote objects are being erased, so it cannot be restored. If you have a "
            "copy of the objects, put it back after the purge has ended (by default, ten minutes after the objects "
            "disappear), and restore the topic then."
        )
    return cluster_problem(image) or _topic_problem(name, parse(LogConfig, settings, defaults))


def change_problem(image: MetadataImage, name: str, after: Mapping[str, str], defaults: LogConfig | None) -> str | None:
    """Return why tiered storage forbids changing a topic's configs to `after`, or None.

    The topic must exist, and `after` must hold valid configs.
    """
    before = image.config(ResourceType.TOPIC, name)
    if origin(before) != origin(after):
        return f"{', '.join(ORIGIN_CONFIGS)} tie a topic to its remote objects, and cannot be changed."
    if not is_tiered(after):
        if is_tiered(before) and not parse(LogConfig, after).remote_log_delete_on_disable:
            return (
                f"Without {ENABLE}, the topic loses its remote records. To delete them, also set "
                "remote.log.delete.on.disable=true. To keep them and only stop uploading, set "
                "remote.log.copy.disable=true instead."
            )
        return None
    if not is_tiered(before):
        if topic_folder(name, image.topics_by_name[name].id, after) in image.config(*DELETIONS):
            return (
                "The topic's old remote segments are still being deleted: retry after moldau.remote.storage.purge.ms."
            )
        if problem := cluster_problem(image):
            return problem
    return _topic_problem(name, parse(LogConfig, after, defaults))


def cluster_problem(image: MetadataImage) -> str | None:
    """Return why the cluster cannot have tiered topics, or None if it can.

    Stopped brokers are checked too, because they may be started again.
    """
    lacking = [broker for _, broker in sorted(image.brokers.items()) if REMOTE_STORAGE_VERSION not in broker.features]
    if foreign := [str(broker.id) for broker in lacking if not is_moldau_broker(broker)]:
        return (
            f"Tiered storage needs Moldau on every node, but broker {', '.join(foreign[:NAMED])} runs Apache Kafka. "
            "Finish the migration first (docs/migration.md)."
        )
    if len(lacking) == len(image.brokers):  # use Kafka's message if no broker has tiered storage
        return (
            "Tiered Storage functionality is disabled in the broker. "
            "Topic cannot be configured with remote log storage."
        )
    if lacking:
        ids = ", ".join(str(broker.id) for broker in lacking[:NAMED])
        return f"Tiered storage needs {SYSTEM_ENABLE}=true on every node: restart broker {ids} with this setting."
    return None


def _topic_problem(name: str, config: LogConfig) -> str | None:
    """Return why a topic with this name and config cannot be tiered, or None if it can."""
    if name in INTERNAL_TOPICS:
        return "An internal topic cannot be tiered, because its coordinator reads it at every start."
    if "compact" in config.cleanup_policy:
        return (
            "A compacted topic cannot be tiered, because remote segments are never rewritten: "
            "set cleanup.policy=delete, or leave out remote.storage.enable."
        )
    limits = {
        "bytes": (config.local_retention_bytes, config.retention_bytes),
        "ms": (config.local_retention_ms, config.retention_ms),
    }
    for unit, (local, total) in limits.items():
        if total >= 0 and (local == -1 or local > total):
            return f"local.retention.{unit}={local} must not exceed retention.{unit}={total}, the total retention."
        if config.remote_log_copy_disable and local not in (-2, total):
            return (
                f"With remote.log.copy.disable=true, new records exist only locally: set local.retention.{unit} to -2 "
                f"or to the value of retention.{unit}."
            )
    return None


def broker_problem(image: MetadataImage, features: Collection[str]) -> Refusal | None:
    """Return an error if the cluster has tiered topics and a broker lacks tiered storage.

    Such a broker would mistake the local segments for the whole log.
    """
    topics = [] if REMOTE_STORAGE_VERSION in features else sorted(tiered_topics(image))
    if not topics:
        return None
    text = (
        f"The cluster has tiered topics ({', '.join(topics[:NAMED])}), so every broker needs {SYSTEM_ENABLE}=true and "
        "a Moldau release with tiered storage."
    )
    return Refusal(ErrorCode.UNSUPPORTED_VERSION, text)


def note_deletion(draft: MetadataDelta, name: str, topic_id: bytes, settings: Mapping[str, str]) -> None:
    """Mark a tiered topic's folder in the bucket for deletion. Do nothing for other topics."""
    if is_tiered(settings):
        draft.configs[DELETIONS] = {**(draft.configs.get(DELETIONS) or {}), topic_folder(name, topic_id, settings): ""}


def restore_records(image: MetadataImage, name: str, settings: Mapping[str, str]) -> list[ConfigRecord]:
    """Return the records that cancel a pending deletion in remote storage.

    They are needed when a new topic is restored from the objects to be deleted.
    """
    folder = topic_folder(name, b"", settings) if RESTORE_ID in settings else ""
    return [remote_record(DELAYED, folder, None)] if folder in image.config(*DELAYED) else []


def remote_record(resource: tuple[int, str], key: str, value: str | None) -> ConfigRecord:
    return ConfigRecord(resource_type=resource[0], resource_name=resource[1], name=key, value=value)
