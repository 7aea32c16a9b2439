"""Transforms that add, mask, remove and rename fields."""

from __future__ import annotations

import glob
import re
from abc import abstractmethod
from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from itertools import groupby, repeat
from operator import itemgetter
from typing import Any

import msgspec

from moldau.connect.log_keys import ORIGIN_FIELDS
from moldau.connect.log_records import may_hold_line
from moldau.connect.records import SameKeyRecords, Schema, SchemaType
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import NamedField, Record, TransformFailed
from moldau.connect.transforms.data import DataTransform, ReadsStructs, fields_of, parsed, require_items, struct_like
from moldau.connect.transforms.java.values import DECIMAL, EPOCH, datetime_of, float32, wrapped
from moldau.connect.transforms.json_columns import Column
from moldau.connect.transforms.kafka.log_objects import fields_named
from moldau.connect.transforms.kafka.nested_fields import REMOVE, NestedFields
from moldau.connect.transforms.logs.paths import moves_object, part_names
from moldau.connect.transforms.missed_masks import column_of
from moldau.connect.transforms.removal.copies import MASK
from moldau.connect.transforms.removal.fields import FieldRemoval, MasksCopies
from moldau.connect.transforms.removal.names import NamedValues, owners
from moldau.connect.transforms.schemas import INTEGER_BITS, SchemaCache, SchemaFitter

_SUFFIX = "End it with ! to make it required."
# The type of each record attribute that InsertField can add.
_INSERTED: dict[str, SchemaType] = {
    "topic": "string",
    "partition": "int32",
    "offset": "int64",
    "timestamp": "timestamp",
    "static": "string",
}
_IN_KEY = (
    "MaskField$Value masks %s, but the record's key has that field in clear. Choose another key, or hash the column "
    "in the capture connector"
)
_PLAIN_TEXT = re.compile(r"[\w .,/\[\]*#@-]*")  # text without key-value pairs or escapes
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
    """Adds fields with the record's topic, partition, offset or timestamp, or with a fixed text.

    An existing field of the same name is replaced without a warning.
    """

    keeps_values = True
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
        self.constant_fields = () if self.on_key else [name for _, name, _ in self._inserted]
        self.event_fields = [name for source, name, _ in self._inserted if source in ("offset", "timestamp")]
        self.reshape = None if self.on_key else self._reshape
        self._schemas = SchemaCache(self._derive)

    def apply(self, record: Record) -> Record:
        """Insert the configured fields, such as the topic or a fixed text, into the record's key or value."""
        data, schema = (record.key, record.key_schema) if self.on_key else (record.value, record.value_schema)
        if data is None:
            return record
        fields = self.read_struct(data, schema)
        self._insert(fields, record, schema is not None)
        if schema is not None:
            schema = self._schemas.get(schema)
        if self.on_key:
            record.key = fields
            record.key_schema = schema
        else:
            record.value = fields
            record.value_schema = schema
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        """Insert the configured fields into a whole batch of records that share one key."""
        if self.on_key:
            key = self.apply(Record(records.topic, None, records.key)).key
            return SameKeyRecords(records.topic, key, records.values)
        added: dict[str, Any] = {}
        self._insert(added, Record(records.topic, None), False)
        values = records.values if _are_dicts(records.values) else map(fields_of, records.values)
        return SameKeyRecords(records.topic, records.key, [value | added for value in values])

    def _reshape(self, fields: dict[str, Any], topic: str) -> dict[str, Any]:
        """Add the configured fields to all records of a JSON batch at once.

        `fields` maps each field name to a column of the batch or to a constant, not to one record's value.
        """
        self._insert(fields, Record(topic, None), False)
        return fields

    def _insert(self, fields: dict[str, Any], record: Record, has_schema: bool) -> None:
        """Add the configured metadata and static fields to `fields`, in place."""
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
        """Return the schema with the inserted fields added."""
        return struct_like(schema, [*schema.fields.items(), *((name, field) for _, name, field in self._inserted)])


