"""Finds mirrors and their topics in the metadata, and protects these topics from changes by clients."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.features import MIRROR_LEVEL, MIRROR_VERSION
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.protocol.mirrors import (
    FORCED_EPOCH,
    MIRROR,
    MIRROR_RESOURCE,
    PROMOTED,
    PROMOTED_TOPIC,
    MirrorConfig,
    is_copied,
    mirror_config,
)
from moldau.security.tenants.tenant import NAME_SEPARATOR


def all_mirrors(image: MetadataImage) -> dict[str, MirrorConfig]:
    """Return the settings of all mirrors, by name."""
    return {name: mirror_config(stored) for (kind, name), stored in image.configs.items() if kind == MIRROR_RESOURCE}


def active_mirrors(image: MetadataImage) -> dict[str, MirrorConfig]:
    """Return the settings of all mirrors that are not promoted, by name."""
    return {name: config for name, config in all_mirrors(image).items() if config.state != PROMOTED}


def mirror_of(image: MetadataImage, topic: str) -> str:
    """Return the name of the mirror that writes a topic, or an empty string."""
    return image.config(ResourceType.TOPIC, topic).get(MIRROR, "")


def topics_of(image: MetadataImage, mirror: str) -> list[TopicImage]:
    """Return the topics that a mirror writes."""
    return [topic for name, topic in image.topics_by_name.items() if mirror_of(image, name) == mirror]


def promoted_topics(image: MetadataImage, mirror: str) -> dict[str, str]:
    """Return the topics that were promoted ahead of their mirror, each with the pattern of its promotion."""
    settings = image.config(MIRROR_RESOURCE, mirror).items()
    return {key.removeprefix(PROMOTED_TOPIC): pattern for key, pattern in settings if key.startswith(PROMOTED_TOPIC)}


def outdated_brokers(image: MetadataImage, level: int = MIRROR_LEVEL) -> list[str]:
    """Return the ids of the brokers that do not support this level of mirrors."""
    ranges = {id: broker.features.get(MIRROR_VERSION) for id, broker in sorted(image.brokers.items())}
    return [str(id) for id, supported in ranges.items() if supported is None or supported.highest < level]


def name_prefix(config: MirrorConfig) -> str:
    """Return a mirror's prefix for the names of copied topics and groups."""
    return config.tenant and config.tenant + NAME_SEPARATOR


def managed_configs(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the topic configs that only a mirror may set."""
    return {key: settings[key] for key in (MIRROR, FORCED_EPOCH) if key in settings}


def change_problem(image: MetadataImage, before: Mapping[str, str], after: Mapping[str, str]) -> str | None:
    """Check that a change of topic configs leaves alone the configs that mirrors manage. Return an error or None."""
    if managed_configs(before) != managed_configs(after):
        return f"Only `moldau mirror` can change {MIRROR} and {FORCED_EPOCH}."
    if mirror := before.get(MIRROR):
        config = mirror_config(image.config(MIRROR_RESOURCE, mirror))
        for key in sorted(before.keys() | after.keys()):
            if before.get(key) != after.get(key) and is_copied(config, key):
                return (
                    f"Mirror {mirror} copies {key} from its source. Change it there, or add it to the mirror's "
                    "setting topic.configs.local."
                )
    return None


def broker_problem(image: MetadataImage, features: Collection[str]) -> Refusal | None:
    """Return an error if a mirror is active and the registering broker does not support mirrors.

    Such a broker would accept writes to the read-only mirrored topics.
    """
    if MIRROR_VERSION in features or not active_mirrors(image):
        return None
    return Refusal(
        ErrorCode.UNSUPPORTED_VERSION, "The cluster has a mirror, so every broker needs Moldau 0.5 or newer."
    )
