"""Provides the encoders and decoders for a program's source and output topics.

Internal topics always use `ValueSerde`, whatever `format=` says.

Only `register` and `fetch` call the schema registry. The runner calls them before it feeds the engine. So a registry
outage can delay a record, but never interrupt its processing or make it fail.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cache, cached_property, partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any

import msgspec

from moldau.core.base.decoding import described
from moldau.serialization.changes.column_types import UNKNOWN_TYPE
from moldau.serialization.changes.payloads import PayloadReader, json_payload, msgpack_payload, registry_payload
from moldau.serialization.wire_format import BY_ID, ID_BYTES, ORIGIN_HEADERS, TOPIC_SEPARATOR, schema_in, schema_topics
from moldau.streams.columnar.dataclass_defaults import writing_defaults
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.json_cells import ROWS_MIN
from moldau.streams.columnar.model_hooks import read_typed, write_typed
from moldau.streams.columnar.projections.projection import needed_fields
from moldau.streams.columnar.projections.projection_protocol import Projection
from moldau.streams.columnar.projections.value_projection import projection_of
from moldau.streams.columnar.records import SPANS_MIN, RecordColumns
from moldau.streams.columnar.row_formats import RowFormat, ValueDecoder, row_format
from moldau.streams.columnar.serde import ValueSerde, format_hint, to_json
from moldau.streams.columnar.struct_mirror import StructMirror
from moldau.streams.columnar.value_decoders import KERNEL_RECORDS, RecordDecoder, schema_ids
from moldau.streams.dsl.key_formats import JAVA_NUMBERS
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import JSON, REGISTRY_FORMATS, SinkNode, SourceNode, Step, TableSource
from moldau.streams.dsl.values.schema import ValueType, value_type
from moldau.streams.engine.key_codecs import (
    KeyEncoder,
    captured_key,
    in_one_order,
    java_number,
    java_number_encoder,
    key_encoder,
)
from moldau.streams.engine.sources.schema_headers import with_schema_prefixes
from moldau.worker.renamed_fields import RenamedFields

if TYPE_CHECKING:
    from moldau.serialization.structs.registry import StructRegistry

ValueEncoder = Callable[[Any], bytes]
SchemaIds = set[tuple[str, int | str]]  # (topic, id): the same id may mean another schema for another tenant


class TopicFormats:
    """Creates the encoders and decoders of a program's topics. `registry` is needed if `plan.uses_registry`."""

    def __init__(self, plan: ExecutionPlan, registry: StructRegistry | None = None) -> None:
        self._registry = registry
        self._renamed = RenamedFields("moldau.streams", "declare both names in the class, each with a default")
        self._plan = plan
        self.topic_exists: Callable[[str], bool] = lambda _: True  # a worker replaces this with a real check
        self.partition_count: Callable[[str], int] = lambda _: 1  # and this with the count of an output topic
        self._json_columns: dict[SinkNode, list[str]] = {}
        self._sinks = {step.what: step.value for step in plan.steps if isinstance(step.what, SinkNode)}
        self._encoders: dict[SinkNode, ValueEncoder] = {}
        self._key_encoders: dict[tuple[str, str, Any], KeyEncoder] = {}
        streams = [plan.stream_of(root) for roots in plan.sources.values() for root in roots]
        tables = [join.what.table for join in plan.joins.values()]
        sources: list[SourceNode | TableSource] = [*streams, *tables]
        # Select the sources whose values are decoded on arrival. Other tables decode a value only when it is looked up.
        decoded = [source for source in sources if isinstance(source, SourceNode) or source.timestamp or source.changes]
        self._with_schemas = {source.topic for source in decoded if source.format in REGISTRY_FORMATS}
        # These topics hold joined tables in a schema registry format, and the program keeps no internal copy of them.
        # Such a table is therefore restored from the original records, whose schema ids may be in the headers.
        self.restored_with_schemas = {
            join.table for join in plan.joins.values() if not join.copied and join.what.table.format in REGISTRY_FORMATS
        }
        self._with_key_schemas = {source.topic for source in sources if keys_may_have_schemas(source)}

    @cached_property
    def internal_topics(self) -> frozenset[str]:
        """The internal topics. Their names are known only after the program was compared with its deployed version."""
        return frozenset(self._plan.internal_topics)

    @property
    def registry(self) -> StructRegistry:
        assert self._registry is not None
        return self._registry

    def register(self) -> None:
        """Register or look up the schemas of all output topics. Errors of `StructRegistry.writer` propagate."""
        for sink in self._sinks:
            self.encoder(sink)
            if sink.key_format:
                self.key_encoder(sink.topic, sink.key_format, sink.key_type)

    def schema_ids(self, topic: str, records: RecordColumns) -> SchemaIds:
        """Return the ids of the schemas that are needed to read these records."""
        of_keys = topic in self._with_key_schemas
        of_values = topic in self._with_schemas
        records = with_schema_prefixes(records, of_keys=of_keys, of_values=of_values)
        ids: SchemaIds = set()
        if of_values:
            by_origin = _by_origin(topic, records)  # It has all ids or none, but no GUIDs.
            others = (schema for schema in schema_ids(records) if not by_origin or isinstance(schema, str))
            ids = by_origin | in_topic(topic, others)
        if of_keys:
            named = map(schema_in, records.keys.drop_nulls().unique().to_list())
            ids |= in_topic(topic, (schema_id for schema_id in named if schema_id is not None))
        return ids

    def fetch(self, ids: SchemaIds) -> None:
        """Fetch these schemas for the decoders of their topics. Errors of `StructRegistry.fetch` propagate."""
        by_topic: dict[str, dict[str, set[int | str]]] = {}
        # Sort in reverse, so that the schemas of records that were copied from another topic are checked first.
        for topics, schema_id in sorted(ids, key=itemgetter(0), reverse=True):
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

    def json_columns(self, sink: SinkNode) -> list[str]:
        """Return the columns and paths that have SQL's type JSON, if the sink writes them as nested JSON."""
        if sink not in self._json_columns:
            rows = row_format(self._sinks[sink].type) if sink.format == JSON else None
            self._json_columns[sink] = [] if rows is None else rows.json_fields()
        return self._json_columns[sink]

    def new_encoder(self, topic: str, form: str, value: ValueType, *, is_key: bool = False) -> ValueEncoder:
        """Create a function that encodes values of this type for a topic, in the format `form`."""
        if (rows := row_format(value.type)) is not None:
            if form == JSON:
                return rows.to_json
            struct, convert = rows.typed_form(form)
            encode = self.new_encoder(topic, form, value_type(struct), is_key=is_key)
            return lambda row: encode(convert(row))
        if form in REGISTRY_FORMATS:
            mirror = StructMirror(value.type, is_read=False)
            return mirror.writer(self.registry.writer(topic, REGISTRY_FORMATS[form], mirror.struct, is_key=is_key))
        if form == JSON:
            return writing_defaults(value.type, ValueSerde(value, is_external=True).encode)
        return writing_defaults(value.type, msgspec.msgpack.Encoder(enc_hook=write_typed).encode)

    def key_encoder(self, topic: str, key_format: str, key_type: Any) -> KeyEncoder:
        """Return a cached function that encodes keys in `key_format`. It raises ValueError for an invalid key."""
        if (options := (topic, key_format, key_type)) not in self._key_encoders:
            self._key_encoders[options] = self._new_key_encoder(*options)
        return self._key_encoders[options]

    def _new_key_encoder(self, topic: str, key_format: str, key_type: Any) -> KeyEncoder:
        if key_format in JAVA_NUMBERS:
            return java_number_encoder(key_format)
        if (rows := row_format(key_type)) is not None:
            write = self.new_encoder(topic, key_format, value_type(key_type), is_key=True)
            return lambda key: write(rows.row(({}, UNKNOWN_TYPE), rows.key((msgspec.Raw(key), UNKNOWN_TYPE))))
        kind = StructMirror(key_type, is_read=False).struct
        if schema_type := REGISTRY_FORMATS.get(key_format):
            return key_encoder(key_format, kind, self.registry.writer(topic, schema_type, kind, is_key=True))
        return key_encoder(key_format, kind, to_json if key_format == JSON else msgspec.msgpack.encode)

    def key_reader(self, source: SourceNode | TableSource, *, is_by_name: bool = False) -> PayloadReader:
        """Return a function that decodes the keys of a source with `key_format` or `changes`.

        `is_by_name` says that the order of a key's fields does not matter.
        """
        if source.key_format is None:
            has_schemas = keys_may_have_schemas(source)
            return partial(captured_key, self.payload_reader(source.topic, source.format) if has_schemas else None)
        if source.key_format in JAVA_NUMBERS:
            return partial(java_number, source.key_format)
        read = self.payload_reader(source.topic, source.key_format)
        # Do not require a fixed order of key fields for change events, because a table's primary key can be redefined.
        return read if source.changes or is_by_name else in_one_order(read)

    def payload_reader(self, topic: str, form: str, rows: RowFormat | None = None) -> PayloadReader:
        """Return a function that decodes a key or value into plain Python data and its column types."""
        if rows is not None and (column := rows.text_column) is not None:
            return lambda data: ({column: data.decode()}, UNKNOWN_TYPE)
        if form in REGISTRY_FORMATS:
            return partial(registry_payload, self.registry.of_topic(topic), reader=rows.schema if rows else None)
        return json_payload if form == JSON else msgpack_payload

    def check_fields(self, source: SourceNode | TableSource, value: ValueType, data: bytes | None) -> None:
        """Warn if a source's value seems to have a renamed field. Change events are checked elsewhere."""
        if data and not source.changes and row_format(value.type) is None:
            with suppress(Exception):  # ignore an unreadable value here, because the decoder reports it
                fields, _ = self.payload_reader(source.topic, source.format)(data)
                self._renamed.check(value.type, fields, f"a record of {source.topic}")

    def row_decoder(self, source: SourceNode | TableSource, value: ValueType) -> ValueDecoder:
        """Return the decoder for a source's values. It expects values that `engine.sources` has already converted."""
        if (rows := row_format(value.type)) is not None and (rows.key_columns or source.changes):
            return ValueSerde(value)
        return self.decoder(source.topic, JSON if source.changes else source.format, value)

    def decoder(self, topic: str, form: str, value: ValueType) -> ValueDecoder:
        if (rows := row_format(value.type)) is not None:
            return rows.decoder(self.payload_reader(topic, form, rows))
        if form in REGISTRY_FORMATS:
            from moldau.streams.columnar.projections.class_schemas import struct_decoder

            registry = self.registry.of_topic(topic)
            mirror = StructMirror(value.type, is_read=True)
            read = mirror.reader(registry.reader(REGISTRY_FORMATS[form], mirror.struct))
            return RecordDecoder(read, struct_decoder(value, registry, REGISTRY_FORMATS[form]))
        if form == JSON:
            return ValueSerde(value, is_external=True)
        decoder = msgspec.msgpack.Decoder(described(value.decoded_type), dec_hook=read_typed)
        return RecordDecoder(partial(_from_msgpack, decoder.decode))

    def projection(self, root: Step) -> Callable[[RecordColumns], Projection | None]:
        """Return a function that gives the reader of a source's needed columns for a batch.

        The function returns None if whole values are needed or are faster. It loads Numba only for a batch that can use
        it.
        """
        assert isinstance(root.what, SourceNode)
        built = cache(partial(self._projection, root))
        is_binary = root.what.format in ("avro", "protobuf")
        if row_format(root.value.type) is not None and root.what.format == JSON:
            least = 1
        else:
            least = KERNEL_RECORDS if is_binary else SPANS_MIN
        # For values in a list, a higher limit spares small tests the compilation of the JSON kernel.
        least_listed = least if is_binary else ROWS_MIN
        return lambda records: built() if len(records) >= (least if records.is_from_kernels else least_listed) else None

    def _projection(self, root: Step) -> Projection | None:
        """Build the decoder of a source's needed columns for its format."""
        source = root.what
        assert isinstance(source, SourceNode)
        if source.changes or source.format not in (JSON, *REGISTRY_FORMATS) or (needed := needed_fields(root)) is None:
            return None
        registry = None if source.format == JSON else self.registry.of_topic(source.topic)
        if (rows := row_format(root.value.type)) is not None:
            return None if rows.key_columns else rows.projection(needed, registry)
        if registry is None:
            return projection_of(root)
        from moldau.streams.columnar.projections.class_schemas import class_projection

        return class_projection(root, needed, registry, REGISTRY_FORMATS[source.format])


def keys_may_have_schemas(source: SourceNode | TableSource) -> bool:
    return (source.key_format or (source.changes and source.format)) in REGISTRY_FORMATS


def in_topic(topic: str, ids: Iterable[int | str]) -> SchemaIds:
    return {(topic, schema_id) for schema_id in ids}


def _by_origin(topic: str, records: RecordColumns) -> SchemaIds:
    """Return the records' schema ids, each paired with the topics from which its record was copied.

    Return an empty set if no record has an origin header.
    """
    if not any(map(records.may_have_header, ORIGIN_HEADERS)) or (headers := records.headers) is None:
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