class _RemovesFields(MasksCopies, ReadsStructs, DataTransform):
    """The base of MaskField and ReplaceField.

    For a record that was parsed from a log line, these transforms do two things that Kafka's do not. First, removing
    `user` also removes flattened subfields such as `user.id`. Second, the removed value is masked wherever else it
    occurs, for example in the message. Such an occurrence is called a *copy*.

    With strict masks, `user.id` also finds the field `id` inside the object `user`, in any record.
    """

    def _prepare_removal(self, names: Collection[str], mask: str | None = None) -> None:
        """Set up the removal of these fields from log records, whose other fields may repeat the same values."""
        self._named = frozenset(names)
        self.removed_by_name = () if self.on_key else self._named
        copies = self.copies if self.removes_data and not self.on_key else "keep"
        self._removal = FieldRemoval(self, copies, NamedValues(map(glob.escape, names)), mask)
        self._fitter = SchemaFitter()
        self.hidden_fields = [NamedField(name, has_parts=True) for name in names]
        self._nested = NestedFields((), self._hidden)

    def hide_nested_fields(self) -> None:
        self._nested = NestedFields(self._named, self._hidden)
        self.hidden_fields = [field._replace(is_nested=True) for field in self.hidden_fields]
        self.named_fields = [field._replace(is_nested=field.name in self._named) for field in self.named_fields]

    def keeps_field(self, record: Record, name: str) -> bool:
        is_flat = isinstance(record.value, dict) and name in record.value and "after" not in record.value
        return is_flat and name not in self._named and name not in self._nested.parents

    def removes(self, name: str) -> bool:
        return self._removal.is_on and self._removal.named.selects(name)

    @abstractmethod
    def _hidden(self, name: str, value: Any, schema_type: str) -> Any:
        """Return the mask for the value of a nested field, or REMOVE."""

    @abstractmethod
    def _without_log_fields(self, record: Record, fields: dict[str, Any]) -> dict[str, Any]:
        """Remove or mask the configured fields of a log record, including subfields such as `user.id` for `user`.

        Their values are also masked wherever they occur in other fields.
        """

    @abstractmethod
    def _of_dicts(self, values: Sequence[dict[str, Any]]) -> list[Any]:
        """Apply `without_schema` to a whole batch of dicts."""

    @abstractmethod
    def _simply_removed(self, names: Collection[str]) -> Collection[str] | None:
        """Return the fields to remove from a batch of parsed log lines, or None if each line needs its own handling."""

    def apply(self, record: Record) -> Record:
        """Mask or remove the configured fields. In a log record, first handle other occurrences of their values."""
        if self._removal.is_on and type(fields := parsed(record.value)) is dict and self._removal.applies_to(fields):
            record.value = self._without_log_fields(record, fields)
            if record.value_schema is not None and record.value.keys() != fields.keys():
                record.value_schema = self._fitter.fit(record.value_schema, record.value)
        return super().apply(record)

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords | None:
        """Transform a whole batch at once.

        A parsed log line is transformed on its own if a removed value may also occur in another of its fields.
        """
        values = records.values
        if self.on_key or not _are_dicts(values) or self._nested.may_be_in_any(values):
            return self._removal.apply_to_each(records) if self._removal.is_on else super().apply_same_key(records)
        names = set().union(*values) if self._removal.is_on else set()
        if not self._removal.applies_to(names):
            return SameKeyRecords(records.topic, records.key, self._of_dicts(values))
        if (removed := self._simply_removed(names)) is None:
            return self._removal.apply_to_each(records)
        return self._removal.apply_to_suspects(records, self._of_dicts(values), removed)

    def _parts(self, fields: Collection[str]) -> list[str]:
        """Return the flattened subfields of the named fields, such as `user.id` for `user`."""
        return list(self._removal.parts_of(fields, self._named.__contains__))

    def _note_columns(self, fields: dict[str, Any], names: Collection[str]) -> None:
        """Mark these columns of a JSON batch as removed.

        If a row repeats a removed value in another field, that row is later transformed on its own. Raise ValueError if
        the batch cannot be transformed by columns at all.
        """
        columns = [value for value in map(fields.get, names) if isinstance(value, Column)]
        if any(not isinstance(fields[name], Column) and fields[name] for name in names if name in fields):
            raise ValueError("a constant is removed")
        others = [value for value in fields.values() if isinstance(value, Column)]
        if not others or len(columns) > self.most_values:
            raise ValueError("there are no columns, or too many")
        others[0].signs |= self._removal.pair_names(names)
        constants = [value for value in fields.values() if type(value) is str and value]
        if any(not _PLAIN_TEXT.fullmatch(text) for text in constants):
            raise ValueError("a constant field may contain a removed value")
        for column in columns:
            column.is_removed = True
            column.constants += constants


