"""Creates readers and writers of Python types in Confluent's wire format.

Only setup methods such as `writer` and `fetch` contact the registry, and may raise RegistryUnavailable or a
ConfigError. The returned functions never contact it. So once a caller has fetched the schemas of a batch, any further
error is caused by a single record.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Set
from typing import Any

import msgspec

from moldau.core.base.errors import ConfigError
from moldau.serialization.errors import InvalidData, RegistryUnavailable, SchemaRejected
from moldau.serialization.formats import FORMATS
from moldau.serialization.schema_cache import CachedSchema, SchemaCache
from moldau.serialization.schemas import parse
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.schemas.values import TypedReader
from moldau.serialization.structs import shapes
from moldau.serialization.structs.avro_derivation import avro_schema
from moldau.serialization.structs.json_derivation import json_schema
from moldau.serialization.structs.readers import check_readable, struct_reader
from moldau.serialization.structs.writers import struct_writer
from moldau.serialization.wire_format import TOPIC_SEPARATOR, prefix, prefix_size, schema_in

_FORMAT_NAMES = {form.schema_type: form.name for form in FORMATS.values() if form.schema_type}
_FETCH_S = 1.0  # `fetch` starts no new request after this many seconds, so that it returns soon.
# One `fetch` requests at most this many schema ids. The limit matters for a topic that is not in the registry's format,
# because each of its values may seem to start with a new id.
_FETCH_IDS = 256
_UNKNOWN_S = 10.0  # how long an unknown id is remembered before it is requested again


class StructRegistry:
    """Fetches schemas, and creates readers and writers of Python types. It is not thread-safe.

    An instance reads one `topic`, because an id may mean another schema in another tenant's topic. In all methods,
    `schema_type` is AVRO, PROTOBUF or JSON.
    """

    def __init__(self, cache: SchemaCache, now_s: Callable[[], float] = time.monotonic, topic: str = "") -> None:
        self.cache = cache
        self._topic = topic
        self._by_topic: dict[str, StructRegistry] = {}
        self._now_s = now_s
        self._schemas: dict[int | str, CachedSchema] = {}
        # Holds the schemas of records that were copied from other topics. Each schema is looked up under the original
        # topic's name. Entries are never evicted, because readers cache them by id.
        self._of_origins: dict[int | str, CachedSchema] = {}
        self._unknown: dict[int | str, tuple[str, float]] = {}  # for each unknown id: the error message and its time
        self._read_types: set[str] = set()
        # Lets a failed `fetch` continue where it stopped. The flag stays true until a `fetch` succeeds, and no cached
        # schema is evicted in the meantime.
        self._is_fetching = False

    def of_topic(self, topic: str) -> StructRegistry:
        """Return the StructRegistry for a topic, and create it on first use."""
        if topic not in self._by_topic:
            self._by_topic[topic] = StructRegistry(self.cache, self._now_s, topic)
        return self._by_topic[topic]

    def forget(self, topic: str) -> None:
        """Drop a topic's schemas, because its name now refers to a different topic.

        The caller must then create the topic's readers again.
        """
        self._by_topic.pop(topic, None)
        self.cache.forget(topic)

    def check_origins(self, topics: str, ids: Set[int | str]) -> None:
        """Check the schema ids of records that may have been copied from other topics.

        Raise ConfigError if an id means one schema in this topic and another in the original topic. If an id is unknown
        for this topic, the original topic's schema is used from now on.

        Call this after `fetch`. `topics` is the result of `wire_format.schema_topics`.
        """
        is_copy = topics != self._topic
        for schema_id in ids & (self._schemas.keys() | self._unknown.keys() if is_copy else self._of_origins.keys()):
            try:
                original = self.cache.schema(schema_id, topics)
            except InvalidData:
                original = None
            if schema_id in self._unknown:
                if original is not None:
                    self._of_origins[schema_id] = original
                    self._fetch(schema_id)
                    del self._unknown[schema_id]
            elif original is None or _content(original) != _content(self._schemas[schema_id]):
                conflict = (
                    f"dead letters copied from {topics.partition(TOPIC_SEPARATOR)[2]}, where schema id {schema_id} "
                    "belongs to another tenant"
                    if is_copy
                    else f"records copied from another tenant, and other records with the same schema id {schema_id}"
                )
                raise ConfigError(
                    f"topic {self._topic} has {conflict}. A stream program needs each id in a topic to mean one "
                    f"schema: convert the copied records with `moldau consume {self._topic} --decode`"
                )

    def fetch(self, ids: Set[int | str]) -> None:
        """Fetch these schemas, so that readers can use them until the next call.

        After RegistryUnavailable, call it again. It continues where it stopped.
        """
        began_s = self._now_s()
        if not self._is_fetching:
            self._unknown = {key: miss for key, miss in self._unknown.items() if began_s - miss[1] < _UNKNOWN_S}
            if len(self._schemas) > self.cache.settings.cache_size:
                self._schemas = {key: schema for key, schema in self._schemas.items() if key in ids}
        missing = sorted((key for key in ids if key not in self._schemas and key not in self._unknown), key=str)
        self._is_fetching = True
        failure = None
        for asked, schema_id in enumerate(missing):
            if asked == _FETCH_IDS or (asked and self._now_s() - began_s > _FETCH_S):
                raise failure or RegistryUnavailable(f"{len(missing) - asked} schemas have not been fetched yet")
            try:
                self._fetch(schema_id)
            except RegistryUnavailable as error:
                if self.cache.problem:
                    raise
                # The registry is up, but this id must be requested again after a delay. Try the other ids first, so
                # that their delays run at the same time.
                failure = error
        if failure is not None:
            raise failure
        self._is_fetching = False

    def _fetch(self, schema_id: int | str) -> None:
        try:
            schema = self._of_origins.get(schema_id) or self.cache.schema(schema_id, self._topic)
        except InvalidData as error:
            self._unknown[schema_id] = str(error), self._now_s()
            return
        if schema.kind in self._read_types:
            # Parse now, so that an invalid schema raises ConfigError here instead of failing a record later.
            _ = schema.parsed
        self._schemas[schema_id] = schema

    def reader(self, schema_type: str, kind: Any) -> Callable[[bytes], Any]:
        """Return a function that decodes values into the type `kind`. Fetch their schemas before using it.

        The function raises ValueError, and any error from `__post_init__`.
        """
        try:
            if schema_type != "JSON":
                check_readable(kind)
        except SchemaError as error:
            raise ConfigError(str(error)) from None
        self._read_types.add(schema_type)
        readers: dict[bytes, TypedReader] = {}

        def read(data: bytes) -> Any:
            start = prefix_size(data)
            decode = readers.get(data[:start])
            if decode is None:
                if len(readers) >= self.cache.settings.cache_size:
                    readers.clear()
                writer = self.schema_of(data, schema_type).parsed
                decode = readers[data[:start]] = struct_reader(writer, kind, validate=self.cache.settings.validate_json)
            try:
                return decode(data, start)
            except (ValueError, msgspec.DecodeError) as error:
                raise InvalidData(f"{error} (the value has schema {schema_in(data)})") from None

        return read

    def schema_of(self, data: bytes, schema_type: str = "") -> CachedSchema:
        """Return the already fetched schema of a key or value.

        Raise InvalidData if the id is missing or unknown, or if `schema_type` is given and does not match.
        """
        if (schema_id := schema_in(data)) is None:
            form = f"as {_FORMAT_NAMES[schema_type]} " if schema_type else ""
            raise InvalidData(
                f"the value does not start with a schema id, so it was not written {form}"
                "by a schema registry serializer"
            )
        if schema_id in self._unknown:
            raise InvalidData(self._unknown[schema_id][0])
        schema = self._schemas[schema_id]
        if schema_type and schema.kind != schema_type:
            actual, wanted = (_FORMAT_NAMES.get(kind, kind) for kind in (schema.kind, schema_type))
            raise InvalidData(f'the value has schema {schema_id}, which needs format="{actual}", not "{wanted}"')
        return schema

    def writer(self, topic: str, schema_type: str, kind: Any, *, is_key: bool = False) -> Callable[[Any], bytes]:
        """Register or look up the schema of a topic's values or keys, and return a function that encodes `kind`."""
        settings = self.cache.settings
        is_derived = not settings.use_latest and settings.schema_id < 0
        name = shapes.type_name(kind.__name__)
        try:
            if is_derived:
                latest = self.cache.latest_if_any(settings.subject(topic, name, is_key=is_key), topic)
                latest = latest if latest is not None and latest.kind == schema_type else None
                # A derived Avro schema needs no references, because it defines all its types. Other formats keep parts
                # of the latest version, and so need its references.
                references = latest.registered.references if latest is not None and schema_type != "AVRO" else ()
                text: str | None = derived_schema(schema_type, kind, latest)
            else:
                text = None
                references = ()
            schema = self.cache.schema_to_write(topic, schema_type, text, references, is_key=is_key, record_name=name)
        except SchemaError as error:
            raise ConfigError(f"cannot write to {topic}: {error}") from None
        try:
            write = struct_writer(schema.parsed, kind, validate=settings.validate_json or not is_derived)
        except SchemaError as error:
            raise SchemaRejected(f"cannot write to {topic} with schema {schema.id}: {error}") from None
        head = prefix(int(schema.id))

        def checked(value: Any) -> bytes:
            try:
                return head + write(value)
            except (ValueError, TypeError, OverflowError) as error:
                raise InvalidData(f"the value for {topic} does not match schema {schema.id}: {error}") from None

        return checked


def _content(schema: CachedSchema) -> list[str]:
    return [schema.registered.text, *(reference.text for reference in schema.referenced)]


def derived_schema(schema_type: str, kind: Any, latest: CachedSchema | None) -> str:
    """Derive a schema's text from a Python type, as the successor of the subject's `latest` schema."""
    before: Any = None if latest is None else latest.parsed
    if schema_type == "AVRO":
        return avro_schema(kind, before and before.type)
    if schema_type == "JSON":
        return json_schema(kind, before and before.document.contents)
    # If protobuf is not installed, this call fails with instructions, unlike the import below.
    parse("PROTOBUF", 'syntax = "proto3";')
    from moldau.serialization.structs.protobuf_derivation import protobuf_schema

    return protobuf_schema(kind, before and before.linked.file)
