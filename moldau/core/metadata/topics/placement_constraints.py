"""Keeps topics with Moldau's own configs off Apache Kafka's brokers in a mixed cluster. Pure.

Those brokers would ignore the configs and, for example, accept conditional appends without checking them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.core.metadata.features import METADATA_LEVEL, METADATA_VERSION
from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage

DEAD_LETTER_PREFIX = "errors.deadletterqueue."
MOLDAU_PREFIXES = ("moldau.", DEAD_LETTER_PREFIX)  # of the configs that Apache Kafka 4.3 does not know


def moldau_configs(settings: Iterable[str]) -> list[str]:
    """The config names that Apache Kafka does not know."""
    return sorted(name for name in settings if name.startswith(MOLDAU_PREFIXES))


def is_moldau_broker(broker: BrokerImage) -> bool:
    """Whether a broker is Moldau's. Apache Kafka's brokers also support older levels of metadata.version."""
    levels = broker.features.get(METADATA_VERSION)
    return levels is None or levels.lowest >= METADATA_LEVEL


def supporting_brokers(image: MetadataImage, settings: Iterable[str]) -> list[BrokerImage]:
    everybody = not moldau_configs(settings)
    return [broker for broker in image.brokers.values() if everybody or is_moldau_broker(broker)]


def constraint_hint(image: MetadataImage, settings: Iterable[str]) -> str:
    """A suffix for "too few brokers" errors if this constraint is a cause; otherwise empty."""
    own = moldau_configs(settings)
    others = own and any(not is_moldau_broker(broker) for broker in image.brokers.values())
    return f" Apache Kafka's brokers do not know {own[0]}." if others else ""


def constraint_problem(image: MetadataImage, settings: Mapping[str, str], replicas: Iterable[int]) -> str | None:
    """Why these brokers cannot host a topic with these configs, or None."""
    own = moldau_configs(settings)
    others = [id for id in replicas if own and id in image.brokers and not is_moldau_broker(image.brokers[id])]
    return f"Broker {others[0]} is Apache Kafka's, and does not know {own[0]}" if others else None
