"""Logs what a report needs to know about the cluster: the ids of its tenants, and the origins of its topics.

Each is logged when the broker starts, at midnight in UTC, and when it changes. The events of any day are therefore
complete by themselves, and they outlast the topics and tenants that they describe.

The broker copies a declaration of origins without decoding it, because a client controls its content.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from moldau.core.base.ids import uuid_text
from moldau.core.metadata.image.metadata_image import ConfigResource, MetadataImage, ResourceType
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG
from moldau.security.audit.config import DAY_MS
from moldau.security.audit.event_queue import AuditEventQueue
from moldau.security.audit.events import AuditEventType
from moldau.security.tenants.settings import TENANT_RESOURCE
from moldau.security.tenants.tenant import owner_of

_CHECKS_PER_TICK = 500  # so that a large cluster does not stall the loop at midnight


class CatalogEvents:
    """Turns the metadata into `tenant` and `origins` events. They wait here while the event queue is busy."""

    def __init__(self, trail: AuditEventQueue, *, logs_origins: bool) -> None:
        self._trail = trail
        self._logs_origins = logs_origins
        self._configs: Mapping[ConfigResource, Mapping[str, str]] = {}  # as of the last tick; they include the tenants
        self._derived: set[str] = set()
        self._day = -1
        self._logged: dict[ConfigResource, dict[str, Any]] = {}  # the fields of today's last event about a resource
        self._unchecked: set[ConfigResource] = set()

    @property
    def derived_topics(self) -> int:
        """The number of topics that declare origins."""
        return len(self._derived)

    def tick(self, image: MetadataImage, wall_ms: int) -> None:
        """Log what today's events lack, as far as the event queue has room."""
        had_derived = bool(self._derived)
        if image.configs is not self._configs:
            self._note_changes(image)
        if is_new_day := wall_ms // DAY_MS != self._day:
            self._day = wall_ms // DAY_MS
            self._logged.clear()
            self._unchecked.update((TENANT_RESOURCE, tenant) for tenant in image.tenants)
        if self._logs_origins and self._derived and (is_new_day or not had_derived):
            self._unchecked.update((ResourceType.TOPIC, topic) for topic in image.topics_by_name)
        for _ in range(min(len(self._unchecked), _CHECKS_PER_TICK)):
            if self._trail.has_spare_room:
                self._log(image, self._unchecked.pop())

    def accessed(self, image: MetadataImage, topic: str) -> None:
        """Log a topic's origins now, because the topic may be deleted before the next tick."""
        if _origins(image, topic) and self._trail.has_spare_room:
            self._log(image, (ResourceType.TOPIC, topic))

    def _note_changes(self, image: MetadataImage) -> None:
        """Find the resources whose configs have changed since the last tick."""
        before, self._configs = self._configs, image.configs
        for resource in before.keys() - image.configs.keys():
            self._logged.pop(resource, None)
            self._unchecked.discard(resource)
        changed = [resource for resource, configs in image.configs.items() if before.get(resource) is not configs]
        for kind, name in changed:
            if kind == TENANT_RESOURCE and (tenant := image.tenants.get(name)):
                self._unchecked.add((kind, name))
                self._unchecked.update((ResourceType.TOPIC, topic) for topic in tenant.aliases)
            elif kind == ResourceType.TOPIC and _origins(image, name):
                self._unchecked.add((kind, name))
                self._derived.add(name)
        self._derived = {topic for topic in self._derived if _origins(image, topic)}

    def _log(self, image: MetadataImage, resource: ConfigResource) -> None:
        """Log a tenant or a topic, unless today's events already say the same."""
        kind, name = resource
        is_tenant = kind == TENANT_RESOURCE
        fields = _tenant_fields(image, name) if is_tenant else self._topic_fields(image, name)
        if fields and fields != self._logged.get(resource):
            self._logged[resource] = fields
            self._trail.described(AuditEventType.TENANT if is_tenant else AuditEventType.ORIGINS, fields)

    def _topic_fields(self, image: MetadataImage, topic: str) -> dict[str, Any]:
        """Return the fields of a topic's event, or no fields if it needs none.

        A tenant's topic gets an event even without origins. A declaration names another tenant's topic by its id, and
        keeps that id after the share has ended.
        """
        stored = image.topics_by_name.get(topic)
        origins = _origins(image, topic)
        owner = owner_of(image.tenants, topic)
        if not self._logs_origins or stored is None or not (origins or (owner and self._derived)):
            return {}
        fields = {"topic": topic, "topic_id": uuid_text(stored.id), "origins": origins}
        return {**fields, "tenants": [owner.name]} if owner else fields


def _tenant_fields(image: MetadataImage, name: str) -> dict[str, Any]:
    tenant = image.tenants.get(name)
    return {"tenant": name, "tenant_id": tenant.id} if tenant else {}


def _origins(image: MetadataImage, topic: str) -> str:
    return image.config(ResourceType.TOPIC, topic).get(ORIGINS_CONFIG, "")