class MaskField(_RemovesFields):
    """Replaces fields by the empty value of their type, or by a fixed replacement.

    It fails on a tombstone. In a log record, it also masks the field's subfields, and masks its value in other fields.
    `copies=keep` gives Java's result. With `moldau.masks.strict`, a dotted name also finds a nested field.
    """

    fields = Setting("fields", list[str], doc="The fields to mask.")
    replacement = Setting("replacement", str, None, doc="The value for masked text and numbers; by default '' and 0.")
    removes_data = True

    def prepare(self) -> None:
        require_items(self.settings, "fields", *(["replacement"] if self.replacement is not None else []))
        self._names, self._text = self.fields, self.replacement
        self.reshape = None if self.on_key else self._reshape
        self._number = Decimal(self._text) if self._text and DECIMAL.fullmatch(self._text) else None
        self.named_fields = [NamedField(name, has_parts=True) for name in self._names]
        self._prepare_removal(self._names, self._text or MASK)
        self._columns = () if self.on_key else [column_of(name) for name in self._names]

    def apply(self, record: Record) -> Record:
        """Mask the fields. Warn once if the key has one of them too, and no other step names it."""
        if type(key := record.key) is dict:
            for name in self._columns:
                if key.get(name) and key[name] != self._text and name not in self.later_fields:
                    self._log_limiter.warn(_IN_KEY, name, key=("key", name))
        return super().apply(record)

    def without_schema(self, data: Any) -> Any:
        fields = self._nested.hidden_in(fields_of(data)).copy()
        for name in self._top_level(fields):
            fields[name] = self._masked(name, fields.get(name), "")
        return fields

    def _top_level(self, fields: Collection[str]) -> Sequence[str]:
        """Return the names to set in a schemaless record. As in Java, a missing field is added, unless it is nested."""
        if not self._nested.names:
            return self._names
        return [name for name in self._names if name in fields or name not in self._nested.names]

    def _hidden(self, name: str, value: Any, schema_type: str) -> Any:
        return self._masked(name, value, schema_type)

    def _of_dicts(self, values: Sequence[dict[str, Any]]) -> list[Any]:
        """Mask the named fields in a batch of dicts, with a fast path if all their values are strings."""
        if any(set(map(type, map(dict.get, values, repeat(name)))) != {str} for name in self._names):
            return list(map(self.without_schema, values))
        masks = dict.fromkeys(self._names, self._text or "")
        return [fields | masks for fields in values]

    def _simply_removed(self, names: Collection[str]) -> Collection[str] | None:
        """Return the fields to mask in a whole batch, or None if each record must be masked separately."""
        return None if self._parts(names) or not self._named.isdisjoint(ORIGIN_FIELDS) else self._named

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        fields = self._nested.hidden_in(self.read_struct(data, schema), schema)
        for name in self._names:
            if name in schema.fields:
                fields[name] = self._masked(name, fields.get(name), schema.fields[name].type)
        return fields, schema

    def _without_log_fields(self, record: Record, fields: dict[str, Any]) -> dict[str, Any]:
        """Mask the configured fields of a log record, their subfields, and their values in any other field."""
        names = [*(name for name in self._names if name in fields), *self._parts(fields)]
        masked = fields | {name: self._masked_part(name, fields[name]) for name in names}
        removed = [(name, fields[name]) for name in names]
        masked = self._nested.hidden_in(masked, record.value_schema, removed)
        return self._removal.without_copies(record, fields, masked, removed)

    def _masked_part(self, name: str, value: Any) -> Any:
        """Mask a field or subfield, using the empty value of its type if the replacement does not fit that type."""
        with suppress(TransformFailed):
            return self._masked(name, value, "")
        return _EMPTY.get(type(parsed(value)))

    def _reshape(self, fields: dict[str, Any], topic: str) -> dict[str, Any]:
        """Mask fields in a whole JSON batch. Raise ValueError if each record needs separate handling.

        `fields` maps each field name to a column of the batch or to a constant, not to one record's value.
        """
        del topic
        self._nested.require_none_in(fields)
        if self._removal.applies_to(fields):
            if self._simply_removed(fields) is None:
                raise ValueError("subfields and record keys must be masked record by record")
            self._note_columns(fields, self._names)
        for name in self._top_level(fields):
            if isinstance(value := fields.get(name), Column):
                value.must_be_text = True
                value = ""
            fields[name] = self._masked(name, value, "")
        return fields

    def _masked(self, name: str, value: Any, schema_type: str) -> Any:
        """Return the mask for a value: the replacement in the value's type, or else that type's empty value."""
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
            raise TransformFailed(f"{name} is of type {schema_type or kind.__name__}, but the replacement is not")
        if kind is float or schema_type in ("float", "double"):
            return float32(float(self._number)) if schema_type == "float" else float(self._number)
        return wrapped(int(self._number), INTEGER_BITS.get(schema_type, 64)) if kind is int else self._number


