"""EventRouter: turns the rows that are inserted into an outbox table into events."""

from __future__ import annotations

import logging
from datetime import datetime
from typing import Any, NamedTuple

from moldau.connect.part_copies import PartCopy, in_header, in_key
from moldau.connect.patterns import timeout_setting
from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import Record, Transform, TransformFailed
from moldau.connect.transforms.data import StructReader, field_schema, struct_like
from moldau.connect.transforms.debezium.envelope import UNITS_PER_SECOND, envelope_of
from moldau.connect.transforms.debezium.json_payload import PayloadExpander
from moldau.connect.transforms.java.regex import Rewriter
from moldau.connect.transforms.java.values import header_value, millis_of, truncated_division
from moldau.connect.transforms.schemas import SchemaFitter
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, RENAMES_HEADER, SNAPSHOT_HEADER, Deletes

_BEHAVIORS = ["warn", "error", "fatal"]
# These headers describe the outbox table, so they are removed from the events.
_TABLE_HEADERS = (SNAPSHOT_HEADER, RENAMES_HEADER, AWAITS_SNAPSHOT[0])


class _Placement(NamedTuple):
    column: str
    place: str
    name: str


class _Row(NamedTuple):
    fields: dict[str, Any]
    schema: Schema | None

    def has(self, column: str) -> bool:
        return column in (self.fields if self.schema is None else self.schema.fields)

    def get(self, column: str) -> tuple[Any, Schema | None]:
        if not self.has(column):
            raise TransformFailed(f"the outbox table has no column {column}")
        return self.fields.get(column), self.schema and self.schema.fields[column]

    def typed(self, column: str, kind: type) -> Any:
        value = self.get(column)[0]
        if value is not None and type(value) is not kind:
            raise TransformFailed(f"the column {column} is not of type {kind.__name__}")
        return value


