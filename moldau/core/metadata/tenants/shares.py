"""Validates and ends the sharing of topics between tenants.

The reading tenant's setting `share.ALIAS` holds the full name of another tenant's topic. A shared topic has one alias
per reader, and that name is reserved while the share lasts. Deleting the topic ends its shares, so a new topic with the
same name is not shared.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA, INTERNAL_TOPICS, topic_name_problem
from moldau.core.protocol.stored.metadata import ConfigRecord, RemoveTopicRecord
from moldau.security.tenants.settings import SHARE, TENANT_RESOURCE, shares_in
from moldau.security.tenants.tenant import NAME_SEPARATOR, owner_of


def shares_problem(image: MetadataImage, reader: str, settings: Mapping[str, str]) -> str | None:
    """Return why tenant `reader` cannot have the shared topics in `settings`, or None if it can."""
    before = shares_in(image.config(TENANT_RESOURCE, reader))
    after = shares_in(settings)
    for alias, topic in after.items():
        if before.get(alias) == topic:
            continue
        if alias in before:
            # An alias must not switch to another topic, or the reader's offsets and ACLs would silently apply to that
            # topic.
            return f"Tenant {reader} already reads {before[alias]} as {alias}: end that share first."
        twin = next((other for other, stored in after.items() if stored == topic and other != alias), None)
        if twin is not None:
            return f"Tenant {reader} already reads {topic} as {twin}, and a shared topic can have only one alias."
        problem = _topic_problem(image, reader, topic) or _alias_problem(image, reader, alias)
        if problem is not None:
            return problem
    return None


def _topic_problem(image: MetadataImage, reader: str, topic: str) -> str | None:
    """Return why a topic cannot be shared with tenant `reader`, or None if it can."""
    owner = owner_of(image.tenants, topic)
    if owner is None:
        return f"Topic {topic} does not belong to a tenant."
    if owner.name == reader:
        return f"Topic {topic} belongs to tenant {reader} itself."
    name = topic.removeprefix(owner.prefix)
    if name in owner.shares:
        return f"Tenant {owner.name} does not own {name}: share the original, {owner.shares[name]}."
    return None if topic in image.topics_by_name else f"Tenant {owner.name} has no topic {name}."


def _alias_problem(image: MetadataImage, reader: str, alias: str) -> str | None:
    stored = reader + NAME_SEPARATOR + alias
    if alias in INTERNAL_TOPICS or alias == CLUSTER_METADATA:
        return f"{alias} is the name of an internal topic: choose another name for the share."
    if stored in image.topics_by_name:
        return f"Tenant {reader} has a topic named {alias}: choose another name for the share."
    return topic_name_problem(alias) or topic_name_problem(stored)


def taken_by_share(image: MetadataImage, stored: str) -> str | None:
    """Return an error message if a new topic's full name is already the alias of a shared topic."""
    reader = owner_of(image.tenants, stored)
    if reader is None or stored.removeprefix(reader.prefix) not in reader.shares:
        return None
    return f"Topic '{stored}' already exists as the name of a shared topic."


def ended_shares(image: MetadataImage, records: Sequence[MetadataRecord]) -> list[MetadataRecord]:
    """Return the records that stop sharing the topics that `records` delete."""
    names = (image.topics_by_id[record.topic_id].name for record in records if isinstance(record, RemoveTopicRecord))
    return shares_of_topics(image, names)


def shares_of_topics(image: MetadataImage, topics: Iterable[str]) -> list[MetadataRecord]:
    """Return the records that stop sharing these topics with other tenants."""
    names = {name for name in topics if owner_of(image.tenants, name) is not None}
    if not names:
        return []
    return [
        ConfigRecord(resource_type=TENANT_RESOURCE, resource_name=reader.name, name=SHARE + alias, value=None)
        for reader in image.tenants.values()
        for alias, topic in reader.shares.items()
        if topic in names
    ]
