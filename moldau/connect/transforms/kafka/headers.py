"""Transforms of headers. Values are written as Kafka Connect's SimpleHeaderConverter writes them."""

from __future__ import annotations

import math
import re
from contextlib import suppress
from decimal import Decimal
from typing import Any

from moldau.connect.part_copies import PartCopy, in_header
from moldau.connect.records import Schema
from moldau.connect.settings import BadSettings, Setting
from moldau.connect.transforms.base import NamedField, Record, Transform
from moldau.connect.transforms.data import ReadsStructs, field_schema, require_items, struct_like
from moldau.connect.transforms.java import values
from moldau.connect.transforms.kafka.log_objects import LogObjects, fields_named
from moldau.connect.transforms.schemas import SchemaCache
from moldau.core.protocol.derivations import HEADER, KEY

_DELIMITER = re.compile(r'[",:\[\]{}]')
_TIME_FORMATS = {10: values.ISO_DATE, 13: values.ISO_TIME, 24: values.ISO_TIMESTAMP}  # by the length of their text


class InsertHeader(Transform):
    """Adds a header with a fixed value.

    A literal that begins like a number is written as that number: `007` is `7`, and `10:30` is `10`. A literal array or
    map is written as it is, whereas Java reformats it.
    """

    name = Setting("header", str, doc="The header's name.")
    literal = Setting("value.literal", str, doc="Its value.")

    def prepare(self) -> None:
        self._header = (self.name, values.header_value(_literal(self.literal)))
        self._is_changed = self._header[1] not in (None, self.literal.encode())

    def apply(self, record: Record) -> Record:
        if self._is_changed:
            self._report_loss(f"reads value.literal as a number or a time, so the header {self.name} is reformatted")
        record.headers = [*record.headers, self._header]
        return record


class DropHeaders(Transform):
    """Removes headers."""

    names = Setting("headers", list[str], doc="The headers to remove.")

    def prepare(self) -> None:
        require_items(self.settings, "headers")
        self._names = frozenset(self.names)

    def apply(self, record: Record) -> Record:
        if record.headers:
            record.headers = [header for header in record.headers if header[0] not in self._names]
        return record


class HeaderFrom(ReadsStructs):
    """Copies or moves fields into headers.

    It fails on a tombstone. A date before 1970-01-02 is written as its time of day, without a warning.
    """

    fields = Setting("fields", list[str], doc="The fields to copy or move into headers.")
    headers = Setting("headers", list[str], doc="The header for each field.")
    operation = Setting("operation", str, allowed=["move", "copy"], doc="Whether the fields are removed.")

    def prepare(self) -> None:
        require_items(self.settings, "fields", "headers")
        if len(self.fields) != len(self.headers):
            raise BadSettings({"headers": "must have one name for each entry of `fields`"})
        self._pairs = list(zip(self.fields, self.headers, strict=True))
        self.named_fields = [NamedField(name, has_parts=True) for name in self.fields]
        self._objects = LogObjects(self, self.fields)
        self.part_copies = [in_header(header, name) for name, header in self._pairs]
        if self.on_key:
            self.part_copies += [PartCopy(HEADER + header, KEY) for header in self.headers]
        self._moves = self.operation == "move"
        self._schemas = SchemaCache(self._derive)

    def apply(self, record: Record) -> Record:
        """Copy or move the configured fields of the record's key or value into headers."""
        data, schema = (record.key, record.key_schema) if self.on_key else (record.value, record.value_schema)
        fields = self.read_struct(data, schema)
        sources, source_schema = self._objects.added_to(fields, schema)
        added = [
            (header, values.header_value(sources.get(name), source_schema and field_schema(source_schema, name)))
            for name, header in self._pairs
        ]
        record.headers = [*record.headers, *added]
        if self._moves:
            names = fields if schema is None else schema.fields
            moved = [part for name, _ in self._pairs for part in fields_named(self, names, name)]
            for name in moved:
                fields.pop(name, None)
            if self.on_key:
                record.key, record.key_schema = fields, schema and self._schemas.get(schema, *moved)
            else:
                record.value, record.value_schema = fields, schema and self._schemas.get(schema, *moved)
        return record

    def _derive(self, schema: Schema, *moved: str) -> Schema:
        """Return the schema without the fields that are moved to headers."""
        return struct_like(schema, [(name, field) for name, field in schema.fields.items() if name not in moved])


def _literal(text: str) -> Any:
    """Parse a header literal as Kafka Connect does. If it begins like a time or a number, it is read as such."""
    if text == "null":
        return None
    first = _DELIMITER.split(text, 1)[0].strip()
    for candidate in (text, first):
        if candidate[:1].isdigit() and len(candidate) in _TIME_FORMATS:
            with suppress(ValueError):
                return values.time_text(_TIME_FORMATS[len(candidate)].parse(candidate))
    if first.startswith(".") or not values.DECIMAL.fullmatch(first):
        return text
    number = Decimal(first)
    if number == int(number) and values.wrapped(int(number), 64) == number:
        return int(number)
    if number.as_tuple().exponent == 0:
        return number
    return next(filter(math.isfinite, (values.float32(float(number)), float(number))), number)