class EventRouter(Transform):
    """Sends the payload of each new outbox row to the topic that one of its columns names.

    Updates are dropped and counted. A null becomes the schema's default without a warning. Unlike in Debezium, the
    transform also works in sinks. A payload that cannot be expanded stays text and is counted.
    """

    takes_repeated_rows = False
    id_column = Setting("table.field.event.id", str, "id", doc="The column for the `id` header.")
    key_column = Setting("table.field.event.key", str, None, doc="The column for the key; by default aggregateid.")
    old_key_column = Setting(
        "table.field.event.payload.id", str, "aggregateid", doc="The former setting for `table.field.event.key`."
    )
    payload_column = Setting("table.field.event.payload", str, "payload", doc="The column for the value.")
    time_column = Setting("table.field.event.timestamp", str, None, doc="The column for the timestamp.")
    version_column = Setting("table.field.event.schema.version", str, None, doc="The column for the schema's version.")
    type_column = Setting("table.field.event.type", str, "type", doc="No effect, as in Debezium.")
    placements = Setting(
        "table.fields.additional.placement",
        list[str],
        [],
        doc="More columns, as COLUMN:PLACE or COLUMN:PLACE:NAME. The places are header, envelope and partition.",
    )
    missing = Setting(
        "table.field.additional.missing",
        str,
        None,
        allowed=["error", "ignore"],
        doc="What happens if a column of `table.fields.additional.placement` does not exist.",
    )
    old_missing = Setting(
        "table.fields.additional.error.on.missing",
        bool,
        True,
        doc="The former setting for `table.field.additional.missing`.",
    )
    expands = Setting("table.expand.json.payload", bool, False, doc="Whether a JSON payload becomes a struct.")
    nulls = Setting(
        "table.json.payload.null.behavior",
        str,
        "ignore",
        allowed=["ignore", "optional_bytes"],
        doc="With `ignore`, an expanded payload loses its null fields.",
    )
    empty_arrays = Setting(
        "table.json.payload.empty.array.behavior",
        str,
        "ignore",
        allowed=["ignore", "optional_string"],
        doc="With `ignore`, an expanded payload loses its empty arrays.",
    )
    on_update = Setting(
        "table.op.invalid.behavior", str, None, allowed=_BEHAVIORS, doc="Whether an update is logged or fails."
    )
    old_on_update = Setting(
        "debezium.op.invalid.behavior",
        str,
        "warn",
        allowed=_BEHAVIORS,
        doc="The former setting for `table.op.invalid.behavior`.",
    )
    route_by = Setting("route.by.field", str, "aggregatetype", doc="The column that decides the topic.")
    regex = Setting(
        "route.topic.regex",
        str,
        "(?<routedByValue>.*)",
        doc="A regular expression for the value of the column `route.by.field`.",
    )
    replacement = Setting(
        "route.topic.replacement",
        str,
        "outbox.event.${routedByValue}",
        doc="The topic's name, with groups of `route.topic.regex` as ${name}.",
    )
    tombstones = Setting(
        "route.tombstone.on.empty.payload", bool, False, doc="Whether an empty payload becomes a tombstone."
    )
    timeout_ms = timeout_setting()

    def prepare(self) -> None:
        self._topics = Rewriter(
            ("route.topic.regex", self.regex), ("route.topic.replacement", self.replacement), self.timeout_ms
        )
        self._placements = list(map(_placement, self.placements))
        self.part_copies = [
            in_key(self.key_column or self.old_key_column),
            in_header("id", self.id_column),
            *(in_header(entry.name, entry.column) for entry in self._placements if entry.place == "header"),
            *(PartCopy(entry.name, entry.column) for entry in self._placements if entry.place == "envelope"),
        ]
        self._has_envelope = any(placement.place == "envelope" for placement in self._placements)
        self._ignores_missing = self.missing == "ignore" or (self.missing is None and not self.old_missing)
        self._expander = PayloadExpander(self.nulls != "ignore", self.empty_arrays != "ignore")
        self._read = StructReader(replaces_nulls=True).read
        self._schemas = SchemaFitter()

    def deletes_after(self, forms: Deletes) -> Deletes:
        del forms
        return Deletes.NONE

    def apply(self, record: Record) -> Record | None:
        """Turn an inserted outbox row into an event with its own topic, key, value and headers."""
        envelope = envelope_of(record)
        if envelope is None:
            return None if record.value is None else record
        if envelope["op"] == "u":
            behavior = self.on_update or self.old_on_update
            if behavior == "fatal":
                raise TransformFailed("an outbox row was updated, and table.op.invalid.behavior=fatal")
            level = logging.ERROR if behavior == "error" else logging.WARNING
            self._note("skipped_updates", level, f"an update of an outbox row in {record.topic} is skipped")
        if envelope["op"] in ("u", "d"):
            return None
        schema = record.value_schema and field_schema(record.value_schema, "after")
        row = _Row(self._read(envelope.get("after"), schema), schema)
        route = row.typed(self.route_by, str)
        if route is None:
            raise TransformFailed(f"the column {self.route_by} is null")
        placements = [entry for entry in self._placements if not self._ignores_missing or row.has(entry.column)]
        headers = [
            ("id", self.id_column),
            *((entry.name, entry.column) for entry in placements if entry.place == "header"),
        ]
        kept = [header for header in record.headers if header[0] not in _TABLE_HEADERS]
        record.headers = [*kept, *((name, header_value(*row.get(column))) for name, column in headers)]
        partitions = [row.typed(entry.column, int) for entry in placements if entry.place == "partition"]
        if record.offset is None:
            record.partition = partitions[-1] if partitions else None
        record.key, record.key_schema = row.get(self.key_column or self.old_key_column)
        record.value, record.value_schema = self._value(row, route, placements)
        record.timestamp = self._timestamp(row, envelope.get("ts_ms"))
        topic = self._topics.rewrite(route)
        record.topic = route if topic is None else topic
        return record

    def _value(self, row: _Row, route: str, placements: list[_Placement]) -> tuple[Any, Schema | None]:
        """Return an event's value and schema.

        The value is the row's payload. Depending on the settings, JSON text is parsed, and further columns are added
        around it.
        """
        payload, schema = row.get(self.payload_column)
        more = {entry.name: row.get(entry.column) for entry in placements if entry.place == "envelope"}
        if self.tombstones and (payload is None or (isinstance(payload, str) and not payload.strip())):
            return None, None
        if self.expands and isinstance(payload, str):
            try:
                payload, inferred = self._expander.expand(payload, self.payload_column)
                schema = schema and self._schemas.shared(inferred)
            except (ValueError, RecursionError) as error:
                self._note("unexpanded_payloads", logging.WARNING, f"an outbox payload stays text: {error}")
        if not self._has_envelope:
            return payload, schema
        value = {"payload": payload, **{name: content for name, (content, _) in more.items()}}
        if schema is None or row.schema is None:
            return value, None
        namespace, dot, last = (row.schema.name or "").rpartition(".")
        name = f"{namespace}{dot}{route}.{last}" if last else route
        version = None if self.version_column is None else row.typed(self.version_column, int)
        fields = [("payload", schema), *((name, field) for name, (_, field) in more.items() if field is not None)]
        return value, self._schemas.shared(struct_like(Schema("struct", name=name, version=version), fields))

    def _timestamp(self, row: _Row, processed_ms: int | None) -> int | None:
        """Return the event's time in milliseconds from the configured column, or else `processed_ms`.

        Raise TransformFailed if the value is not a datetime, and no schema gives its unit.
        """
        value, schema = (None, None) if self.time_column is None else row.get(self.time_column)
        if value is None:
            return processed_ms
        if isinstance(value, datetime):
            return millis_of(value)
        if schema is None or schema.name not in UNITS_PER_SECOND:
            raise TransformFailed(f"{self.time_column} needs a schema that declares a timestamp without a time zone")
        return truncated_division(value, UNITS_PER_SECOND[schema.name] // 1000)

    def _note(self, counter: str, level: int, what: str) -> None:
        """Increment a counter, and log the message `what` the first time."""
        self.counts[counter] += 1
        if counter not in self._log_limiter.logged:
            self._log_limiter.warn("%s; further cases are only counted, as %s", what, counter, level=level, key=counter)


def _placement(entry: str) -> _Placement:
    parts = [part.strip() for part in entry.split(":")]
    if len(parts) not in (2, 3) or parts[1].lower() not in ("header", "envelope", "partition"):
        why = f"{entry} is not COLUMN:PLACE or COLUMN:PLACE:NAME; PLACE must be header, envelope or partition"
        raise BadSettings({"table.fields.additional.placement": why})
    return _Placement(parts[0], parts[1].lower(), parts[2] if len(parts) == 3 else parts[0])