class ReplaceField(_RemovesFields):
    """Removes and renames fields.

    Without a schema, if two fields get the same name, one of them is lost. This causes a warning, but is not counted.
    In a log record, the renamed field stays. Removing a field of a log record also removes its subfields, and masks its
    value in other fields. With `moldau.masks.strict`, a dotted name in `exclude` also finds a nested field.
    """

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
        self.reshape = None if self.on_key else self._reshape
        self.old_and_new_names = () if self.on_key else list(self._renames.items())
        self.removes_data = bool(self._excluded or self._included)
        self._wanted = self._included.union(self._renames)
        self.named_fields = [NamedField(name, has_parts=True) for name in sorted(self._excluded | self._wanted)]
        self._prepare_removal(self._excluded)
        self._schemas = SchemaCache(self._derive)

    def keeps_field(self, record: Record, name: str) -> bool:
        is_included = not self._included or name in self._included
        return is_included and name not in self._renames and super().keeps_field(record, name)

    def keeps(self, name: str) -> bool:
        return name in self._included or super().keeps(name)

    def removes(self, name: str) -> bool:
        """Return whether a field is removed by the `exclude` or `include` setting.

        The value of a removed field is also masked in other fields.
        """
        names = {name, *(new for new, former in self.former_names.items() if former == name)}
        names.update(owners(name, is_log=False))
        is_omitted = self._removal.is_on and bool(self._included) and self._included.isdisjoint(names)
        return is_omitted or super().removes(name)

    def without_schema(self, data: Any) -> Any:
        """Remove and rename the fields of a schemaless key or value."""
        fields = self._nested.hidden_in(fields_of(data))
        included, renames = self._with_parts(fields)
        fields = {name: value for name, value in fields.items() if name in included} if included else fields.copy()
        for name in self._excluded:
            fields.pop(name, None)
        return self._renamed(fields, renames) if renames else fields

    def _hidden(self, name: str, value: Any, schema_type: str) -> Any:
        del name, value, schema_type
        return REMOVE

    def _with_parts(self, fields: Collection[str]) -> tuple[frozenset[str], dict[str, str]]:
        """Return the included fields and the renames, extended to subfields: `user` also covers `user.id`."""
        if self._wanted.issubset(fields) or self.copies == "keep":
            return self._included, self._renames
        renames = {
            part: new + part[len(old) :]
            # Sorted, so that a rename of `user.id` overrides a rename of `user`.
            for old, new in sorted(self._renames.items())
            for part in (fields_named(self, fields, old) if moves_object(old, new, self.later_fields) else [old])
        }
        return frozenset(part for name in self._included for part in fields_named(self, fields, name)), renames

    def _renamed(self, fields: dict[str, Any], renames: dict[str, str]) -> dict[str, Any]:
        result = {renames.get(name, name): field for name, field in fields.items()}
        # Two fields may now have the same name. In a log record, the renamed field wins, so that a field added by a
        # later parser version cannot replace it.
        if len(result) < len(fields) and may_hold_line(fields):
            result |= {renames[name]: field for name, field in fields.items() if name in renames}
        # Log a warning, but do not count the loss. Fast paths call this method once per batch, so a count would be
        # wrong.
        elif len(result) < len(fields):
            self._warn_of_loss("keeps only one of two fields that get the same name")
        return result

    def _of_dicts(self, values: Sequence[dict[str, Any]]) -> list[Any]:
        """Remove and rename fields in a batch, computing the mapping once for each run of dicts with equal keys."""
        results: list[dict[str, Any]] = []
        for names, alike in groupby(values, tuple):
            sources = self.without_schema(dict(zip(names, names, strict=True)))  # maps each new name to its old name
            if len(sources) < 2:
                results += map(self.without_schema, alike)
            else:
                results += map(dict, map(zip, repeat(tuple(sources)), map(itemgetter(*sources.values()), alike)))
        return results

    def _simply_removed(self, names: Collection[str]) -> Collection[str] | None:
        """Return the fields to remove from a whole batch, or None if each record needs separate handling."""
        # An included name may be a plain field in some records, and a flattened object in others.
        is_mixed = any(name in names and part_names(names, name) for name in self._included)
        return None if is_mixed or self._parts(names) else self._removed_names(names)

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        return self.without_schema(self.read_struct(data, schema)), self._schemas.get(schema)

    def _without_log_fields(self, record: Record, fields: dict[str, Any]) -> dict[str, Any]:
        """Remove the configured fields from a log record, and mask their values in the remaining fields."""
        kept = fields.copy()
        removed = [(name, kept.pop(name)) for name in self._removed_names(fields)]
        kept = self._nested.hidden_in(kept, removed=removed)
        return self._removal.without_copies(record, fields, kept, removed)

    def _removed_names(self, fields: Collection[str]) -> Collection[str]:
        """Return the names of the fields and subfields removed by the `include` and `exclude` settings."""
        parts = (name for name in self._parts(fields) if name not in self._wanted) if self._excluded else ()
        excluded = {*parts, *self._excluded.intersection(fields)}
        if not self._included:
            return excluded
        included, _ = self._with_parts(fields)
        return [name for name in fields if name not in included or name in excluded]

    def _reshape(self, fields: dict[str, Any], topic: str) -> dict[str, Any]:
        """Remove and rename fields in a whole JSON batch. Raise ValueError if each record needs separate handling.

        Each value in `fields` is a column of the batch, or a constant.
        """
        del topic
        self._nested.require_none_in(fields)
        if self._removal.applies_to(fields):
            names = self._removed_names(fields)
            self._note_columns(fields, names)
            fields = {name: value for name, value in fields.items() if name not in names}
        reshaped: dict[str, Any] = self.without_schema(fields)
        return reshaped

    def _derive(self, schema: Schema) -> Schema:
        """Return the schema with fields removed and renamed."""
        schema = self._nested.removed_from(schema)
        included, renames = self._with_parts(schema.fields)
        kept = (included or schema.fields.keys()) - self._excluded
        fields = {name: field for name, field in schema.fields.items() if name in kept}
        if may_hold_line(fields):
            return struct_like(schema, self._renamed(fields, renames).items())
        return struct_like(schema, [(renames.get(name, name), field) for name, field in fields.items()])
