"""Finds the tenants that an administrative request affects, for the audit log.

This is needed only when the sender does not belong to a tenant.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.schema import FieldSpec, schema_of
from moldau.core.server.audit.request_summary import ENTITIES, TEXT_MAX, VALUES_MAX
from moldau.security.tenants.settings import TENANT_RESOURCE
from moldau.security.tenants.tenant import NAME_SEPARATOR, USER_SEPARATOR

_CONFIG_APIS = frozenset({32, 33, 44})
_RESOURCES = frozenset({"resource_name", "resource_name_filter", "topic", "groups", "groups_names", "group_ids"})
_USERS = frozenset({"name", "entity_name", "match", "principal_name", "owner_principal_name"})
_PRINCIPALS = frozenset({"principal", "principal_filter"})


def tenants_named(request: Any, image: MetadataImage) -> list[str]:
    """Return the tenants involved in a request.

    A tenant is involved if the request configures it, or mentions its resources or users.
    """
    named: list[str] = []
    if schema_of(type(request)).key in _CONFIG_APIS:
        named += [
            resource.resource_name[:TEXT_MAX]
            for resource in request.resources
            if resource.resource_type == TENANT_RESOURCE
        ]
    if image.tenants:
        named += (prefix for prefix in _prefixes(request, image) if prefix in image.tenants)
    return list(dict.fromkeys(named))[:VALUES_MAX]


def _prefixes(part: Any, image: MetadataImage) -> Iterator[str]:
    """Yield the possible tenant prefix of every name in a request struct, recursively."""
    for field in schema_of(type(part)).fields:
        content = getattr(part, field.name)
        if content is None:
            continue
        kind = field.item or field
        for value in [content] if field.item is None else content:
            if kind.struct is not None:
                yield from _prefixes(value, image)
            elif isinstance(value, str):
                yield _prefix(field, value)
            elif kind.type == "uuid" and (topic := image.topics_by_id.get(value)) is not None:
                yield _before(NAME_SEPARATOR, topic.name)


def _prefix(field: FieldSpec, text: str) -> str:
    """Return the tenant prefix of a resource, principal or user name, or "" if it has none."""
    if field.name in _RESOURCES or (field.entity or (field.item or field).entity) in ENTITIES:
        return _before(NAME_SEPARATOR, text)
    if field.name in _PRINCIPALS:
        return _before(USER_SEPARATOR, text.partition(":")[2])
    return _before(USER_SEPARATOR, text) if field.name in _USERS else ""


def _before(separator: str, text: str) -> str:
    prefix, matched, _ = text.partition(separator)
    return prefix if matched else ""
