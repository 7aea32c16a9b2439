"""Implements Cast, which changes types. As in Java, a number that does not fit wraps around or is clamped."""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

import msgspec
from msgspec import structs

from moldau.connect.log_records import OmissionWarnings, may_hold_line
from moldau.connect.parsing.common_fields import REPEATED_FIELDS
from moldau.connect.records import Schema, SchemaType
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import NamedField, TransformFailed
from moldau.connect.transforms.data import DataTransform, ReadsStructs, fields_of, require_items, struct_like
from moldau.connect.transforms.java.date_format import DAY_MS
from moldau.connect.transforms.java.values import (
    clamped,
    exact_float32,
    float32,
    millis_of,
    scalar_text,
    wrapped,
)
from moldau.connect.transforms.kafka.log_objects import fields_named, is_log_value
from moldau.connect.transforms.schemas import INTEGER_BITS, SchemaCache

_TARGETS: dict[str, SchemaType] = {
    "int8": "int8",
    "int16": "int16",
    "int32": "int32",
    "int64": "int64",
    "float32": "float",
    "float64": "double",
    "boolean": "boolean",
    "string": "string",
}
_INTEGER = re.compile(r"[+-]?\d{1,100}")
_FLOAT = re.compile(r"([+-]?(?:NaN|Infinity))|([+-]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)[fFdD]?")
_CONTROLS = "".join(map(chr, range(33)))


