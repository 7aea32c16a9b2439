"""Summarizes a request for the audit log, with a size limit and without secrets.

Only values known to be harmless are included: no bytes (passwords, tokens), strings only from allowed fields, and
config values only for known settings that are not secret.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from functools import cache
from typing import Any

from moldau.core.base.ids import ZERO_UUID, uuid_text
from moldau.core.base.options import Option, table
from moldau.core.config.node_config import options
from moldau.core.metadata.configs.config_alteration import AlterConfigOp
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.resource_configs import group_options
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.messages.incremental_alter_configs import AlterConfigsResource
from moldau.core.protocol.mirrors import MIRROR_RESOURCE, MIRRORING, PROMOTED, STOPPING, MirrorConfig
from moldau.core.protocol.schema import FieldSpec, schema_of
from moldau.security.acl import AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.security.acl_text import word
from moldau.security.tenants import settings as tenant_settings
from moldau.security.tenants.settings import TENANT_RESOURCE

VALUES_MAX = 200  # the maximum number of values in one event
TEXT_MAX = 256  # the maximum length of one value, in characters
ENTITIES = frozenset({"topicName", "groupId", "transactionalId"})
SAFE_TEXT_FIELDS = frozenset(
    {
        "name",
        "resource_name",
        "resource_name_filter",
        "principal",
        "principal_filter",
        "host",
        "host_filter",
        "principal_type",
        "principal_name",
        "owner_principal_type",
        "owner_principal_name",
        "entity_type",
        "entity_name",
        "key",
        "feature",
        "topic",
        "groups",
        "groups_names",
        "group_ids",
        "configuration_keys",
    }
)
_TENANT_SETTINGS = frozenset(
    {tenant_settings.SUSPENDED, tenant_settings.DELETING, tenant_settings.ADMINS, *tenant_settings.LIMITS}
)
_TENANT_PREFIXES = (tenant_settings.SHARE, tenant_settings.TOPIC_MIN, tenant_settings.TOPIC_MAX)
_OWN_RESOURCES = {TENANT_RESOURCE: "tenant", MIRROR_RESOURCE: "mirror"}
_MIRROR_ACTIONS = {MIRRORING: "create", STOPPING: "stop", PROMOTED: "promote", "": "delete"}  # by the new state
_ACL_WORDS: dict[str, type[IntEnum]] = {
    "resource_type": AclResourceType,
    "resource_type_filter": AclResourceType,
    "resource_pattern_type": PatternType,
    "pattern_type_filter": PatternType,
    "operation": AclOperation,
    "permission_type": AclPermissionType,
}
_CONFIG_WORDS: dict[str, type[IntEnum]] = {"resource_type": ResourceType, "config_operation": AlterConfigOp}
_WORDS = {29: _ACL_WORDS, 30: _ACL_WORDS, 31: _ACL_WORDS, 32: _CONFIG_WORDS, 33: _CONFIG_WORDS, 44: _CONFIG_WORDS}


def summarize_request(request: Any) -> dict[str, Any]:
    """Return the fields of a request that are safe to log, omitting fields with default values."""
    return _RequestSummarizer(_WORDS.get(schema_of(type(request)).key, {})).part(request)


class _RequestSummarizer:
    """Summarizes one request and tracks how many values still fit."""

    def __init__(self, words: dict[str, type[IntEnum]]) -> None:
        self._words = words
        self._left = VALUES_MAX
        self._resource_type = 0  # the type of the current config resource

    def part(self, part: Any) -> dict[str, Any]:
        """Summarize one struct of the request. The key `more` marks a truncated summary."""
        summary: dict[str, Any] = {}
        for field in schema_of(type(part)).fields:
            value = getattr(part, field.name)
            if self._left <= 0:
                summary["more"] = True
                break
            if field.name == "value" and isinstance(value, str):
                value = _setting(getattr(part, "name", ""), value, self._resource_type)
            else:
                value = self._value(field, value)
            if value is not None:
                summary[field.name] = value
        if isinstance(part, AlterConfigsResource) and part.resource_type == MIRROR_RESOURCE:
            summary["action"] = _mirror_action(part)
        return summary

    def _value(self, field: FieldSpec, value: Any) -> Any:
        """Return a field's value as the audit log shows it, or None to omit the field."""
        if value is None or (field.item is None and value == field.default):
            return None
        if field.item is not None:
            return self._many(field, field.item, value) or None
        if field.struct is not None:
            return self.part(value) or None
        self._left -= 1
        if isinstance(value, bytes):
            return uuid_text(value) if field.type == "uuid" and value != ZERO_UUID else None
        if isinstance(value, str):
            return value[:TEXT_MAX] if is_safe_to_log(field) else None
        kind = self._words.get(field.name)
        if kind is ResourceType:
            self._resource_type = value
            if value in _OWN_RESOURCES:
                return _OWN_RESOURCES[value]
        return word(kind(value)) if kind is not None and value in kind._value2member_map_ else value

    def _many(self, field: FieldSpec, item: FieldSpec, values: list[Any]) -> list[Any]:
        """Summarize an array field. A final "more" marks a truncated list."""
        summary: list[Any] = []
        for value in values:
            if self._left <= 0:
                summary.append("more")
                break
            if item.struct is not None:
                summary.append(self.part(value))
            elif isinstance(value, int) or is_safe_to_log(field):
                self._left -= 1
                summary.append(value[:TEXT_MAX] if isinstance(value, str) else value)
        return summary


def _mirror_action(resource: AlterConfigsResource) -> str:
    """Return what a request does to a mirror, such as "create" or "forced promote"."""
    changes = {
        row.name: "" if row.config_operation == AlterConfigOp.DELETE else row.value or "" for row in resource.configs
    }
    if "state" not in changes:
        return "check" if changes.keys() == {"check"} else "alter"
    return ("forced " if changes.get("forced") == "true" else "") + _MIRROR_ACTIONS.get(changes["state"], "alter")


def is_safe_to_log(field: FieldSpec) -> bool:
    entity = field.entity or (field.item.entity if field.item is not None else None)
    return field.type != "bytes" and (entity in ENTITIES or field.name in SAFE_TEXT_FIELDS)


@cache
def _options() -> Mapping[str, Option]:
    return {**options(), **topic_options(), **group_options()}


def _setting(name: str, value: str, resource_type: int) -> str | None:
    """Return a setting's value if it is known to be safe to log, and None otherwise."""
    if resource_type == TENANT_RESOURCE:
        return value[:TEXT_MAX] if name in _TENANT_SETTINGS or name.startswith(_TENANT_PREFIXES) else None
    option = (table(MirrorConfig) if resource_type == MIRROR_RESOURCE else _options()).get(name)
    return None if option is None or option.secret else value[:TEXT_MAX]
