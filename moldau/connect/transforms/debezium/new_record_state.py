"""ExtractNewRecordState: replaces a change event by its row."""

from __future__ import annotations

from functools import cached_property
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from moldau.connect.part_copies import ENVELOPES, PartCopy
from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import Record, TransformFailed
from moldau.connect.transforms.data import ReadsStructs, StructReader, field_schema, fields_of, struct_like
from moldau.connect.transforms.debezium.envelope import envelope_of
from moldau.connect.transforms.java.values import header_value
from moldau.connect.transforms.schemas import SchemaCache
from moldau.core.protocol.derivations import HEADER, NESTED, VALUE
from moldau.serialization.changes.snapshot_marks import Deletes

# delete.tombstone.handling.mode -> what becomes of a delete event, and whether the tombstone after it is kept.
_MODES = {
    "drop": ("drop", False),
    "tombstone": ("none", False),
    "rewrite": ("rewrite", False),
    "rewrite-with-tombstone": ("rewrite", True),
    "delete-to-tombstone": ("tombstone", False),
}
_PARENTS = {
    **dict.fromkeys(("op", "ts_ms", "ts_us", "ts_ns"), ""),
    **dict.fromkeys(("id", "total_order", "data_collection_order"), "transaction"),
}
_OF_TABLE = ("connector", "name", "db", "schema", "table")
_DELETED = "__deleted"
_METADATA = "such as op, table or source.ts_ms, each optionally followed by :NAME"


class _Metadata(NamedTuple):
    """A field of the envelope, or of its struct `parent`, and its name in the result."""

    parent: str
    field: str
    name: str

    def copies_to(self, part: str) -> list[PartCopy]:
        """Return what a part of the record repeats if it gets this field. Only `before` and `after` have columns."""
        if self.parent in ENVELOPES:
            return [PartCopy(part, self.field + NESTED)]
        return [PartCopy(part, VALUE)] if self.field in ENVELOPES else []

    def schema_in(self, envelope: Schema) -> Schema | None:
        parent = field_schema(envelope, self.parent) if self.parent else envelope
        return parent.fields.get(self.field) or envelope.fields.get(self.field)

    def is_in(self, envelope: dict[str, Any], schema: Schema | None) -> bool:
        """Return whether this metadata field can be read from a Debezium change event."""
        if schema is not None:
            return self.schema_in(schema) is not None
        parent = envelope.get(self.parent) if self.parent else envelope
        return parent is None or self.field in parent or self.field in envelope

    def value_in(self, envelope: dict[str, Any]) -> Any:
        parent = envelope.get(self.parent) if self.parent else envelope
        return None if parent is None else fields_of(parent).get(self.field, envelope.get(self.field))


