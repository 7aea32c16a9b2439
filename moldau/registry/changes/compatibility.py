"""Checks a new schema against a subject's versions at the subject's compatibility level."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from moldau.core.protocol.stored.schemas import KeyType
from moldau.registry.changes import data_contracts
from moldau.registry.changes.compatibility_messages import difference, format_reason, old_schema, settings
from moldau.registry.store.schema_parser import SchemaParser
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.serialization.schemas import ParsedSchema


def incompatibilities(
    state: RegistryState,
    parser: SchemaParser,
    subject: str,
    schema: ParsedSchema,
    others: Sequence[SchemaVersion],
    metadata: Any = None,
    *,
    is_migration: bool = False,
) -> list[str]:
    """Return the reasons why `schema` violates the subject's compatibility level, or [] if it is compatible.

    `others` holds the versions to compare with, oldest first. Only the newest incompatible version is reported.
    """
    config = state.effective_setting(KeyType.CONFIG, subject)
    level = state.level(subject)
    group = config.get("compatibilityGroup")
    if is_migration and not config.get("compatibilityLevel"):
        level = "NONE"
    validates = bool(config.get("validateFields"))
    messages = (
        _reserved_field_violations(schema, metadata, others[-1].metadata if others else None) if validates else []
    )
    if group:
        value = data_contracts.property_of(metadata, group)
        others = [other for other in others if data_contracts.property_of(other.metadata, group) == value]
    if not level.endswith("_TRANSITIVE"):
        others = others[-1:]
    for version in reversed(others if level != "NONE" else ()):
        reasons = _differences(parser, schema, version, level, lenient=config.get("compatibilityPolicy") == "LENIENT")
        if reasons:
            messages += [*reasons, *old_schema(version.version, version.text)]
            break
    return [*messages, settings(level, validates_fields=validates)] if messages else []


def _differences(
    parser: SchemaParser, schema: ParsedSchema, version: SchemaVersion, level: str, *, lenient: bool
) -> list[str]:
    """Return the reasons why `schema` is incompatible with one stored version at this compatibility level."""
    if version.kind != schema.kind:
        why = f"the schema type changed from {version.kind} to {schema.kind}"
        return [difference(schema.kind, "SCHEMA_TYPE_CHANGED", why)]
    schemas = {"new": schema, "old": parser.of(version)}
    return [
        format_reason(schema.kind, reason, reader=reader, writer=writer)
        for direction, reader, writer in (("BACKWARD", "new", "old"), ("FORWARD", "old", "new"))
        if level.startswith((direction, "FULL"))
        for reason in schemas[reader].incompatibilities(schemas[writer], lenient=lenient)
    ]


def _reserved_field_violations(schema: ParsedSchema, metadata: Any, before: Any) -> list[str]:
    """Return a message for each violation of the reserved field names.

    A field must not use a reserved name. `before` is the previous version's metadata, and all names that are reserved
    there must stay reserved.
    """
    names = data_contracts.reserved_names(metadata)
    lost = sorted(data_contracts.reserved_names(before) - names)
    taken = sorted(names.intersection(schema.fields))
    return [
        *(difference(schema.kind, "RESERVED_FIELD_REMOVED", f"{name} was reserved before") for name in lost),
        *(difference(schema.kind, "FIELD_CONFLICTS_WITH_RESERVED_FIELD", f"{name} is reserved") for name in taken),
    ]
