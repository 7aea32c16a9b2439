"""Transforms that add, mask, remove and rename fields."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import date, datetime, time
from decimal import Decimal
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any

import msgspec

from moldau.connect.records import SameKeyRecords, Schema, SchemaType
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import Record, TransformFailed
from moldau.connect.transforms.data import DataTransform, ReadsStructs, fields_of, require_items, struct_like
from moldau.connect.transforms.java.values import DECIMAL, EPOCH, datetime_of, float32, wrapped
from moldau.connect.transforms.json_columns import Column
from moldau.connect.transforms.schemas import INTEGER_BITS, SchemaCache

_SUFFIX = "End it with ! to make it required."
# By the attribute of the record that is inserted.
_INSERTED: dict[str, SchemaType] = {
    "topic": "string",
    "partition": "int32",
    "offset": "int64",
    "timestamp": "timestamp",
    "static": "string",
}
_EMPTY: dict[type, Any] = {
    bool: False,
    int: 0,
    float: 0.0,
    str: "",
    Decimal: Decimal(0),
    list: [],
    tuple: [],
    dict: {},
    datetime: EPOCH,
    date: EPOCH.date(),
    time: time(),
}


def _are_dicts(values: Sequence[Any]) -> bool:
    return set(map(type, values)) == {dict}


class InsertField(ReadsStructs):
    """Adds fields with the record's topic, partition, offset or timestamp, or with a fixed text."""

    topic_field = Setting("topic.field", str, None, doc=f"The field for the topic. {_SUFFIX}")
    partition_field = Setting("partition.field", str, None, doc=f"The field for the partition. {_SUFFIX}")
    offset_field = Setting("offset.field", str, None, doc=f"The field for the offset, in sinks only. {_SUFFIX}")
    timestamp_field = Setting("timestamp.field", str, None, doc=f"The field for the timestamp. {_SUFFIX}")
    static_field = Setting("static.field", str, None, doc=f"The field for static.value. {_SUFFIX}")
    static_value = Setting("static.value", str, None, doc="The text of static.field.")

    def prepare(self) -> None:
        self._inserted = [
            (source, spec[:-1] if spec.endswith(("?", "!")) else spec, Schema(kind, not spec.endswith("!")))
            for source, kind in _INSERTED.items()
            if (spec := self.settings[f"{source}.field"]) is not None
        ]
        if not self._inserted:
            raise BadSettings({"static.field": f"set at least one of {'.field, '.join(_INSERTED)}.field"})
        if self.static_field is not None and self.static_value is None:
            raise BadSettings({"static.value": "static.field needs it"})
        self._static = self.static_value
        self.reshape = None if self.on_key else self._reshape
        self._schemas = SchemaCache(self._derive)

    def apply(self, record: Record) -> Record:
        data, schema = (record.key, record.key_schema) if self.on_key else (record.value, record.value_schema)
        if data is None:
            return record
        fields = self.read_struct(data, schema)
        self._insert(fields, record, schema is not None)
        if schema is not None:
            schema = self._schemas.get(schema)
        if self.on_key:
            record.key, record.key_schema = fields, schema
        else:
            record.value, record.value_schema = fields, schema
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        if self.on_key:
            key = self.apply(Record(records.topic, None, records.key)).key
            return SameKeyRecords(records.topic, key, records.values)
        added: dict[str, Any] = {}
        self._insert(added, Record(records.topic, None), False)
        values = records.values if _are_dicts(records.values) else map(fields_of, records.values)
        return SameKeyRecords(records.topic, records.key, [each | added for each in values])

    def _reshape(self, fields: dict[str, Any], topic: str) -> dict[str, Any]:
        self._insert(fields, Record(topic, None), False)
        return fields

    def _insert(self, fields: dict[str, Any], record: Record, has_schema: bool) -> None:
        for source, name, schema in self._inserted:
            value: Any = self._static if source == "static" else getattr(record, source)
            if value is not None:
                fields[name] = datetime_of(value) if has_schema and source == "timestamp" else value
            elif source == "offset":
                raise TransformFailed("offset.field works only in sinks")
            elif has_schema:
                if not schema.optional:
                    raise TransformFailed(f"the record has no {source} for the required field {name}")
                fields[name] = None

    def _derive(self, schema: Schema) -> Schema:
        return struct_like(schema, [*schema.fields.items(), *((name, each) for _, name, each in self._inserted)])


