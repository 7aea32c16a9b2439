"""Adds headers to change data capture records, to preserve types and values that serialization would lose.

This lets a SQL sink write the same rows whichever converter is used. Keys and values stay in Debezium's format. The
headers are added after the source's transforms, and `restored_types.py` reads them.

- `moldau.types` has the schemas of the key and the value. Avro and JSON with schemas do not need it.
- `moldau.values` has the values that the format cannot hold, such as a null list in Protobuf.
- `moldau.bits` has the length of each `varbit`.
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

_METADATA = "io.debezium.connector."  # prefix of the schema names of heartbeats, schema changes and the like
_Headers = Sequence[tuple[str, bytes | None]]


class _Part(NamedTuple):
    """The fields of a key or value schema whose values may need a header."""

    side: str
    limits: FormatLimit
    places: Sequence[Place]
    has_bits: bool


class _Plan(NamedTuple):
    headers: _Headers
    # Describes the key and the value. Each is listed only if its fields must be checked in every record.
    parts: Sequence[_Part]


class TypeHeaders:
    """Adds type headers to one task's records. If `is_enabled` is false, it only turns bit strings into bytes."""

    def __init__(self, key_converter: Converter, value_converter: Converter, *, is_enabled: bool) -> None:
        self._converters = {"key": key_converter, "value": value_converter}
        self._is_enabled = is_enabled
        self._plans = SchemaCache(lambda value_schema: SchemaCache(partial(self._plan, value_schema)))
        self._warnings = LogLimiter(logger)

    def add_to_encoded(self, records: Sequence[SourceRecord]) -> None:
        """Add the types header to records that the source has already encoded. For speed, modify them in place."""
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
                own = record.headers
                value_schema = record.value_schema
                key_schema = record.key_schema
                headers = (*own, *self._plans.get(value_schema).get(key_schema).headers)
            set_field(record, "headers", headers)

    def prepared(self, record: SourceRecord) -> tuple[Any, Any, _Headers]:
        """Return a record's key, value and headers, ready for the converters.

        A value that the format cannot hold is replaced by the nearest supported value. The exact value and the types
        are added as headers.
        """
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
                with suppress(LookupError, TypeError, ValueError):  # leave an invalid value for the converter to report
                    data = with_replaced(data, path, partial(fit, path, schema, part.limits))
        lists = ((VALUES_HEADER, exact), (BITS_HEADER, lengths)) if self._is_enabled else ()
        added = [(name, msgspec.json.encode(entries)) for name, entries in lists if entries]
        return data["key"], data["value"], (*headers, *added)

    def _plan(self, value_schema: Schema | None, key_schema: Schema | None) -> _Plan:
        """Work out the types header for a pair of schemas, and which fields must be checked in each record."""
        lost: dict[str, Schema] = {}
        parts = []
        for side, schema in (("key", key_schema), ("value", value_schema)):
            if schema is None or (schema.name or "").startswith(_METADATA):
                continue
            converter = self._converters[side]
            if self._is_enabled and not converter.keeps_types:
                lost[side] = schema
            # Never replace a key's fields by approximations, because two keys could become equal.
            is_row = self._is_enabled and side == "value" and schema.type == "struct"
            places = list(places_at_risk(schema, converter.limits, (side,))) if is_row else []
            if places or has_bits(schema):
                parts.append(_Part(side, converter.limits, places, has_bits(schema)))
        types = RecordTypes(lost.get("key"), lost.get("value"))
        return _Plan(((TYPES_HEADER, pack_types(types)),) if lost else (), parts)

    def _warn(self, topic: str, path: Path) -> None:
        if (topic, path[-1]) not in self._warnings.logged:
            self._warnings.warn(
                "%s cannot hold a value of %s in topic %s. The SQL sinks read the exact value from the header %s. "
                "For other consumers, NaN becomes null, and lists and maps lose their nulls",
                type(self._converters["value"]).__name__,
                path[-1],
                topic,
                VALUES_HEADER,
                key=(topic, path[-1]),
            )
