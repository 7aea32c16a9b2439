"""Translates the names and ids of topics between a mirror's source and this cluster.

A copy has the source's topic id, and the source's name after the tenant's prefix. The exception is `_schemas` in a
mirror of selected topics into a tenant. That topic holds other teams' schemas, so its copy is private: it is stored
outside the tenant. Several tenants may need such a copy, so each copy has its own topic id.
"""

from __future__ import annotations

import hashlib

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.mirrored_topics import name_prefix
from moldau.core.protocol.mirrors import (
    SCHEMAS_TOPIC,
    MirrorConfig,
    is_private_copy,
    private_schemas_topic,
    selects_schemas,
)


def local_name(image: MetadataImage, config: MirrorConfig, source_topic: str) -> str:
    """Return the name for the copy of a source's topic."""
    if source_topic == SCHEMAS_TOPIC and selects_schemas(config):
        return private_schemas_topic(config.tenant, image.tenants[config.tenant].id)
    return name_prefix(config) + source_topic


def source_name(config: MirrorConfig, local_topic: str) -> str:
    """Return the name that a copied topic has at the source."""
    return SCHEMAS_TOPIC if is_private_copy(config, local_topic) else local_topic.removeprefix(name_prefix(config))


def translate_id(config: MirrorConfig, local_topic: str, topic_id: bytes) -> bytes:
    """Convert a source's topic id to the id of its copy, or the reverse. Stored copies depend on this formula."""
    if not is_private_copy(config, local_topic):
        return topic_id
    mask = hashlib.sha256(local_topic.encode()).digest()
    return bytes(id_byte ^ mask_byte for id_byte, mask_byte in zip(topic_id, mask, strict=False))


def is_misplaced(config: MirrorConfig, local_topic: str) -> bool:
    """Return whether a topic is a copy of schemas that the mirror's settings no longer allow under this name.

    Such a copy was created by release 0.5, or before a change of the settings.
    """
    has_schemas = source_name(config, local_topic) == SCHEMAS_TOPIC
    return has_schemas and is_private_copy(config, local_topic) != selects_schemas(config)
