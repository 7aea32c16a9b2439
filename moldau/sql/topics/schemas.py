"""Looks up the schemas of one topic, each once in a query."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from moldau.serialization.changes import column_types
from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.payloads import UNREADABLE
from moldau.serialization.registry_client import RegisteredSchema, RegistryClient, RegistryRejected, RegistryUnreachable
from moldau.serialization.schema_decoder import fetch_references
from moldau.serialization.schemas import ParsedSchema, parse
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.schemas.errors import SchemaError
from moldau.sql.documents.batches import Unreadable
from moldau.sql.documents.scalars import UNKNOWN
from moldau.sql.documents.shapes import Shape
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.topics.avro_upgrades import Upgrade, upgrade_of
from moldau.sql.topics.schema_shapes import declared_shape

_LOOKUPS_MAX = 1000  # binary data can look like any number of ids
_NO_REGISTRY = "it has a schema id, but no registry is set; use MOLDAU_REGISTRY or schema.registry.url"


class TopicSchema(NamedTuple):
    parsed: ParsedSchema
    shape: Shape
    captured: ColumnType


class TopicSchemas:
    """Of either the keys or the values."""

    def __init__(self, run: QueryRun, topic: str) -> None:
        self._run = run
        self._topic = topic
        self._schemas: dict[tuple[int | str, str], TopicSchema | Unreadable] = {}
        self._upgrades: dict[ParsedSchema, Upgrade | None] = {}
        self._outage: Unreadable | None = None

    def latest_shape(self) -> Shape:
        """Return the columns of the newest schema for the topic's values, which no record may have yet."""
        return UNKNOWN if self._latest is None else self._latest.shape

    def upgrade(self, schema: ParsedSchema) -> Upgrade | None:
        """Return what adds the fields of the newest schema to a value of this one."""
        if schema not in self._upgrades:
            self._upgrades[schema], latest = None, self._latest and self._latest.parsed
            if isinstance(schema, AvroSchema) and isinstance(latest, AvroSchema):
                is_latest = schema.formatted("resolved") == latest.formatted("resolved")
                self._upgrades[schema] = None if is_latest else upgrade_of(schema.type, latest.type, {})
        return self._upgrades[schema]

    @cached_property
    def _latest(self) -> TopicSchema | None:
        if (registry := self._run.registry) is not None:
            with suppress(RegistryRejected, RegistryUnreachable, SchemaError):
                return self._parsed(registry, registry.version(f"{self._topic}-value"))
        return None

    def get(self, name: int | str, topics: str) -> TopicSchema | Unreadable:
        """Return the schema with an id or GUID. `topics` is from `schema_topics`."""
        if (name, topics) not in self._schemas:
            if len(self._schemas) >= _LOOKUPS_MAX:
                return Unreadable(f"the topic has more than {_LOOKUPS_MAX:,} schema ids")
            self._schemas[name, topics] = self._outage or self._fetched(name, topics)
        return self._schemas[name, topics]

    def _fetched(self, name: int | str, topics: str) -> TopicSchema | Unreadable:
        self._run.check()
        if (registry := self._run.registry) is None:
            return Unreadable(_NO_REGISTRY)
        try:
            if isinstance(name, int):
                return self._parsed(registry, registry.schema(name, topic=topics))
            return self._parsed(registry, registry.schema_by_guid(name, topic=topics))
        except RegistryUnreachable as error:
            # In a topic without schemas, a damaged record that looks like it has an id must not fail the query.
            if any(isinstance(schema, TopicSchema) for schema in self._schemas.values()):
                raise QueryError(f"{self._topic} cannot be read: {error}") from None
            self._outage = Unreadable(str(error))
            return self._outage
        except (RegistryRejected, SchemaError) as error:
            return Unreadable(f"schema {name}: {error}")

    def _parsed(self, registry: RegistryClient, schema: RegisteredSchema) -> TopicSchema:
        if warning := schema.fields.get("warning"):
            self._run.warn(f"{self._topic}: {warning}")
        parsed: Any = parse(schema.kind, schema.text, fetch_references(registry, schema), strict=False)
        captured = UNKNOWN_TYPE
        with suppress(*UNREADABLE):
            if schema.kind == "AVRO" and "io.debezium." in schema.text:
                captured = column_types.from_avro(parsed.type)
            elif schema.kind == "JSON" and "connect." in schema.text:
                captured = column_types.from_json_schema(parsed.document.root)
        return TopicSchema(parsed, declared_shape(parsed), captured)
