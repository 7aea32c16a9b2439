"""Transforms that add, drop and rename fields, also nested ones."""

from __future__ import annotations

from collections.abc import Collection
from functools import lru_cache
from itertools import chain
from typing import Any

import msgspec
from msgspec import structs

from moldau.connect.log_records import may_hold_line
from moldau.connect.parsing.parsed_line import COMMON, set_aside
from moldau.connect.records import SameKeyRecords, Schema
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import NamedField, Record, Transform, TransformFailed
from moldau.connect.transforms.data import fields_of, parsed, require_items
from moldau.connect.transforms.logs.base import LogTransform
from moldau.connect.transforms.logs.paths import (
    Path,
    field_or_parts,
    glob_matcher,
    moves_object,
    parts_of,
    path_of,
    place_for,
    taken,
    with_field,
    with_parts,
)
from moldau.connect.transforms.removal.fields import FieldRemoval, MasksCopies
from moldau.connect.transforms.removal.names import NamedValues, owners
from moldau.connect.transforms.schemas import SchemaCache, SchemaFitter

_NESTING = frozenset((dict, list, tuple, msgspec.Raw))
_CACHED_NAMES_LENGTH = 8192


def complete_fields(data: Any, schema: Schema | None) -> dict[str, Any]:
    """Return a value's fields, adding defaults for fields that only its schema has.

    The caller must not change the result. Raise TransformFailed if the value is not a struct.
    """
    fields = fields_of(data)
    if schema is None or schema.fields.keys() <= fields.keys():
        return fields
    return {name: field.default for name, field in schema.fields.items()} | fields


class AddFields(LogTransform):
    """Adds fields: the setting `fields.NAME` gives a text, and `expressions.NAME` computes a value.

    An expression reads the record as it came in, and a null result adds nothing. A value that is only text becomes the
    field `message`. A new field `a.b` is added inside the struct `a` if that struct exists. Otherwise its name keeps
    the dot.
    """

    overwrite = Setting("overwrite", bool, True, doc="With false, only missing and null fields are set.")
    prefixes = ("fields.", "expressions.")

    def prepare(self) -> None:
        if not self.named:
            raise BadSettings({"fields.NAME": "set at least one fields.NAME or expressions.NAME"})
        self._texts: dict[str, str] = {}
        self._expressions = {}
        inputs: dict[str, list[str]] = {}
        for setting, text in self.named.items():
            kind, _, name = setting.partition(".")
            if kind == "fields":
                self._texts[name] = text
            elif f"fields.{name}" in self.named:
                raise BadSettings({setting: f"fields.{name} is also set; remove one of them"})
            else:
                known = len(self.named_fields)
                self._expressions[name] = self.expression(setting)
                inputs[name] = [field.name for field in self.named_fields[known:]]
        self._overwrite = self.overwrite
        self.inputs, self.constant_fields = inputs, list(self._texts) if self.overwrite else ()
        self.added_fields = self.changed_fields = [*self._texts, *self._expressions] if self.overwrite else ()
        self._is_simple = self.overwrite and not any("." in name for name in (*self._texts, *self._expressions))
        self._fitter = SchemaFitter()

    def apply(self, record: Record) -> Record:
        """Add the configured constant and computed fields to the record's value."""
        if record.value is not None:
            record.value = self._added(record.value, record)
            if record.value_schema is not None:
                record.value_schema = self._fitter.fit(record.value_schema, record.value)
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords:
        """Add the configured fields to a whole batch of records that share one key."""
        shared = Record(records.topic, None, records.key)
        values = [None if value is None else self._added(value, shared) for value in records.values]
        return SameKeyRecords(records.topic, records.key, values)

    def _added(self, data: Any, record: Record) -> dict[str, Any]:
        """Return a copy of the value with the configured constant and computed fields added."""
        data = parsed(data)
        fields = {"message": data} if type(data) is str else complete_fields(data, record.value_schema)
        added: dict[str, Any] = self._texts.copy()
        for name, expression in self._expressions.items():
            if (result := expression(data, record)) is not None:
                added[name] = result
        if self._is_simple:
            return fields | added
        for name, value in added.items():
            if self._overwrite or field_or_parts(fields, name) is None:
                fields = with_field(fields, place_for(fields, name), value)
        return fields