class ExtractNewRecordState(ReadsStructs):
    """Replaces a change event by the row after the change.

    | `delete.tombstone.handling.mode` | A delete event becomes | The tombstone after it |
    |---|---|---|
    | `tombstone` | a null with the row's schema, which is `null` in JSON | is dropped |
    | `delete-to-tombstone` | a tombstone, which compaction removes | is dropped |
    | `drop` | nothing | is dropped |
    | `rewrite` | the old row, with `__deleted` set to `"true"` | is dropped |
    | `rewrite-with-tombstone` | the same as with `rewrite` | is kept |

    If only the older settings are given, they work as in Debezium 2, which drops both records by default. Truncate
    events are dropped with a warning.
    """

    mode = Setting(
        "delete.tombstone.handling.mode",
        str,
        None,
        allowed=list(_MODES),
        doc="What becomes of a delete event and its tombstone; by default tombstone.",
    )
    old_mode = Setting(
        "delete.handling.mode", str, None, allowed=["drop", "rewrite", "none"], doc="The former setting for deletes."
    )
    drops_tombstones = Setting("drop.tombstones", bool, None, doc="The former setting for tombstones.")
    add_fields = Setting("add.fields", list[str], [], doc=f"Metadata to add as fields, {_METADATA}.")
    fields_prefix = Setting("add.fields.prefix", str, "__", doc="The prefix of added fields.")
    add_headers = Setting("add.headers", list[str], [], doc=f"Metadata to add as headers, {_METADATA}.")
    headers_prefix = Setting("add.headers.prefix", str, "__", doc="The prefix of added headers.")
    route_by = Setting("route.by.field", str, "", doc="The column whose value is the topic.")
    drop_header = Setting("drop.fields.header.name", str, "", doc="A header with a JSON list of columns to remove.")
    drops_from_key = Setting("drop.fields.from.key", bool, False, doc="Whether removed columns also leave the key.")
    drops_compatibly = Setting(
        "drop.fields.keep.schema.compatible", bool, True, doc="Whether only optional columns are removed."
    )

    def prepare(self) -> None:
        """Work out the handling of deletes from the current or former settings, and parse the metadata to add."""
        self._deletes, self._keeps_tombstones = _MODES[self.mode or "tombstone"]
        if self.mode is None and (self.old_mode, self.drops_tombstones) != (None, None):
            self._deletes, self._keeps_tombstones = self.old_mode or "drop", self.drops_tombstones is False
        self._fields = [_metadata("add.fields", self.fields_prefix, entry) for entry in self.add_fields]
        self.event_fields = [added.name for added in self._fields if added.field not in _OF_TABLE]
        self._headers = [_metadata("add.headers", self.headers_prefix, entry) for entry in self.add_headers]
        self.part_copies = [
            *(copy for added in self._fields for copy in added.copies_to(added.name)),
            *(copy for added in self._headers for copy in added.copies_to(HEADER + added.name)),
        ]
        self._route_by, self._drop_header = self.route_by, self.drop_header
        self.keeps_values = not self.drop_header
        self._schemas = SchemaCache(self._derive)
        self._reduced = SchemaCache(
            lambda schema, names: struct_like(schema, [item for item in schema.fields.items() if item[0] not in names])
        )

    @cached_property
    def _with_defaults(self) -> StructReader:
        return StructReader(True, in_captured_rows=self._replaces_captured_nulls)

    def deletes_after(self, forms: Deletes) -> Deletes | None:
        """Return how deletes are represented after change events are unwrapped, or None if that varies.

        `forms` says whether deletes arrive as change events, as tombstones, or as both.
        """
        if self._route_by:  # the result is unknown, because a delete may lack the routing column
            return None
        of_events = Deletes.EVENT in forms and self._deletes in ("none", "tombstone")
        of_tombstones = Deletes.TOMBSTONE in forms and self._keeps_tombstones
        return Deletes.TOMBSTONE if of_events or of_tombstones else Deletes.NONE

    def apply(self, record: Record) -> Record | None:
        """Replace a change event by its row, adding metadata and handling deletes as configured."""
        if record.value is None:
            if not self._keeps_tombstones:
                return None
            record.headers = [*record.headers, *((added.name, b"d") for added in self._headers if added.field == "op")]
            return record
        envelope = envelope_of(record)
        schema = record.value_schema
        if envelope is None:
            return record
        side = "before" if envelope.get("after") is None else "after"
        row = envelope.get(side)
        if row is None or (side == "before" and self._deletes == "drop"):  # a truncate has no row
            if envelope.get("op") == "t":
                self._report_loss("drops a truncate event, so the table's rows stay in the target")
            return None
        row_schema = schema and field_schema(schema, side)
        if self._headers:
            present = [added for added in self._headers if added.is_in(envelope, schema)]
            record.headers = [
                *record.headers,
                *((added.name, header_value(added.value_in(envelope))) for added in present),
            ]
        if self._route_by:
            record.topic = self._topic(fields_of(row), row_schema) or record.topic
        if side == "before" and self._deletes != "rewrite":
            record.value = None
            record.value_schema = None if self._deletes == "tombstone" else schema and field_schema(schema, "after")
        else:
            record.value = self._row(row, row_schema, envelope, schema, is_deleted=side == "before")
            record.value_schema = schema and self._schemas.get(schema, side)
        if self._drop_header:
            self._drop_fields(record)
        return record

    def _topic(self, row: dict[str, Any], schema: Schema | None) -> str | None:
        """Return the topic name in the row's routing column. Return None if the column is null or blank."""
        topic = row.get(self._route_by)
        if schema is not None:
            is_text = field_schema(schema, self._route_by).type == "string"
        else:
            is_text = self._route_by in row and isinstance(topic, str | None)
        if not is_text:
            raise TransformFailed(f"route.by.field={self._route_by} is not a text column")
        return topic if topic and topic.strip() else None

    def _row(
        self, row: Any, row_schema: Schema | None, envelope: dict[str, Any], schema: Schema | None, *, is_deleted: bool
    ) -> dict[str, Any]:
        """Return a copy of the row with the configured metadata fields, and with `__deleted` in rewrite mode."""
        if self._deletes == "rewrite":
            fields = self.read_struct(row, row_schema)
            fields[_DELETED] = "true" if is_deleted else "false"
        else:
            fields = fields_of(row).copy()
        for added in self._fields:
            if added.is_in(envelope, schema):
                fields[added.name] = added.value_in(envelope)
        return fields

    def _derive(self, envelope: Schema, side: str) -> Schema:
        """Return the schema of the extracted row, including the added fields."""
        row = envelope.fields[side]
        fields = list(row.fields.items())
        if self._deletes == "rewrite":
            fields.append((_DELETED, Schema("string", optional=True)))
        added = [(metadata.name, metadata.schema_in(envelope)) for metadata in self._fields]
        fields += [(name, structs.replace(schema, optional=True, default=None)) for name, schema in added if schema]
        return struct_like(row, fields)

    def _drop_fields(self, record: Record) -> None:
        """Remove the columns that the configured header lists from the value, and optionally from the key."""
        listed = next((value for name, value in record.headers if name == self._drop_header), None)
        if listed is None:
            return
        try:
            names = msgspec.json.decode(listed, type=frozenset[str])
        except msgspec.DecodeError:
            raise TransformFailed(f"the header {self._drop_header} is not a JSON list of names") from None
        record.value, record.value_schema = self._without(names, record.value, record.value_schema)
        if self.drops_from_key:
            record.key, record.key_schema = self._without(names, record.key, record.key_schema)

    def _without(self, names: frozenset[str], data: Any, schema: Schema | None) -> tuple[Any, Schema | None]:
        """Return a struct and its schema without the named fields. By default, required fields are kept."""
        if schema is not None and self.drops_compatibly:
            names = frozenset(name for name in names & schema.fields.keys() if schema.fields[name].optional)
        if data is None or not names:
            return data, schema
        kept = {name: value for name, value in self._with_defaults.read(data, schema).items() if name not in names}
        return kept, schema and self._reduced.get(schema, names)


