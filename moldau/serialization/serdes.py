"""Serializes Python values to Confluent's wire format, and deserializes them.

Calls raise InvalidData, RegistryUnavailable or ConfigError; the package docstring says what each means.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.serialization.errors import InvalidData, SchemaRejected
from moldau.serialization.registry_client import SchemaReference
from moldau.serialization.schema_cache import CachedSchema, SchemaCache
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.values import ReadOptions, TypedReader
from moldau.serialization.wire_format import ID_BYTES, TOPIC_SEPARATOR, Headers, frame, prefix


class TypedValue(NamedTuple):
    value: Any
    schema: CachedSchema  # the schema that the value was written with
    message_name: str  # the full name of a Protobuf message; empty for the other formats


@dataclass(eq=False)
class RegistryDeserializer:
    """Deserializes keys or values of one schema type: AVRO, PROTOBUF or JSON. Null becomes None.

    Three options apply to Avro. `reader_schema` is the schema to which all data is resolved. `tag_unions` returns a
    `UnionValue` for a union with several non-null branches. `logical_types=False` returns values as they are stored.
    """

    cache: SchemaCache
    kind: str
    topic: str = ""
    _: KW_ONLY
    is_key: bool = False
    reader_schema: str | None = None
    references: Sequence[SchemaReference] = ()
    tag_unions: bool = False
    logical_types: bool = True

    def __post_init__(self) -> None:
        if self.reader_schema is not None and self.kind != "AVRO":
            raise ConfigError("only Avro has reader schemas")
        self._options = ReadOptions(None, self.tag_unions, self.logical_types, self.cache.settings.validate_json)
        self._readers: dict[int | str, tuple[TypedReader, CachedSchema]] = {}
        self._by_prefix: dict[bytes, TypedReader] = {}

    def __call__(self, data: bytes | None, headers: Headers | None = None) -> Any:
        """Deserialize a key or value with its schema from the registry."""
        if data is None:
            return None
        reader = None if headers else self._by_prefix.get(data[:ID_BYTES])
        if reader is not None:
            try:
                return reader(data, ID_BYTES)
            except SchemaError:
                pass  # fall through to `read`, which raises the error with a better message
        return self.read(data, headers).value

    def read(self, data: bytes, headers: Headers | None = None) -> TypedValue:
        """Deserialize a key or value, and return it together with the writer's schema."""
        framed = frame(data, headers, is_key=self.is_key)
        if framed is None:
            start = f"starts with byte 0x{data[0]:02x}" if len(data) >= ID_BYTES else f"has only {len(data)} bytes"
            raise InvalidData(
                f"{self._what} has no schema id (unknown magic byte): it {start}, "
                "so it was not written by a schema registry serializer"
            )
        reader, schema = self._readers.get(framed.schema) or self._load(framed.schema)
        try:
            name = schema.parsed.name_in(framed.payload) if self.kind == "PROTOBUF" else ""  # type: ignore[attr-defined]
            return TypedValue(reader(framed.payload, 0), schema, name)
        except SchemaError as error:
            raise InvalidData(f"{self._what} cannot be read with schema {schema.id}: {error}") from None

    @property
    def _what(self) -> str:
        """A phrase such as "the key in orders", for error messages."""
        topic = self.topic.partition(TOPIC_SEPARATOR)[0]
        return ("the key" if self.is_key else "the value") + (f" in {topic}" if topic else "")

    def _load(self, schema_id: int | str) -> tuple[TypedReader, CachedSchema]:
        """Fetch a schema, build its reader, and cache and return both."""
        schema = self.cache.schema(schema_id, self.topic)
        options = self._options
        if schema.kind != self.kind:
            raise InvalidData(f"{self._what} has schema {schema_id}, which is of type {schema.kind}, not {self.kind}")
        if self.reader_schema is not None:
            options = options._replace(schema=self.cache.parsed("AVRO", self.reader_schema, self.references))
        try:
            reader = schema.parsed.typed_reader(options)
        except SchemaError as error:
            raise ConfigError(f"cannot use schema {schema_id}: {error}") from None
        if len(self._readers) >= self.cache.settings.cache_size:
            self._readers.clear()
            self._by_prefix.clear()
        self._readers[schema_id] = reader, schema
        if isinstance(schema_id, int):
            self._by_prefix[prefix(schema_id)] = reader
        return reader, schema


@dataclass(eq=False)
class RegistrySerializer:
    """Serializes one topic's keys or values with one schema. The schema is registered on first use. None stays null.

    `schema` may be None if the setting `use.latest.version` or `use.schema.id` selects the schema. `message_name` is
    the full name of a Protobuf message, and defaults to the schema's first message.
    """

    cache: SchemaCache
    kind: str
    topic: str
    schema: str | None
    references: Sequence[SchemaReference] = ()
    _: KW_ONLY
    is_key: bool = False
    message_name: str = ""

    def __post_init__(self) -> None:
        self._expires = self.cache.settings.use_latest and self.cache.settings.latest_ttl_s >= 0
        self._writer: tuple[CachedSchema, bytes, Callable[[Any], bytes]] | None = None

    def __call__(self, value: Any) -> bytes | None:
        """Serialize a key or value, prefixed with the id of its registered schema."""
        if value is None:
            return None
        writer = self._writer
        schema, head, write = self._prepared() if writer is None or self._expires else writer
        try:
            return head + write(value)
        except SchemaError as error:
            what = "key" if self.is_key else "value"
            raise InvalidData(f"the {what} for {self.topic} does not match schema {schema.id}: {error}") from None

    def prepare(self) -> CachedSchema:
        """Register or look up the schema now, and return the one that values are written with."""
        return self._prepared()[0]

    def _prepared(self) -> tuple[CachedSchema, bytes, Callable[[Any], bytes]]:
        """Return the schema, the id prefix and the encoder to write with, and look them up if needed."""
        if self._writer is not None and not self._expires:
            return self._writer
        cache = self.cache
        name = self.message_name
        schema = cache.schema_to_write(
            self.topic, self.kind, self.schema, self.references, is_key=self.is_key, record_name=name
        )
        if self._writer is None or self._writer[0] is not schema:
            settings = cache.settings
            is_own = not settings.use_latest and settings.schema_id < 0
            if is_own and not name and self.schema is not None:
                name = cache.parsed(self.kind, self.schema, self.references).name
            try:
                # The caller builds values for its own schema. They may not fit a schema that the settings select
                # instead, so validate them in that case.
                write = schema.parsed.typed_writer(name, validate=settings.validate_json or not is_own)
            except SchemaError as error:
                raise SchemaRejected(f"cannot write with schema {schema.id}: {error}") from None
            self._writer = schema, prefix(int(schema.id)), write
        return self._writer
