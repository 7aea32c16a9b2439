"""Subscriptions and regular expressions use the tenant's names, including those of topics that are shared with it.

- A KIP-848 group gains or loses a shared topic's partitions at its next assignment after the share changes.
- Offsets in a shared topic belong to the reader's group. After the share ends they are hidden, and they expire like
  those of any topic that the group no longer reads.
- An operator sees full topic names in a group's offsets and assignments, so tools show its lag.
- An operator can manage a tenant's group under its full name, but should not consume in it. Regular expressions and the
  migration to KIP-848 would read the operator's topic names as the tenant's.

Implementation:
Topic names in the groups of tenants. Pure.

A group belongs to the tenant whose prefix its id has. For the group `blue.g`, which reads `red.orders` as `sales`:

    in the consumer protocol's bytes, and for regular expressions     sales
    in the subscriptions of a KIP-848 group                           blue.sales
    in committed offsets                                              red.orders

Subscriptions are resolved on each use, so a group follows when a topic is shared or a share is revoked.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, cast

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_names import NAME_MAX
from moldau.security.tenants.tenant import Tenant, owner_of


def prefix_of(image: MetadataImage, group_id: str) -> str:
    """What the group's members leave out of topic names; empty for a group without a tenant."""
    tenant = owner_of(image.tenants, group_id)
    return "" if tenant is None else tenant.prefix


def subscription_of(names: Iterable[str], prefix: str) -> frozenset[str]:
    """The names in a classic member's bytes as a subscription. One that is too long for a topic might not fit."""
    return frozenset(prefix + name for name in names if len(name) <= NAME_MAX) if prefix else frozenset(names)


def stored_topics(subscription: frozenset[str], image: MetadataImage) -> frozenset[str]:
    """The names under which the offsets of a subscription are stored. `image` is the group's."""
    if not image.tenants:
        return subscription
    topics = image.topics_by_name
    return frozenset(topics[name].name if name in topics else name for name in subscription)


def stored_classic_topics(names: frozenset[str], image: MetadataImage, group_id: str) -> frozenset[str]:
    """Like `stored_topics`, for the names in the bytes of classic members.

    A member without a tenant may have joined, and it sends full names. So those count too, unless the tenant has a
    topic of that name.
    """
    prefix = prefix_of(image, group_id)
    if not prefix:
        return names
    full = {name for name in names if prefix + name not in image.topics_by_name}
    return stored_topics(subscription_of(names, prefix), image) | full


class GroupImages:
    """The metadata as each group sees it: a topic that is shared with its tenant is also found by its alias."""

    __slots__ = ("_base", "_images")

    def __init__(self) -> None:
        self._base = MetadataImage()
        self._images: dict[str, MetadataImage] = {}  # by tenant

    def of(self, image: MetadataImage, group_id: str) -> MetadataImage:
        tenant = owner_of(image.tenants, group_id) if image.tenants else None
        if tenant is None or not tenant.shares:
            return image
        # Groups notice changes by the identity of `topics_by_name`, so it is kept while topics and tenants are.
        if image.topics_by_name is not self._base.topics_by_name or image.tenants is not self._base.tenants:
            self._images.clear()
        elif image is not self._base:
            self._images = {
                name: replace(image, topics_by_name=each.topics_by_name) for name, each in self._images.items()
            }
        self._base = image
        if tenant.name not in self._images:
            self._images[tenant.name] = _with_aliases(image, tenant)
        return self._images[tenant.name]


def _with_aliases(image: MetadataImage, tenant: Tenant) -> MetadataImage:
    topics = image.topics_by_name
    aliases = {tenant.stored_name(own): topics[stored] for own, stored in tenant.shares.items() if stored in topics}
    return replace(image, topics_by_name=ChainMap(aliases, cast("Any", topics)))