class MaskField(ReadsStructs, DataTransform):
    """Replaces fields by the empty value of their type, or by a fixed one."""

    fields = Setting("fields", list[str], doc="The fields to mask.")
    replacement = Setting("replacement", str, None, doc="The value for masked text and numbers; by default '' and 0.")

    def prepare(self) -> None:
        require_items(self.settings, "fields", *(["replacement"] if self.replacement is not None else []))
        self._names, self._text = self.fields, self.replacement
        self.reshape = None if self.on_key else self._reshape
        self._number = Decimal(self._text) if self._text and DECIMAL.fullmatch(self._text) else None

    def without_schema(self, data: Any) -> Any:
        fields = fields_of(data).copy()
        for name in self._names:
            fields[name] = self._masked(name, fields.get(name), "")
        return fields

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        values = records.values
        if self.on_key or not _are_dicts(values):
            return super().apply_same_key(records)
        if any(set(map(type, map(dict.get, values, repeat(name)))) != {str} for name in self._names):
            return super().apply_same_key(records)
        masks = dict.fromkeys(self._names, self._text or "")
        return SameKeyRecords(records.topic, records.key, [each | masks for each in values])

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        fields = self.read_struct(data, schema)
        for name in self._names:
            if name in schema.fields:
                fields[name] = self._masked(name, fields.get(name), schema.fields[name].type)
        return fields, schema

    def _reshape(self, fields: dict[str, Any], topic: str) -> dict[str, Any]:
        del topic
        for name in self._names:
            if isinstance(value := fields.get(name), Column):
                value.must_be_text, value = True, ""
            fields[name] = self._masked(name, value, "")
        return fields

    def _masked(self, name: str, value: Any, schema_type: str) -> Any:
        kind = type(value)
        if kind is str:
            return self._text or ""
        if value is None:
            return None
        if kind is msgspec.Raw:
            return self._masked(name, "" if schema_type == "string" else msgspec.json.decode(value), schema_type)
        if self._text is None:
            if kind not in _EMPTY or schema_type == "struct":
                raise TransformFailed(f"{name} is of type {schema_type or kind.__name__}, which cannot be masked")
            return _EMPTY[kind]
        if self._number is None or kind not in (int, float, Decimal):
            raise TransformFailed(f"{name} is of type {schema_type or kind.__name__}, unlike the replacement")
        if kind is float or schema_type in ("float", "double"):
            return float32(float(self._number)) if schema_type == "float" else float(self._number)
        return wrapped(int(self._number), INTEGER_BITS.get(schema_type, 64)) if kind is int else self._number


class ReplaceField(ReadsStructs, DataTransform):
    """Removes and renames fields."""

    exclude = Setting("exclude", list[str], None, doc="The fields to remove.")
    include = Setting("include", list[str], None, doc="The only fields to keep.")
    renames = Setting("renames", list[str], [], doc="OLD:NEW pairs.")
    blacklist = Setting("blacklist", list[str], [], doc="The former name of exclude.")
    whitelist = Setting("whitelist", list[str], [], doc="The former name of include.")
    skips_null = True

    def prepare(self) -> None:
        self._excluded = frozenset(self.blacklist if self.exclude is None else self.exclude)
        self._included = frozenset(self.whitelist if self.include is None else self.include)
        self._renames: dict[str, str] = {}
        for entry in self.renames:
            old, _, new = entry.partition(":")
            if not new or ":" in new:
                raise BadSettings({"renames": f"{entry} is not OLD:NEW"})
            self._renames[old] = new
        self.reshape = None if self.on_key else lambda fields, _: self.without_schema(fields)
        self._schemas = SchemaCache(self._derive)

    def without_schema(self, data: Any) -> Any:
        fields, included, renames = fields_of(data), self._included, self._renames
        fields = {name: each for name, each in fields.items() if name in included} if included else fields.copy()
        for name in self._excluded:
            fields.pop(name, None)
        return {renames.get(name, name): each for name, each in fields.items()} if renames else fields

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        if self.on_key or not _are_dicts(records.values):
            return super().apply_same_key(records)
        values: list[dict[str, Any]] = []
        for names, alike in groupby(records.values, tuple):
            sources = self.without_schema(dict(zip(names, names, strict=True)))  # the old name of each new one
            if len(sources) < 2:
                values += map(self.without_schema, alike)
            else:
                values += map(dict, map(zip, repeat(tuple(sources)), map(itemgetter(*sources.values()), alike)))
        return SameKeyRecords(records.topic, records.key, values)

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        return self.without_schema(self.read_struct(data, schema)), self._schemas.get(schema)

    def _derive(self, schema: Schema) -> Schema:
        kept = (self._included or schema.fields.keys()) - self._excluded
        fields = [(self._renames.get(name, name), each) for name, each in schema.fields.items() if name in kept]
        return struct_like(schema, fields)