class Cast(ReadsStructs, DataTransform):
    """Changes the type of fields, or of the whole key or value.

    As in Java, a number that does not fit wraps around or is clamped: 300 as `int8` is 44. As `boolean`, 0.5 and any
    text other than `true` become false. As `string`, a date or timestamp before 1970-01-02 keeps only its time of day.

    Unlike in Java, `string` keeps the digits of a JSON number that a source has read, such as `19.90`. A time can be
    cast even if it is the whole value. In a source, times and decimals can be cast without a schema. In a log record, a
    `level` or `time` that cannot be converted becomes null with a warning, and counts as `omitted_log_fields`.
    """

    spec = Setting("spec", list[str], doc=f"FIELD:TYPE pairs, or one type for the whole: {', '.join(_TARGETS)}.")
    skips_null = True
    numeric_times: Collection[str] = ()  # time fields to cast as numbers, because the topic holds them as numbers

    def prepare(self) -> None:
        require_items(self.settings, "spec")
        self._whole: SchemaType | None = None
        self._casts: dict[str, SchemaType] = {}
        for entry in self.spec:
            *field, name = (part.strip() for part in entry.split(":"))
            if len(field) > 1 or name.lower() not in _TARGETS:
                raise BadSettings({"spec": f"{entry} is not FIELD:TYPE; the types are {', '.join(_TARGETS)}"})
            if field:
                self._casts[field[0]] = _TARGETS[name.lower()]
            elif len(self.spec) > 1:
                raise BadSettings({"spec": f"{entry} casts the whole key or value, so it must be the only entry"})
            else:
                self._whole = _TARGETS[name.lower()]
        self.changed_fields = list(self._casts)
        self.named_fields = [NamedField(name, has_parts=True) for name in self._casts]
        self._omissions = OmissionWarnings("such values become null", "cannot convert some values of")
        self._schemas = SchemaCache(self._derive)

    def without_schema(self, data: Any) -> Any:
        """Cast a schemaless key or value, or some of its fields, to the configured types."""
        if self._whole is not None:
            return self._cast(data, None, self._whole, "it")
        fields = fields_of(data).copy()
        for name, target in self._casts_for(fields).items():
            fields[name] = self._cast_field(fields, name, target)
        return fields

    def _casts_for(self, fields: Mapping[str, Any]) -> dict[str, SchemaType]:
        """Return the target type of each field.

        In a log record, a cast of `user` also applies to `user.id`, unless `user.id` has its own cast.
        """
        if fields.keys() >= self._casts.keys() or not is_log_value(self, fields):
            return self._casts
        return {part: self._casts[name] for name in sorted(self._casts) for part in fields_named(self, fields, name)}

    def _cast_field(self, fields: dict[str, Any], name: str, target: SchemaType) -> Any:
        """Cast one field of a schemaless value.

        In a log record, fields such as `level` and `time` become null if they cannot be cast. Earlier releases removed
        these fields before Cast ran, so an error here would break configurations that used to work.
        """
        try:
            return self._cast(fields.get(name), None, target, name)
        except TransformFailed:
            if name not in self._casts:  # a flattened subfield, which the user did not name
                return fields[name]
            if name not in REPEATED_FIELDS or not may_hold_line(fields):
                raise
        self.counts["omitted_log_fields"] += 1
        self._omissions.warn("Cast", [name])
        return None

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        """Cast a key or value, or some of its fields, and return the result with its new schema."""
        if self._whole is not None:
            return self._cast(data, schema, self._whole, "it"), self._schemas.get(schema)
        fields = self.read_struct(data, schema)
        casts = self._casts_for(schema.fields)
        for name, target in casts.items():
            if name in schema.fields:
                fields[name] = self._cast(fields.get(name), schema.fields[name], target, name)
        return fields, self._schemas.get(schema, *casts.items())

    def _derive(self, schema: Schema, *casts: tuple[str, SchemaType]) -> Schema:
        """Return the schema that results from the casts."""
        if self._whole is not None:
            default = self._cast(schema.default, schema, self._whole, "its default")
            return structs.replace(schema, type=self._whole, default=default, scale=0, micros=False)
        fields = dict(schema.fields)
        for name, target in casts:
            if (field := fields.get(name)) is None:
                continue
            default = self._cast(field.default, field, target, f"the default of {name}")
            fields[name] = Schema(target, field.optional, default=default)
        return struct_like(schema, fields.items(), optional=schema.optional)

    def _cast(self, value: Any, schema: Schema | None, target: SchemaType, what: str) -> Any:
        """Cast a value to `target` as Java does, or raise TransformFailed. `what` names the value in messages."""
        if value is None:
            return None
        if type(value) is msgspec.Raw:
            written = value
            value = msgspec.json.decode(value)
            if target == "string" and type(value) is float:  # keep the original digits, as in 19.90
                return scalar_text(written).strip()
        if not isinstance(value, dict | list | tuple):
            if isinstance(value, date | time) and (target != "string" or (schema and what in self.numeric_times)):
                value = millis_of(value) // (1 if isinstance(value, datetime | time) else DAY_MS)
            if target == "string":
                if isinstance(value, date) and millis_of(value) < DAY_MS:
                    self._report_loss(f"writes only the time of day for a date before 1970-01-02 ({what})")
                return scalar_text(value)
            if isinstance(value, str):
                return self._parsed(value, target, what)
            if isinstance(value, float) and schema is not None and schema.type == "float":
                value = exact_float32(value)
            if isinstance(value, int | float | Decimal):
                return self._converted(value, target, what)
        raise TransformFailed(f"{what} is a {type(value).__name__}, which cannot be cast to {target}")

    def _converted(self, number: float | Decimal, target: SchemaType, what: str) -> float:
        """Cast a number to a numeric or boolean type as Java does, and report if it does not fit."""
        if isinstance(number, Decimal) and not number.is_finite():
            number = float(number)
        if target in ("float", "double"):
            result = float32(float(number)) if target == "float" else float(number)
            fits = not math.isinf(result) or result == number
        else:
            bits = INTEGER_BITS.get(target, 64)
            result = wrapped(clamped(number, max(bits, 32)) if isinstance(number, float) else int(number), bits)
            fits = result - 1 < number < result + 1
            if target == "boolean":
                result, fits = result != 0, (result != 0) == (number != 0)
        if not fits:
            self._report_loss(f"changes a number that does not fit {target} ({what})")
        return result

    def _parsed(self, text: str, target: SchemaType, what: str) -> float:
        """Parse text as a number or boolean as Java does, or raise TransformFailed."""
        if target == "boolean":
            if (word := text.lower()) not in ("true", "false"):
                self._report_loss(f"casts text to false although it is neither true nor false ({what})")
            return word == "true"
        if bits := INTEGER_BITS.get(target):
            if _INTEGER.fullmatch(text) and wrapped(number := int(text), bits) == number:
                return number
        elif match := _FLOAT.fullmatch(text.strip(_CONTROLS)):
            return self._converted(float(match[1] or match[2]), target, what)
        raise TransformFailed(f"{what} is text that cannot be parsed as {target}")
