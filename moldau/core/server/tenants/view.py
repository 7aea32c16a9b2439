"""What a broker keeps about a tenant while it has connections."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.server.dispatch.services import BrokerServices
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant

_AFTER_SEPARATOR = chr(ord(NAME_SEPARATOR) + 1)


class SortedTopics:
    """All stored topic names in order, where each tenant's are a range. Sorted once per change, for all tenants."""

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
    """`tenant` follows the committed metadata."""

    __slots__ = ("_sorted", "former_aliases", "services", "tenant")

    def __init__(self, services: BrokerServices, tenant: Tenant, topics: SortedTopics) -> None:
        self.services = services
        self.tenant = tenant
        self.former_aliases: Mapping[str, str] = {}  # before the last change, for fetches that were waiting then
        self._sorted = topics

    def topics(self) -> list[str]:
        """The stored names of the topics that the tenant can see, shared ones last."""
        image, tenant = self.services.controller.image, self.tenant
        owned = self._sorted.owned_by(image, tenant)
        if not tenant.shares:
            return owned
        owned = [name for name in owned if name[len(tenant.prefix) :] not in tenant.shares]
        return owned + [name for name in tenant.aliases if name in image.topics_by_name]
