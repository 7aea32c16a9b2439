"""Reads the names of a topic's columns from the schema registry."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from http import HTTPStatus

from moldau.serialization.masks.paths import FieldPaths
from moldau.serialization.registry_client import RegistryRejected, registry_client
from moldau.serialization.schema_decoder import parse_registered

_ENVELOPES = frozenset({"payload", "after"})  # a schema with such a field may have the columns inside that field


@dataclass(frozen=True, slots=True)
class SchemaColumns:
    """The top-level fields of all versions of a topic's schema, and all names of each renamed field.

    `is_complete` says that the records have no other columns. A JSON Schema usually allows others.
    """

    names: frozenset[str] = frozenset()
    synonyms: Mapping[str, frozenset[str]] = field(default_factory=dict)
    is_complete: bool = False


def schema_columns(registry: str, settings: Mapping[str, str], topic: str) -> SchemaColumns:
    """Read the subject `TOPIC-value`, if there is a registry. Raise MoldauError or ValueError if that fails."""
    if not registry:
        return SchemaColumns()
    subject = f"{topic}-value"
    paths = FieldPaths()
    with registry_client(registry, settings) as client:
        try:
            versions = [client.version(subject, n, deleted=True) for n in client.versions(subject, deleted=True)]
        except RegistryRejected as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
            return SchemaColumns()
        schemas = [parse_registered(client, version) for version in versions]
        paths.add_subjects(client, [subject])
    fields = (name for schema in schemas for name in schema.fields)
    names = frozenset(other for name in fields for other in paths.synonyms.get(name, [name]))
    is_open = not names or names & _ENVELOPES or any(schema.kind == "JSON" for schema in schemas)
    return SchemaColumns(names, paths.synonyms, is_complete=not is_open)
