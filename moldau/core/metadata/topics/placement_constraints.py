"""Keeps topics with Moldau-only configs off Apache Kafka's brokers in a mixed cluster.

Those brokers would ignore the configs and, for example, accept conditional appends without checking them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.core.metadata.features import METADATA_LEVEL, METADATA_VERSION
from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage
from moldau.core.protocol.messages.describe_configs import DECLARATION_CONFIGS

DEAD_LETTER_PREFIX = "errors.deadletterqueue."
MOLDAU_PREFIXES = ("moldau.", DEAD_LETTER_PREFIX)  # the prefixes of configs that Apache Kafka 4.3 does not know


def moldau_configs(settings: Iterable[str]) -> list[str]:
    """Return the config names that need a Moldau broker. Declarations need none: only clients use them."""
    return sorted(name for name in settings if name.startswith(MOLDAU_PREFIXES) and name not in DECLARATION_CONFIGS)


def is_moldau_broker(broker: BrokerImage) -> bool:
    """Return whether a broker runs Moldau.

    Apache Kafka's brokers are recognized by their support for older levels of metadata.version.
    """
    levels = broker.features.get(METADATA_VERSION)
    return levels is None or levels.lowest >= METADATA_LEVEL


def supporting_brokers(image: MetadataImage, settings: Iterable[str]) -> list[BrokerImage]:
    """Return the brokers that can host a topic with these configs."""
    everybody = not moldau_configs(settings)
    return [broker for broker in image.brokers.values() if everybody or is_moldau_broker(broker)]


def constraint_hint(image: MetadataImage, settings: Iterable[str]) -> str:
    """Return a note for a "too few brokers" error if Kafka's brokers cannot host these configs."""
    keys = moldau_configs(settings)
    others = keys and any(not is_moldau_broker(broker) for broker in image.brokers.values())
    return f" Apache Kafka's brokers do not support {keys[0]}." if others else ""


def constraint_problem(image: MetadataImage, settings: Mapping[str, str], replicas: Iterable[int]) -> str | None:
    """Return why these brokers cannot host a topic with these configs, or None if they can."""
    keys = moldau_configs(settings)
    others = [id for id in replicas if keys and id in image.brokers and not is_moldau_broker(image.brokers[id])]
    return f"Broker {others[0]} runs Apache Kafka and does not support {keys[0]}" if others else None
