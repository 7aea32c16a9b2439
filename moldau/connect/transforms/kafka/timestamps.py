"""Implements TimestampConverter. As in Java, it works in milliseconds and drops finer digits."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from datetime import date, time
from typing import Any

from moldau.connect.records import Schema, SchemaType
from moldau.connect.settings import BadSettings, Setting, checking
from moldau.connect.transforms.base import NamedField, TransformFailed
from moldau.connect.transforms.data import DataTransform, ReadsStructs, fields_of, parsed, struct_like
from moldau.connect.transforms.debezium.envelope import UNITS_PER_SECOND
from moldau.connect.transforms.java.date_format import DAY_MS, DateFormat
from moldau.connect.transforms.java.values import clamped, datetime_of, millis_of, truncated_division
from moldau.connect.transforms.kafka.log_objects import fields_named
from moldau.connect.transforms.schemas import SchemaCache

_TARGETS: dict[str, SchemaType] = {
    "string": "string",
    "unix": "int64",
    "Date": "date",
    "Time": "time",
    "Timestamp": "timestamp",
}
_PER_SECOND = {"seconds": 1, "milliseconds": 10**3, "microseconds": 10**6, "nanoseconds": 10**9}


class TimestampConverter(ReadsStructs, DataTransform):
    """Converts a time between text, a number since 1970, and the types date, time and timestamp.

    Digits below a millisecond are lost. Unlike in Java, a captured timestamp is read in the unit of its schema.
    """

    field = Setting("field", str, "", doc="The field with the time; by default the whole key or value.")
    target = Setting("target.type", str, allowed=list(_TARGETS), doc="The type to convert to.")
    pattern = Setting("format", str, "", doc="The pattern of SimpleDateFormat for text that is read or written.")
    precision = Setting("unix.precision", str, "milliseconds", allowed=list(_PER_SECOND), doc="The unit of numbers.")

    def prepare(self) -> None:
        if self.target == "string" and not self.pattern:
            raise BadSettings({"format": "target.type=string needs it"})
        with checking("format"):
            self._format = DateFormat(self.pattern)
        self._name, self._target, self._per_second = self.field, _TARGETS[self.target], _PER_SECOND[self.precision]
        self._keeps_fractions = self._per_second > 1000 if self.target == "unix" else self.target.startswith("Time")
        self.changed_fields = [self._name] if self._name else []
        self.named_fields = [NamedField(self._name, has_parts=True)] if self._name else []
        self._schemas = SchemaCache(self._derive)

    def without_schema(self, data: Any) -> Any:
        """Convert the time in a schemaless key or value to the configured target type."""
        if data is None or not self._name:
            return self._converted(parsed(data))
        fields = fields_of(data).copy()
        for name in fields_named(self, fields, self._name):
            with nullcontext() if name == self._name else suppress(TransformFailed):  # a subfield need not be a time
                fields[name] = self._converted(fields.get(name))
        return fields

    def with_schema(self, data: Any, schema: Schema) -> tuple[Any, Schema]:
        """Convert the time in a key or value to the target type, and return the result with its new schema."""
        names = [name for name in fields_named(self, schema.fields, self._name) if name in schema.fields]
        if not self._name:
            self._check(schema)
            data = self._converted(self._in_own_unit(parsed(data), schema))
        elif data is not None or schema.type != "struct":
            data = self.read_struct(data, schema)
            for name in names:
                self._check(schema.fields[name])
                data[name] = self._converted(self._in_own_unit(data.get(name), schema.fields[name]))
        return data, self._schemas.get(schema, *names)

    def _derive(self, schema: Schema, *names: str) -> Schema:
        """Return the schema after the timestamp conversion.

        The named fields, or the whole value, get the target type.
        """
        if not self._name:
            return Schema(self._target, schema.optional)
        fields = dict(schema.fields)
        for name in names:
            fields[name] = Schema(self._target, fields[name].optional)
        return struct_like(schema, fields.items(), optional=schema.optional)

    def _check(self, schema: Schema) -> None:
        if schema.type not in _TARGETS.values():
            raise TransformFailed(f"{self._name or 'it'} is of type {schema.type}, not a time, a string or an int64")

    def _in_own_unit(self, value: Any, schema: Schema) -> Any:
        """Convert a numeric timestamp to a datetime if its schema names another unit than `unix.precision`.

        The schema is trusted over the setting. A database column's unit changes when its precision is altered, and only
        the schema shows that. With `target.type=unix`, the value is returned unchanged.
        """
        per_second = UNITS_PER_SECOND.get(schema.name, self._per_second)
        if per_second == self._per_second or self.target == "unix" or type(value) is not int:
            return value
        if value * 1000 % per_second and self._keeps_fractions:
            self._report_loss("drops the digits below a millisecond")
        return datetime_of(truncated_division(value * 1000, per_second))

    def _converted(self, value: Any) -> Any:
        """Convert a time to the configured target type.

        Report the loss of digits below a millisecond if the target type could have held them.
        """
        if value is None:
            return None
        millis = self._millis(value)
        micros = value * 10**6 // self._per_second if type(value) is int else getattr(value, "microsecond", 0)
        if micros % 1000 and self._keeps_fractions:
            self._report_loss("drops the digits below a millisecond")
        match self._target:
            case "string":
                return self._format.format(millis)
            case "int64":
                return clamped(truncated_division(millis * self._per_second, 1000), 64)
            case "date":
                return datetime_of(millis).date()
            case "time":
                return datetime_of(millis % DAY_MS).time()
            case _:
                return datetime_of(millis)

    def _millis(self, value: Any) -> int:
        """Return a number, time or formatted text as milliseconds since 1970, or raise TransformFailed."""
        if type(value) is int:
            return clamped(truncated_division(value * 1000, self._per_second), 64)
        if isinstance(value, date | time):
            return millis_of(value)
        what = self._name or "it"
        if not isinstance(value, str):
            raise TransformFailed(f"{what} is a {type(value).__name__}, not a time, text or an integer")
        if not self.pattern:
            raise TransformFailed(f"{what} is text; set `format` to parse it")
        try:
            return self._format.parse(value, self._report_loss)
        except ValueError as error:
            raise TransformFailed(f"{what} does not match {self.pattern}: {error}") from None