class DropFields(MasksCopies):
    """Removes the fields whose dotted names match a glob.

    In a log record, dropping `user` also drops derived fields such as `user.email`. The removed values are masked
    wherever else they occur, such as in the raw line.
    """

    fields = Setting(
        "fields",
        list[str],
        doc="Globs of the dotted names to remove, such as `kubernetes.labels.*`. Lists are searched too.",
    )
    exceptions = Setting("except", list[str], [], doc="Globs of the fields to keep even if `fields` matches them.")
    removes_data = True

    def prepare(self) -> None:
        require_items(self.settings, "fields")
        self._drops = glob_matcher(self.fields)
        self._stays = glob_matcher(with_parts(self.exceptions, self._drops))
        self._has_exceptions = bool(self.exceptions)
        self.named_fields = [NamedField(glob, True, True, True) for glob in (*self.fields, *self.exceptions)]
        self.removed_by_name = [name for name in self.fields if not self._stays(name)]
        self.hidden_fields = [NamedField(glob, True, True, True) for glob in self.removed_by_name]
        named = NamedValues(self.fields, self._stays if self._has_exceptions else None)
        self._removal = FieldRemoval(self, self.copies, named)
        self._parts = lru_cache(256)(self._parts_of)
        self._schemas = SchemaCache(self._derive)
        self._fitter = SchemaFitter()

    def removes(self, name: str) -> bool:
        return self._removal.is_on and self._removal.named.selects(name)

    def keeps(self, name: str) -> bool:
        return bool(self._has_exceptions and self._stays(name)) or super().keeps(name)

    def apply(self, record: Record) -> Record:
        """Drop the matching fields and update the schema. In a log record, also mask their values in other fields."""
        schema = record.value_schema
        fields = parsed(record.value)
        is_log = type(fields) is dict and self._removal.applies_to(fields)
        removed: list[tuple[str, Any]] = []
        record.value = kept = self._without(fields if is_log else record.value, removed, is_log)
        if is_log:
            record.value = self._removal.without_copies(record, fields, kept, removed)
        if schema is not None:
            record.value_schema = self._schemas.get(schema, is_log)
            # The cached schema may not match this value, in two cases. With `except`, a dropped map survives if it has
            # a key to keep. And masking may have changed a field's name. Adapt the schema in both cases.
            if (self._has_exceptions or record.value is not kept) and record.value is not None:
                fields = complete_fields(record.value, record.value_schema) if record.value_schema.fields else None
                if record.value is not kept:
                    fields = record.value
                record.value_schema = self._fitter.fit(record.value_schema, fields or record.value)
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords:
        """Drop fields from a whole batch, with a fast path for flat dicts."""
        values = records.values
        if set(map(type, values)) != {dict} or not _NESTING.isdisjoint(map(type, chain(*map(dict.values, values)))):
            return self._removal.apply_to_each(records)
        names = set().union(*values)
        if set(map(type, names)) != {str}:
            return self._removal.apply_to_each(records)
        dropped = {name for name in names if self._drops(name) and not self._stays(name)}
        if not dropped.issuperset(self._parts_of(tuple(names), "", True)):
            return self._removal.apply_to_each(records)
        results = [{name: value for name, value in fields.items() if name not in dropped} for fields in values]
        return self._removal.apply_to_suspects(records, results, dropped)

    def _parts_of(self, names: tuple[str, ...], prefix: str, is_log: bool) -> Collection[str]:
        """Return the dotted names that must also be dropped, because a parser derived them from a dropped field."""
        parts = self._removal.parts_of({prefix + name: None for name in names}, self._drops, is_log=is_log)
        return {name for name in parts if not any(map(self._stays, owners(name, is_log=False)))}

    def _without(
        self, data: Any, removed: list[tuple[str, Any]], is_log: bool, prefix: str = "", inside_dropped: bool = False
    ) -> Any:
        """Return `data` without the dropped fields, at any depth. Append their dotted names and values to `removed`."""
        if isinstance(data, list | tuple):
            return [self._without(item, removed, is_log, prefix) for item in data]
        if type(data) is msgspec.Raw:
            fields = parsed(data)
            rest = self._without(fields, removed, is_log, prefix) if isinstance(fields, dict | list) else fields
            if rest == fields:
                return data
            # Encode nested raw JSON again, because its schema may declare it as a string.
            return msgspec.Raw(msgspec.json.encode(rest)) if prefix else rest
        if not isinstance(data, dict):
            return data
        names = tuple(map(str, data))
        parts = (self._parts if sum(map(len, names)) <= _CACHED_NAMES_LENGTH else self._parts_of)(names, prefix, is_log)
        kept = {}
        for name, value in data.items():
            dotted = f"{prefix}{name}"
            if self._has_exceptions and self._stays(dotted):
                kept[name] = value
            elif not (inside_dropped or dotted in parts or self._drops(dotted)):
                kept[name] = self._without(value, removed, is_log, f"{dotted}.") if type(value) in _NESTING else value
            elif not self._has_exceptions or type(value) is not dict:
                removed.append((dotted, value))
            elif rest := self._without(value, removed, is_log, f"{dotted}.", True):
                kept[name] = rest
        return kept

    def _derive(self, schema: Schema, is_log: bool, prefix: str = "", inside_dropped: bool = False) -> Schema:
        """Return the schema without the dropped fields, at any depth."""
        if schema.type == "array" and schema.items is not None:
            return structs.replace(schema, items=self._derive(schema.items, is_log, prefix))
        kept = {}
        parts = self._parts_of(tuple(schema.fields), prefix, is_log)
        for name, field in schema.fields.items():
            dotted = prefix + name
            if self._stays(dotted):
                kept[name] = field
            elif not (inside_dropped or dotted in parts or self._drops(dotted)):
                kept[name] = self._derive(field, is_log, f"{dotted}.")
            elif (rest := self._derive(field, is_log, f"{dotted}.", True)).fields:
                kept[name] = rest
        return schema if kept == schema.fields else structs.replace(schema, fields=kept, default=None)


