"""The formats of a program's source and output topics. Internal topics always use `ValueSerde`.

Only `register` and `fetch` ask the schema registry. The runner calls them before it feeds the engine, so an outage can
delay a record, but never interrupt it or make it fail.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec
import polars as pl

from moldau.serialization.wire_format import BY_ID, ID_BYTES, ORIGIN_HEADERS, TOPIC_SEPARATOR, schema_topics
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.model_hooks import read_typed, write_typed
from moldau.streams.columnar.projection import needed_fields, projection_of
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import ValueDecoder, ValueSerde, format_hint
from moldau.streams.columnar.struct_mirror import StructMirror
from moldau.streams.columnar.value_decoders import KERNEL_RECORDS, RecordDecoder, schema_ids
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import JSON, REGISTRY_FORMATS, SinkNode, SourceNode, Step
from moldau.streams.dsl.values.schema import ValueType

if TYPE_CHECKING:
    from moldau.serialization.structs.registry import StructRegistry
    from moldau.streams.columnar.avro_projection import AvroProjection

ValueEncoder = Callable[[Any], bytes]
SchemaIds = set[tuple[str, int]]  # each with its topic: in another tenant's topic, an id may mean another schema
Projection = Callable[[RecordColumns], dict[str, pl.Series] | None]


class TopicFormats:
    """`registry` is needed if `plan.uses_registry`."""

    def __init__(self, plan: ExecutionPlan, registry: StructRegistry | None = None) -> None:
        self._registry = registry
        self.internal_topics = frozenset(plan.internal_topics)
        self.topic_exists: Callable[[str], bool] = lambda _: True  # for routes; a worker asks the cluster
        self._sinks = {step.what: step.value for step in plan.steps if isinstance(step.what, SinkNode)}
        self._encoders: dict[SinkNode, ValueEncoder] = {}
        self._with_schemas = {
            topic
            for topic, roots in plan.sources.items()
            if any(plan.stream_of(root).format in REGISTRY_FORMATS for root in roots)
        }

    @property
    def registry(self) -> StructRegistry:
        assert self._registry is not None
        return self._registry

    def register(self) -> None:
        """Register or look up the schemas of all output topics. Raises what `StructRegistry.writer` does."""
        for sink in self._sinks:
            self.encoder(sink)

    def schema_ids(self, topic: str, records: RecordColumns) -> SchemaIds:
        """The schemas that the streams of a topic need for its records."""
        if topic not in self._with_schemas:
            return set()
        return _by_origin(topic, records) or in_topic(topic, schema_ids(records))

    def fetch(self, ids: SchemaIds) -> None:
        """Make these schemas available to the decoders of their topics. Raises what `StructRegistry.fetch` does."""
        by_topic: dict[str, dict[str, set[int]]] = {}
        for topics, schema_id in sorted(ids, reverse=True):  # copies come before their topic's other records
            by_topic.setdefault(topics.partition(TOPIC_SEPARATOR)[0], {}).setdefault(topics, set()).add(schema_id)
        for topic, by_origin in by_topic.items():
            registry = self.registry.of_topic(topic)
            registry.fetch(set().union(*by_origin.values()))
            for topics, wanted in by_origin.items():
                registry.check_origins(topics, wanted)

    def encoder(self, sink: SinkNode) -> ValueEncoder:
        if sink not in self._encoders:
            self._encoders[sink] = self.new_encoder(sink.topic, sink.format, self._sinks[sink])
        return self._encoders[sink]

    def new_encoder(self, topic: str, form: str, value: ValueType) -> ValueEncoder:
        if form in REGISTRY_FORMATS:
            mirror = StructMirror(value.type, is_read=False)
            return mirror.writer(self.registry.writer(topic, REGISTRY_FORMATS[form], mirror.struct))
        return (
            ValueSerde(value, is_external=True).encode
            if form == JSON
            else msgspec.msgpack.Encoder(enc_hook=write_typed).encode
        )

    def decoder(self, topic: str, form: str, value: ValueType) -> ValueDecoder:
        if form in REGISTRY_FORMATS:
            mirror = StructMirror(value.type, is_read=True)
            read = mirror.reader(self.registry.of_topic(topic).reader(REGISTRY_FORMATS[form], mirror.struct))
            return RecordDecoder(read, self._avro(topic, value, None) if form == "avro" else None)
        if form == JSON:
            return ValueSerde(value, is_external=True)
        return RecordDecoder(partial(_from_msgpack, msgspec.msgpack.Decoder(value.type, dec_hook=read_typed).decode))

    def projection(self, root: Step) -> Projection:
        """Reads the columns that a source's steps need. It gives None if whole values must be decoded."""
        assert isinstance(root.what, SourceNode)
        if root.what.format == JSON and (json := projection_of(root)):
            return lambda records: None if (spans := records.spans) is None else json.read(spans)
        needed = needed_fields(root)
        if (
            root.what.format == "avro"
            and needed is not None
            and (avro := self._avro(root.what.topic, root.value, needed))
        ):
            return lambda records: None if len(records) < KERNEL_RECORDS else avro.read(records)
        return lambda _: None

    def _avro(self, topic: str, value: ValueType, needed: list[str] | None) -> AvroProjection | None:
        from moldau.streams.columnar.avro_projection import avro_projection

        return avro_projection(value.type, needed, self.registry.of_topic(topic).avro_type) if value.is_struct else None


def in_topic(topic: str, ids: set[int]) -> SchemaIds:
    return {(topic, schema_id) for schema_id in ids}


def _by_origin(topic: str, records: RecordColumns) -> SchemaIds:
    """The ids of all records, each with its `schema_topics`. Empty if no record names an origin."""
    headers = records.headers
    if headers is None or not any(headers.bin.contains(name.encode()).any() for name in ORIGIN_HEADERS):
        return set()
    return {
        (schema_topics(topic, unpack_headers(cell), value), int.from_bytes(value[1:ID_BYTES]))
        for cell, value in zip(headers.to_list(), records.values, strict=True)
        if value is not None and len(value) >= ID_BYTES and value[0] == BY_ID
    }


def _from_msgpack(decode: Callable[[bytes], Any], value: bytes) -> Any:
    try:
        return decode(value)
    except msgspec.DecodeError as error:
        raise ValueError(f"{error}{format_hint(value)}") from None
