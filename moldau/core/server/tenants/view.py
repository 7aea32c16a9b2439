"""Holds a connected tenant's current settings, and lists the topics that it can see."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.server.dispatch.services import BrokerServices
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant

_AFTER_SEPARATOR = chr(ord(NAME_SEPARATOR) + 1)


class SortedTopics:
    """A sorted list of all stored topic names, in which each tenant's topics form one range.

    All tenants share the list, so it is sorted only once per change.
    """

    __slots__ = ("_names", "_topics")

    def __init__(self) -> None:
        self._topics: Mapping[str, object] = {}
        self._names: list[str] = []

    def owned_by(self, image: MetadataImage, tenant: Tenant) -> list[str]:
        topics = image.topics_by_name
        if topics is not self._topics:
            self._topics, self._names = topics, sorted(topics)
        names = self._names
        return names[bisect_left(names, tenant.prefix) : bisect_left(names, tenant.name + _AFTER_SEPARATOR)]


class TenantView:
    """A tenant's view of the cluster. `tenant` is kept up to date with the committed metadata."""

    __slots__ = ("_sorted", "former_aliases", "services", "tenant")

    def __init__(self, services: BrokerServices, tenant: Tenant, topics: SortedTopics) -> None:
        self.services = services
        self.tenant = tenant
        # The aliases of shared topics before the last change. Fetches that were already waiting still need them.
        self.former_aliases: Mapping[str, str] = {}
        self._sorted = topics

    def topics(self) -> list[str]:
        """Return the stored names of the topics that the tenant can see, with shared topics last."""
        image = self.services.controller.image
        tenant = self.tenant
        owned = self._sorted.owned_by(image, tenant)
        if not tenant.shares:
            return owned
        owned = [name for name in owned if name[len(tenant.prefix) :] not in tenant.shares]
        return owned + [name for name in tenant.aliases if name in image.topics_by_name]
