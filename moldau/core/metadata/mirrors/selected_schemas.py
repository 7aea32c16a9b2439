"""Decides when a tenant's `_schemas` holds a selection of the source's schemas, and which topic id it then has."""

from __future__ import annotations

import hashlib

from moldau.core.base.ids import UUID_SIZE
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.mirrored_topics import mirror_of, name_prefix
from moldau.core.protocol.mirrors import ALL_TOPICS, PROMOTED, SCHEMAS_TOPIC, MirrorConfig, MirrorProblem, is_selected


def needs_selection(config: MirrorConfig) -> bool:
    """Return whether a raw copy of `_schemas` would show the mirror's tenant the schemas of other teams."""
    return bool(config.tenant) and config.topics != ALL_TOPICS and is_selected(config, SCHEMAS_TOPIC)


def holds_selection(config: MirrorConfig, local_topic: str) -> bool:
    """Return whether a mirror writes selected schemas to this topic, in place of the source's batches."""
    return config.selects_schemas and local_topic == name_prefix(config) + SCHEMAS_TOPIC


def selection_id(image: MetadataImage, local_topic: str, source_id: bytes) -> bytes:
    """Return the topic id for a tenant's selected schemas. Stored topics depend on this formula.

    Several tenants need such a topic, so each gets its own id. A topic that began as a raw copy keeps the source's id.
    """
    local = image.topics_by_name.get(local_topic)
    if local is not None and local.id == source_id:
        return source_id
    return hashlib.sha256(source_id + local_topic.encode()).digest()[:UUID_SIZE]


def closed_selection_notes(image: MetadataImage, config: MirrorConfig) -> list[MirrorProblem]:
    """Return a note if a mirror cannot give its tenant any schemas, because the tenant's `_schemas` is writable."""
    topic = name_prefix(config) + SCHEMAS_TOPIC
    if not config.tenant or topic not in image.topics_by_name or mirror_of(image, topic):
        return []
    text = (
        f"tenant {config.tenant} already owns its schemas, so this mirror adds none and should exclude "
        f"{SCHEMAS_TOPIC}; as that tenant, check `moldau schema list`, and import any missing subjects with their ids"
    )
    return [MirrorProblem(text, is_note=True)]


def raw_copy_notes(image: MetadataImage, config: MirrorConfig) -> list[MirrorProblem]:
    """Return a note if a mirror of selected topics has given its tenant all schemas, as release 0.5 did."""
    topic = name_prefix(config) + SCHEMAS_TOPIC
    if config.selects_schemas or not needs_selection(config) or topic not in image.topics_by_name:
        return []
    text = f"tenant {config.tenant} can read all schemas of the source"
    if config.state == PROMOTED:
        text += (
            "; as that tenant, run `moldau schema delete SUBJECT` for the subjects of other teams, and again with "
            "--permanent. "
            f"Then delete topic {topic}, unless the tenant runs its own registry on it"
        )
    else:
        text += " until all brokers are upgraded and reach the source"
    return [MirrorProblem(text, is_note=True)]