class RenameFields(Transform):
    """Renames or moves fields."""

    renames = Setting(
        "renames",
        list[str],
        doc="OLD:NEW pairs of dotted names, applied in order. A missing field is skipped. `user:actor` also turns "
        "`user.mail` into `actor.mail`, unless the new name is inside `user`, or a later step still names `user`.",
    )
    overwrite = Setting(
        "overwrite",
        bool,
        False,
        doc="Whether to overwrite a field that already has the new name. With false, the record is rejected; in log "
        "records, the existing parsed field becomes NAME_ instead.",
    )
    # A log record may be unrecognizable once its fields are renamed. This flag makes the transform chain remember
    # beforehand which records are log records.
    masks_copies = True

    def prepare(self) -> None:
        require_items(self.settings, "renames")
        self._pairs = [[name.strip() for name in entry.split(":")] for entry in self.renames]
        if bad := [":".join(pair) for pair in self._pairs if len(pair) != 2 or not all(pair)]:
            raise BadSettings({"renames": f"{bad[0]} is not OLD:NEW"})
        self.old_and_new_names = [(old, new) for old, new in self._pairs]
        new_names = {new for _, new in self._pairs}
        self.named_fields = [NamedField(old, False, True, True) for old, _ in self._pairs if old not in new_names]
        self._schemas = SchemaCache(_moved)
        self._fitter = SchemaFitter()

    def apply(self, record: Record) -> Record:
        record.value, record.value_schema = self._renamed(record.value, record.value_schema)
        return record

    def apply_same_key(self, records: SameKeyRecords) -> SameKeyRecords:
        return SameKeyRecords(records.topic, records.key, [self._renamed(value, None)[0] for value in records.values])

    def _renamed(self, data: Any, schema: Schema | None) -> tuple[Any, Schema | None]:
        """Apply the renames in order, and return the new value and schema."""
        if not isinstance(fields := parsed(data), dict):
            return data, schema
        fields = complete_fields(fields, schema)
        given = fields
        pending = list(reversed(self.old_and_new_names))
        while pending:
            old, new = pending.pop()
            if (source := path_of(fields, old)) is None:
                if moves_object(old, new, self.later_fields):
                    pending += [(f"{old}.{part}", f"{new}.{part}") for part in reversed(parts_of(fields, old))]
                continue
            fields, value = taken(fields, source)
            if not self.overwrite and path_of(fields, new):
                if new in COMMON or new not in fields or not may_hold_line(given):
                    raise TransformFailed(f"cannot rename {old}: {new} already exists; overwrite=true replaces it")
                # Keep both fields instead of failing, because a later parser version may add a field with this name.
                set_aside(fields, new)
            target = place_for(fields, new)
            fields = with_field(fields, target, value)
            if schema is not None:
                schema = self._schemas.get(schema, source, target)
        return fields, None if schema is None else self._fitter.fit(schema, fields)


def _moved(schema: Schema, source: Path, target: Path) -> Schema:
    """Return the schema with a field moved from `source` to `target`. A map entry's type is inferred later."""
    field: Schema | None = schema
    for name in source:
        field = None if field is None else field.fields.get(name)
    return _with_schema(_with_schema(schema, source, None), target, field)


def _with_schema(schema: Schema, path: Path, field: Schema | None) -> Schema:
    """Return the schema with the field at `path` set to `field`, or removed if `field` is None."""
    if schema.type != "struct" or (path[1:] and path[0] not in schema.fields):
        return schema
    changed = _with_schema(schema.fields[path[0]], path[1:], field) if path[1:] else field
    fields = {name: inner for name, inner in {**schema.fields, path[0]: changed}.items() if inner is not None}
    return structs.replace(schema, fields=fields, default=None)