class UnwrapFromEnvelope(ExtractNewRecordState):
    """`ExtractNewRecordState` as it was before Debezium 0.10. By default, it drops deletes and tombstones."""

    drops_tombstones = Setting("drop.tombstones", bool, True, doc="Whether the tombstone after a delete is dropped.")
    drops_deletes = Setting("drop.deletes", bool, None, doc="false is the same as delete.handling.mode=none.")
    operation_header = Setting("operation.header", bool, False, doc="Whether to add the header __debezium-operation.")

    def prepare(self) -> None:
        super().prepare()
        if self.drops_deletes is not None:
            if self.mode or self.old_mode:
                raise BadSettings({"drop.deletes": "it cannot be combined with a mode for deletes; remove it"})
            self._deletes = "drop" if self.drops_deletes else "none"
        if self.operation_header:
            self._headers.append(_Metadata("", "op", "__debezium-operation"))


def _metadata(setting: str, prefix: str, entry: str) -> _Metadata:
    """Parse an entry of `add.fields` or `add.headers`, such as `source.ts_ms:time`."""
    path, _, alias = entry.partition(":")
    parent, _, field = path.rpartition(".")
    if ":" in alias or "." in parent or not field:
        raise BadSettings({setting: f"{entry} is not FIELD or STRUCT.FIELD, optionally followed by :NAME"})
    return _Metadata(parent or _PARENTS.get(field, "source"), field, prefix + (alias or path.replace(".", "_")))
