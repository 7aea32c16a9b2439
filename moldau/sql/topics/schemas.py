"""Looks up the registered schemas of one topic, and caches them for the duration of a query."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from moldau.serialization.changes import column_types
from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.serialization.masks.paths import FieldPaths
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient, RegistryRejected, RegistryUnreachable
from moldau.serialization.schema_decoder import fetch_schema, parse_registered
from moldau.serialization.schemas import ParsedSchema
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.errors import SchemaError
from moldau.sql.documents.batches import Unreadable
from moldau.sql.documents.scalars import UNKNOWN
from moldau.sql.documents.shapes import Shape
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.topics.avro_upgrades import Upgrade, upgrade_of
from moldau.sql.topics.schema_shapes import declared_shape, message_shape

_LOOKUPS_MAX = 1000  # limits registry requests, because arbitrary binary data can look like many schema ids
_NO_REGISTRY = "it has a schema id, but no registry is set; use MOLDAU_REGISTRY or schema.registry.url"


class TopicSchema(NamedTuple):
    parsed: ParsedSchema
    captured: ColumnType


class Layout(NamedTuple):
    """The column types of a value's schema and of the newest schema, and how to convert values to the newest."""

    shapes: Sequence[Shape]
    upgrade: Upgrade | None


class TopicSchemas:
    """Caches the schemas of a topic's keys or values during one query.

    If the topic is masked, `paths` collects the field names from all versions of each schema in use.
    """

    def __init__(self, run: QueryRun, topic: str, part: str, *, is_masked: bool) -> None:
        self._is_masked = is_masked
        self._subject = f"{topic}-{part}"
        self.paths = FieldPaths(self._subject, run.check)
        self._run = run
        self._topic = topic
        self._schemas: dict[tuple[int | str, str], TopicSchema | Unreadable] = {}
        self._layouts: dict[tuple[ParsedSchema, str], Layout] = {}
        self._outage: Unreadable | None = None

    def latest_shape(self) -> Shape:
        """Return the column types of the topic's newest value schema, even if no record uses that schema yet."""
        return UNKNOWN if self._latest is None else declared_shape(self._latest.parsed)

    def layout(self, schema: ParsedSchema, message: str) -> Layout:
        """Return the column types for a schema's values, and how to convert those values to the newest schema.

        `message` is the full name of the Protobuf message, and is empty for other formats.
        """
        if (schema, message) not in self._layouts:
            latest = self._latest.parsed if self._latest else schema
            self._layouts[schema, message] = (
                _message_layout(schema, latest, message) if message else _layout(schema, latest)
            )
        return self._layouts[schema, message]

    @cached_property
    def _latest(self) -> TopicSchema | None:
        if (registry := self._run.registry) is not None:
            with suppress(RegistryRejected, RegistryUnreachable, SchemaError):
                return self._parsed(registry, registry.version(self._subject))
        return None

    def get(self, name: int | str, topics: str) -> TopicSchema | Unreadable:
        """Return the schema with this id or GUID, or an Unreadable with the reason why it is unavailable.

        `topics` names the record's topic, and any topics that the record was copied from; see `schema_topics`.
        """
        if (name, topics) not in self._schemas:
            if len(self._schemas) >= _LOOKUPS_MAX:
                return Unreadable(f"the topic has more than {_LOOKUPS_MAX:,} schema ids")
            self._schemas[name, topics] = self._outage or self._fetched(name, topics)
        return self._schemas[name, topics]

    def _fetched(self, name: int | str, topics: str) -> TopicSchema | Unreadable:
        """Fetch and parse a schema, or return why that failed.

        A registry outage raises QueryError only if the topic is already known to use schemas.
        """
        self._run.check()
        if (registry := self._run.registry) is None:
            return Unreadable(_NO_REGISTRY)
        try:
            registered = fetch_schema(registry, name, topics)
            schema = self._parsed(registry, registered)
            if self._is_masked:
                self.paths.add_versions(registry, schema.parsed, registered.id, topics)
            return schema
        except RegistryUnreachable as error:
            # If no schema has been found so far, the "id" may just be damaged data, which must not fail the query.
            if any(isinstance(known, TopicSchema) for known in self._schemas.values()):
                raise QueryError(f"{self._topic} cannot be read: {error}") from None
            self._outage = Unreadable(str(error))
            return self._outage
        except (RegistryRejected, SchemaError) as error:
            return Unreadable(f"schema {name}: {error}")

    def _parsed(self, registry: RegistryClient, schema: RegisteredSchema) -> TopicSchema:
        """Parse a registered schema, and extract the Debezium or Kafka Connect column types that it declares."""
        if warning := schema.fields.get("warning"):
            self._run.warn(f"{self._topic}: {warning}")
        parsed: Any = parse_registered(registry, schema)
        captured = UNKNOWN_TYPE
        with suppress(*UNREADABLE):
            if schema.kind == "AVRO" and "io.debezium." in schema.text:
                captured = column_types.from_avro(parsed.type)
            elif schema.kind == "JSON" and "connect." in schema.text:
                captured = column_types.from_json_schema(parsed.document.root)
        return TopicSchema(parsed, captured)


def _layout(schema: ParsedSchema, latest: ParsedSchema) -> Layout:
    """Return a schema's column types and, for Avro, the upgrade of its values to the `latest` schema."""
    upgrade = None
    if isinstance(schema, AvroSchema) and isinstance(latest, AvroSchema):
        is_latest = schema.formatted("resolved") == latest.formatted("resolved")
        upgrade = None if is_latest else upgrade_of(schema.type, latest.type, {})
    return Layout([declared_shape(latest), declared_shape(schema)], upgrade)


def _message_layout(schema: Any, latest: Any, name: str) -> Layout:
    """Return a Protobuf message's column types, and the upgrade of its values to the `latest` schema."""
    from moldau.sql.topics.protobuf_upgrades import MessageUpgrade  # imported late: it needs the `schema` extra

    old = new = schema.linked.pool.FindMessageTypeByName(name)
    if latest.kind == "PROTOBUF":
        with suppress(KeyError):
            new = latest.linked.pool.FindMessageTypeByName(name)
    is_well_known = name.startswith("google.protobuf.")
    return Layout([message_shape(new), message_shape(old)], None if is_well_known else MessageUpgrade(old, new, {}))
