"""Capture puts what a format would lose into headers, so that a SQL sink writes the same copy with every converter.

Keys and values stay in Debezium's format. The headers are added after the source's transforms.

- `moldau.types` has the schemas of the key and the value. It takes about 150 bytes, and 25 to 100 for each column. Avro
  and JSON with schemas do not need it.
- `moldau.values` has what Protobuf cannot hold: a null list or map, or a null inside one. For JSON Schema, it has NaN
  and the infinities of nullable columns.
- `moldau.bits` has the length of each `varbit`.
- `moldau.binary` has `binary.handling.mode`, unless that is `bytes`. A binary column then gets the decoded bytes.
- `moldau.texts` has the database's text of values that Debezium's types cannot hold. From PostgreSQL, these are
  intervals with days or months, NaN and infinite decimals, and arrays with several dimensions or other bounds. Only a
  sink for PostgreSQL uses those. From MySQL, they are zero dates, years below 100 and large `BIGINT UNSIGNED` values. A
  transform that may change such a field removes its text, and warns.

`moldau.types.header=false` turns off all five in a capture connector, and the first three in a SQL sink. Other sinks
and readers get the nearest value that the format has, such as null for NaN. The source warns once for each such field.

Implementation:
Adds to captured records what their format would lose, after the transforms. `restored_types.py` reads it.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import msgspec
from msgspec import structs

from moldau.connect.converters import Converter
from moldau.connect.converters.base import FormatLimit
from moldau.connect.converters.bit_strings import BITS_HEADER, Path, bit_lengths, has_bits
from moldau.connect.converters.exact_values import Place, nearest, places_at_risk, with_replaced
from moldau.connect.converters.json_payloads import to_payload
from moldau.connect.converters.types_header import RecordTypes, pack_types
from moldau.connect.records import Schema, SourceRecord
from moldau.connect.transforms.schemas import SchemaCache
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.headers import TYPES_HEADER, VALUES_HEADER

logger = logging.getLogger("moldau.connect")

_METADATA = "io.debezium.connector."  # how the schema names of heartbeats, schema changes and the like begin
_Headers = Sequence[tuple[str, bytes | None]]


class _Part(NamedTuple):
    """What the keys or the values of one schema need."""

    side: str
    limits: FormatLimit
    places: Sequence[Place]
    has_bits: bool


class _Plan(NamedTuple):
    headers: _Headers
    parts: Sequence[_Part]  # only those whose values must be looked at


class TypeHeaders:
    """The headers of one task. Unless it `is_enabled`, it only turns bit strings into plain bytes."""

    def __init__(self, key_converter: Converter, value_converter: Converter, *, is_enabled: bool) -> None:
        self._converters = {"key": key_converter, "value": value_converter}
        self._is_enabled = is_enabled
        self._plans = SchemaCache(lambda value_schema: SchemaCache(partial(self._plan, value_schema)))
        self._warnings = LogLimiter(logger)

    def add_to_encoded(self, records: Sequence[SourceRecord]) -> None:
        """Add the types to records that their source has encoded. They are changed in place, which is faster."""
        if not self._is_enabled or all(converter.keeps_types for converter in self._converters.values()):
            return
        set_field = structs.force_setattr
        own = value_schema = key_schema = None
        headers: _Headers = ()
        for record in records:
            if (
                record.headers is not own
                or record.value_schema is not value_schema
                or record.key_schema is not key_schema
            ):
                own, value_schema, key_schema = record.headers, record.value_schema, record.key_schema
                headers = (*own, *self._plans.get(value_schema).get(key_schema).headers)
            set_field(record, "headers", headers)

    def prepared(self, record: SourceRecord) -> tuple[Any, Any, _Headers]:
        """Return the key and the value for the converters, and all headers."""
        plan = self._plans.get(record.value_schema).get(record.key_schema)
        headers = (*record.headers, *plan.headers) if plan.headers else record.headers
        if not plan.parts:
            return record.key, record.value, headers
        data = {"key": record.key, "value": record.value}
        lengths: list[tuple[Path, int]] = []
        exact: list[tuple[Path, Any]] = []

        def fit(path: Path, schema: Schema, limits: FormatLimit, value: Any) -> Any:
            if (written := nearest(value, schema, limits)) is not value:
                exact.append((path, to_payload(value, False, schema)))
                if value is not None:
                    self._warn(record.topic, path)
            return written

        for part in plan.parts:
            for path, length in list(bit_lengths(data[part.side], (part.side,))) if part.has_bits else ():
                lengths.append((path, length))
                data = with_replaced(data, path, bytes)
            for path, schema in part.places:
                with suppress(LookupError, TypeError, ValueError):  # the converter reports what is wrong with it
                    data = with_replaced(data, path, partial(fit, path, schema, part.limits))
        lists = ((VALUES_HEADER, exact), (BITS_HEADER, lengths)) if self._is_enabled else ()
        added = [(name, msgspec.json.encode(entries)) for name, entries in lists if entries]
        return data["key"], data["value"], (*headers, *added)

    def _plan(self, value_schema: Schema | None, key_schema: Schema | None) -> _Plan:
        lost: dict[str, Schema] = {}
        parts = []
        for side, schema in (("key", key_schema), ("value", value_schema)):
            if schema is None or (schema.name or "").startswith(_METADATA):
                continue
            converter = self._converters[side]
            if self._is_enabled and not converter.keeps_types:
                lost[side] = schema
            is_row = self._is_enabled and side == "value" and schema.type == "struct"  # keys must stay distinct
            places = list(places_at_risk(schema, converter.limits, (side,))) if is_row else []
            if places or has_bits(schema):
                parts.append(_Part(side, converter.limits, places, has_bits(schema)))
        types = RecordTypes(lost.get("key"), lost.get("value"))
        return _Plan(((TYPES_HEADER, pack_types(types)),) if lost else (), parts)

    def _warn(self, topic: str, path: Path) -> None:
        if (topic, path[-1]) not in self._warnings.logged:
            self._warnings.warn(
                "%s cannot hold a value of %s in topic %s. The SQL sinks read it from the header %s; other readers get "
                "null for NaN, and a list or map without its nulls",
                *(type(self._converters["value"]).__name__, path[-1], topic, VALUES_HEADER),
                key=(topic, path[-1]),
            )
