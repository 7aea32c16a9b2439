"""Translates topic names for the consumer groups of tenants.

A group belongs to a tenant if its id starts with the tenant's prefix. Suppose that the topic `red.orders` is shared
with the tenant `blue` under the alias `sales`. The group `blue.g` then uses three names for it:

    in the consumer protocol's bytes, and for regular expressions     sales
    in the subscriptions of a KIP-848 group                           blue.sales
    in committed offsets                                              red.orders

Subscriptions are resolved on each use, so a group notices when a topic is shared or a share is revoked.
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
    """Return the name prefix of the group's tenant, or an empty string if it has no tenant."""
    tenant = owner_of(image.tenants, group_id)
    return "" if tenant is None else tenant.prefix


def subscription_of(names: Iterable[str], prefix: str) -> frozenset[str]:
    """Return a classic member's topic names with the tenant's prefix added.

    Names that exceed the maximum length of a topic name are dropped. With the prefix added, they might be too long to
    store in the group's records.
    """
    return frozenset(prefix + name for name in names if len(name) <= NAME_MAX) if prefix else frozenset(names)


def stored_topics(subscription: frozenset[str], image: MetadataImage) -> frozenset[str]:
    """Return the topic names under which a subscription's offsets are stored.

    `image` must be the group's view of the metadata, which resolves the aliases of shared topics.
    """
    if not image.tenants:
        return subscription
    topics = image.topics_by_name
    return frozenset(topics[name].name if name in topics else name for name in subscription)


def stored_classic_topics(names: frozenset[str], image: MetadataImage, group_id: str) -> frozenset[str]:
    """Translate a classic group's subscribed topics to the names used in its stored offsets.

    A member that is logged in as the tenant sends names without the tenant's prefix. A member from outside the tenant
    sends full names. So if a name matches no topic of the tenant, the result also includes that name unchanged.
    """
    prefix = prefix_of(image, group_id)
    if not prefix:
        return names
    full = {name for name in names if prefix + name not in image.topics_by_name}
    return stored_topics(subscription_of(names, prefix), image) | full


class GroupImages:
    """Caches each tenant's view of the metadata, in which shared topics are also found by alias."""

    __slots__ = ("_base", "_images")

    def __init__(self) -> None:
        self._base = MetadataImage()
        self._images: dict[str, MetadataImage] = {}  # by tenant

    def of(self, image: MetadataImage, group_id: str) -> MetadataImage:
        """Return the metadata as a group sees it, with the aliases of topics shared with its tenant."""
        tenant = owner_of(image.tenants, group_id) if image.tenants else None
        if tenant is None or not tenant.shares:
            return image
        # Groups detect changes by the identity of `topics_by_name`, so reuse that object until topics or tenants
        # change.
        if image.topics_by_name is not self._base.topics_by_name or image.tenants is not self._base.tenants:
            self._images.clear()
        elif image is not self._base:
            self._images = {
                name: replace(image, topics_by_name=cached.topics_by_name) for name, cached in self._images.items()
            }
        self._base = image
        if tenant.name not in self._images:
            self._images[tenant.name] = _with_aliases(image, tenant)
        return self._images[tenant.name]


def _with_aliases(image: MetadataImage, tenant: Tenant) -> MetadataImage:
    """Return the cluster metadata with the tenant's aliases for shared topics added as topic names."""
    topics = image.topics_by_name
    aliases = {tenant.stored_name(alias): topics[stored] for alias, stored in tenant.shares.items() if stored in topics}
    return replace(image, topics_by_name=ChainMap(aliases, cast("Any", topics)))
