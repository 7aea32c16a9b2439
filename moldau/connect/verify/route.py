"""Each source row is compared with the row that the sink should have written for it.

The comparison applies the table and column lists, masks, the publication's row filters and column lists, the transforms
of both connectors, `topics` or `topics.regex`, the table name format, the field lists and the time zone.

Implementation:
The way of a row from the source's record to the fields that the sink writes: topics, transforms and field lists.

Converters are left out, except before the user's own transforms. They should not change a value, and one that does
is then found as a difference.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from msgspec import structs

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.events import Row
from moldau.connect.cdc.schemas import stand_in
from moldau.connect.converters import ConversionFailed
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import Schema, SinkRecord
from moldau.connect.runtime.config import ConnectorConfig, SinkSettings
from moldau.connect.runtime.sink.late_types import LateTypes, keep_cast_of_times, reads_values
from moldau.connect.runtime.source.source_conversion import to_record
from moldau.connect.sql.database import TableName
from moldau.connect.sql.sink.connector import SqlSink
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.sql.sink.envelopes import EventKind, event_kind, row_schema
from moldau.connect.sql.sink.options import SinkOptions
from moldau.connect.sql.sink.row_changes import change_of, field_schemas
from moldau.connect.sql.sink.tables import TargetTables
from moldau.connect.transforms.base import Record
from moldau.connect.transforms.chain import Chain
from moldau.connect.transforms.step import Step
from moldau.connect.verify.reader import Incomparable
from moldau.connect.verify.sides import SourceTable

# They move, add or drop fields and records, and do that alike for all rows of a table.
_MOVING_TRANSFORMS = frozenset({
    "ByLogicalTableRouter", "DropHeaders", "ExtractField", "ExtractNewRecordState", "Filter", "HeaderFrom",
    "InsertField", "InsertHeader", "RegexRouter", "ReplaceField", "SetSchemaMetadata", "ToLogicalTopicRouter",
    "UnwrapFromEnvelope", "ValueToKey",
})  # fmt: skip
_SAME_IN_ALL_CHANGES = ("connector", "name", "db", "schema", "table")
SAMPLE_ROWS = 100
_FLAG_CHANGES = (("false", "true"), ("0", "1"))
_LATER = 40_000_000_007  # added to numbers; in milliseconds it changes each part of a date


class Written(NamedTuple):
    """A row as the sink would write it. `record` is flat, and `captured` says that it was in an envelope."""

    table: TableName
    fields: Mapping[str, Any]
    key: Mapping[str, Any]
    record: SinkRecord
    captured: bool


class Shape(NamedTuple):
    """What the sink writes for the rows of one table."""

    table: TableName
    fields: Sequence[str]
    key: Sequence[str]
    schemas: Mapping[str, Schema]
    captured: bool
    metadata: frozenset[str]  # the fields that describe the change instead of the row
    origins: Mapping[str, str]  # the source's column of each field that probably has its value
    constants: Mapping[str, Any] | None  # set if the origins are certain, and all other fields have these values
    delete_flag: str | None  # the field that is true in a deleted row, if the transforms rewrite deletes


class _Marker(str):
    """Stands for the value of the column with this name. A transform that changes it returns a plain `str`."""


class Route:
    def __init__(
        self, source: ConnectorConfig, sink: ConnectorConfig, options: SinkOptions, tables: TargetTables
    ) -> None:
        assert isinstance(sink.common, SinkSettings)
        self.listed_topics: Sequence[str] = sink.common.topics
        self.reached_topics: set[str] = set()
        self._reads = sink.common.topic_filter()
        self._chains = source.make_chain(), sink.make_chain()
        self._options = options
        capture, writer = source.make(), sink.make()
        assert isinstance(capture, CaptureSource)
        assert isinstance(writer, SqlSink | DebeziumSqlSink)
        self.binary_mode = capture.binary_mode
        # The sink converts some values of flattened records only if their types come in a header.
        self.has_types_header = capture.sends_types_header and not source.value_converter.keeps_types
        self._converters = source.key_converter, source.value_converter
        is_late = self.has_types_header and writer.reads_types_header is None and reads_values(self._chains[1])
        self._late_types = LateTypes() if is_late and isinstance(source.value_converter, JsonConverter) else None
        if writer.reads_types_header is None:
            keep_cast_of_times(self._chains[1], source.value_converter)
        self._tables = tables
        self._names: dict[tuple[object, ...], TableName] = {}
        self._only_moves = all(_only_moves(step) for chain in self._chains for step in chain.steps)

    def written(self, table: SourceTable, rows: Sequence[Row], *, later: bool = False) -> Iterator[tuple[int, Written]]:
        """What the sink writes, each with the index of its row. `later`: for another change. Raises Incomparable."""
        records = _records(table, rows)
        if later:
            records = list(map(_as_later_change, records))
        return self._written(records, later=later)

    def _written(self, records: list[Record], *, later: bool = False) -> Iterator[tuple[int, Written]]:
        records, indexes = _transformed(self._chains[0], records, range(len(records)))
        self.reached_topics.update(record.topic for record in records)
        read = [(record, index) for record, index in zip(records, indexes, strict=True) if self._reads(record.topic)]
        number = _LATER * later
        for record, _ in read:
            record.partition, record.offset, record.timestamp = int(later), number, record.timestamp or number
        records, places = self._in_sink([record for record, _ in read])
        for record, place in zip(records, places, strict=True):
            if record.value is not None:
                try:
                    yield read[place][1], self._flat(record, number)
                except ValueError as error:
                    raise Incomparable(f"the sink would reject one of its rows: {error}") from None

    def _in_sink(self, records: list[Record]) -> tuple[list[Record], Sequence[int]]:
        """Apply the sink's transforms. As in a worker, the user's own get the values of the JSON in the topic."""
        if (late := self._late_types) is None:
            return _transformed(self._chains[1], records, range(len(records)))
        typed = list(map(_sink_record, records))
        plain = list(map(self._plain, typed))
        inputs = [_with_contents(*pair) for pair in zip(records, map(late.untyped, plain, typed), strict=True)]
        results, places = _transformed(self._chains[1], inputs, range(len(records)))
        return [
            _with_contents(result, late.retyped(_sink_record(result), plain[place], typed[place]))
            for result, place in zip(results, places, strict=True)
        ], places

    def _plain(self, record: SinkRecord) -> SinkRecord:
        keys, values = self._converters
        try:
            value, value_schema = values.decode(values.encode(record.value, record.value_schema))
            key, key_schema = record.key, record.key_schema
            if isinstance(keys, JsonConverter):
                key, key_schema = keys.decode(keys.encode(key, key_schema))
        except ConversionFailed as error:
            raise Incomparable(f"one of its rows is rejected: {error}") from None
        return structs.replace(record, key=key, key_schema=key_schema, value=value, value_schema=value_schema)

    def _flat(self, record: Record, offset: int) -> Written:
        flat = _sink_record(record, offset)
        parts = self._tables.name_parts(flat) or (record.topic,)
        if parts not in self._names:
            self._names[parts] = self._tables.name(flat)
        if captured := event_kind(flat) is EventKind.CHANGE:
            flat = structs.replace(flat, value=record.value.get("after"), value_schema=row_schema(flat))
        change = change_of(self._options, flat)
        return Written(self._names[parts], change.fields or {}, change.key, flat, captured)

    def shape(self, table: SourceTable) -> Shape | None:
        """None if no row of the table reaches the sink. Raises Incomparable."""
        rows = [row.values for row in table.rows((), "1 = 1", SAMPLE_ROWS)] or [_zeros(table)]
        first = next(iter(list(self.written(table, rows))), None)
        if first is None:
            records, _ = _transformed(self._chains[0], _records(table, rows), range(len(rows)))
            if not self._only_moves and (not records or any(self._reads(record.topic) for record in records)):
                raise Incomparable("the transforms drop all of its first rows, so its table in the sink is not known")
            return None
        index, sample = first
        _, other = next(self.written(table, [rows[index]], later=True), (0, None))
        if other is None or other.table != sample.table:
            raise Incomparable("the transforms route or drop its records by their time or operation")
        fields = list(dict.fromkeys([*sample.fields, *other.fields]))
        metadata = {name for name in fields if repr(sample.fields.get(name)) != repr(other.fields.get(name))}
        if self._options.pk_mode == "kafka":
            metadata |= sample.key.keys()
        schemas = field_schemas(self._options, sample.record, sample.key)
        origins, constants = self._origins(table, [name for name in fields if name not in metadata])
        if constants and any(value != sample.fields.get(name) for name, value in constants.items()):
            constants = None
        key = list(sample.key) if metadata.isdisjoint(sample.key) else []
        flag = self._delete_flag(table, rows[index], sample)
        return Shape(sample.table, fields, key, schemas, sample.captured, frozenset(metadata), origins, constants, flag)

    def _delete_flag(self, table: SourceTable, row: Row, sample: Written) -> str | None:
        """Its name proves nothing: a transform may rename it, and the source may have a column `__deleted`."""
        [record] = _records(table, [row])
        delete = record.replace(value=record.value | {"op": "d", "before": record.value["after"], "after": None})
        with suppress(Incomparable):  # the sink or a transform rejects deletes
            for _, deleted in self._written([delete]):
                for name, value in deleted.fields.items():
                    if (str(sample.fields.get(name)).lower(), str(value).lower()) in _FLAG_CHANGES:
                        return name
        return None

    def _origins(self, table: SourceTable, fields: Sequence[str]) -> tuple[dict[str, str], dict[str, Any] | None]:
        events = table.events
        if self._only_moves:
            try:
                [(_, marked)] = self.written(table, [list(map(_Marker, table.names))])
            except (Incomparable, ValueError):  # a transform needs values of the columns' own types
                pass
            else:
                values = {name: marked.fields.get(name) for name in fields}
                origins = {name: str(value) for name, value in values.items() if isinstance(value, _Marker)}
                constants = {name: value for name, value in values.items() if name not in origins}
                return origins, None if any(field.mask for field in events.fields) else constants
        columns = {field.name: table.names[field.at] for field in (*events.fields, *events.key_fields)}
        return {name: columns[name] for name in fields if name in columns}, None


def _only_moves(step: Step) -> bool:
    kinds = [type(part) for part in (step.transform, step.predicate) if part is not None]
    if not all(kind.__module__.startswith("moldau.connect.transforms.") for kind in kinds):
        return False
    settings = step.transform.settings
    follows_values = any(settings.get(name) for name in ("route.by.field", "drop.fields.header.name"))
    follows_headers = len(kinds) > 1 and kinds[1].__name__ not in ("TopicNameMatches", "RecordIsTombstone")
    return kinds[0].__name__ in _MOVING_TRANSFORMS and not follows_values and not follows_headers


def _sink_record(record: Record, offset: int = 0) -> SinkRecord:
    return SinkRecord(
        record.topic, 0, offset, record.key, record.value, 0, record.headers, record.value_schema, record.key_schema
    )


def _with_contents(record: Record, other: SinkRecord) -> Record:
    return record.replace(
        key=other.key, key_schema=other.key_schema, value=other.value, value_schema=other.value_schema
    )


def _records(table: SourceTable, rows: Sequence[Row]) -> list[Record]:
    events, source = table.events, table.source_block
    return [to_record(events.read(row, source)) for row in rows]


def _transformed(chain: Chain, records: list[Record], indexes: Sequence[int]) -> tuple[list[Record], Sequence[int]]:
    if not chain or not records:
        return records, indexes
    result = chain.apply(records)
    for rejection in result.rejected.values():
        raise Incomparable(f"one of its rows is rejected: {rejection.why}")
    return result.records, [indexes[origin] for origin in result.origins]


def _zeros(table: SourceTable) -> Row:
    """A row for a table that has none."""
    row: list[Any] = [None] * len(table.names)
    for field in (*table.events.fields, *table.events.key_fields):
        row[field.at] = stand_in(Schema(field.schema.type, name=field.schema.name, fields=field.schema.fields))
    return row


def _as_later_change(record: Record) -> Record:
    """The same row in an update, where all that describes the change is different."""
    assert record.value_schema is not None
    schemas = record.value_schema.fields["source"].fields
    source = {
        name: value
        if name in _SAME_IN_ALL_CHANGES
        else f"{value}1"
        if schemas[name].type == "string"
        else (value or 0) + (1 if schemas[name].type == "int32" else _LATER)
        for name, value in record.value["source"].items()
    }
    times = {name: record.value[name] + _LATER for name in ("ts_ms", "ts_us", "ts_ns")}
    transaction = {"id": "1", "total_order": 1, "data_collection_order": 1}
    changed = {"op": "u", "before": record.value["after"], "source": source, "transaction": transaction, **times}
    return record.replace(value=record.value | changed, timestamp=_LATER)
