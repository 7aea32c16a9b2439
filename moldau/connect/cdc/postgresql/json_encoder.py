"""The fast path for JsonConverter: generated functions turn a row's text into the bytes that it would write.

They raise one of `DECLINED` for anything unusual, such as NaN in a decimal; the caller then takes the plain path.
"""

from __future__ import annotations

import time
from binascii import b2a_base64
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from moldau.connect.cdc.connector import DEBEZIUM_VERSION
from moldau.connect.cdc.events import Field, TableEvents
from moldau.connect.cdc.postgresql.column_types import ColumnType
from moldau.connect.cdc.postgresql.connections import RawRow
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import Schema

DECLINED = (ValueError, TypeError, AttributeError, ArithmeticError, KeyError)

_json = msgspec.json.encode
_BOOLEANS = {b"t": b"true", b"f": b"false", b"1": b"true", b"0": b"false"}


def _decimal(text: bytes) -> bytes:
    number = int(text.replace(b".", b""))
    content = number.to_bytes((number + (number < 0)).bit_length() // 8 + 1, signed=True)
    return b'"%b"' % b2a_base64(content, newline=False)


def _zoned(text: bytes, digits: int) -> bytes:
    if text[10:11] != b" " or text[-3:] != b"+00":
        raise ValueError("not a timestamp of the years 1 to 9999")
    if not digits:
        return b'"%bZ"' % text[:-3].replace(b" ", b"T")
    return b'"%bT%b.%bZ"' % (text[:10], text[11:19], text[20:-3].ljust(digits, b"0"))


# By `ColumnType.form`: the expression for the JSON of the text {v}.
_EXPRESSIONS = {
    "integer": "{v}",
    "boolean": "booleans[{v}]",
    "text": "json({v}.decode())",
    "decimal": "decimal({v})",
    "zoned": "zoned({v}, {scale})",
    "number": "b'%d' % parse_{v}({v})",
}


def json_converters(settings: PostgresSettings) -> tuple[JsonConverter, JsonConverter] | None:
    """The key and value converters, if the fast path can stand in for them."""
    key, value = settings.converters or (None, None)
    if isinstance(key, JsonConverter) and isinstance(value, JsonConverter) and not settings.transaction_metadata:
        return key, value
    return None


class TableEncoder:
    """A value is `head`, before, `,"after":`, after, the parts of `SourceEncoder` around `names`, and `ending`."""

    def __init__(
        self, events: TableEvents, types: Mapping[int, ColumnType], converters: tuple[JsonConverter, JsonConverter]
    ) -> None:
        keys, values = converters
        self.key: Callable[[RawRow], bytes | None] = lambda _: None
        if events.key_schema is not None:
            self.key = _row_encoder(events.key_fields, types, keys, keys.frame(events.key_schema))
        self.new = _row_encoder(events.fields, types, values)
        self.old = _row_encoder(events.fields, types, values, is_old=True)
        start, self.end = values.frame(events.value_schema)
        self.head = start + b'{"before":'
        self.head_without_before = self.head + b'null,"after":'
        self.names = b'"schema":%b,"table":%b' % (_json(events.table.namespace), _json(events.table.name))


def _row_encoder(
    fields: Sequence[Field],
    types: Mapping[int, ColumnType],
    converter: JsonConverter,
    frame: tuple[bytes, bytes] = (b"", b""),
    *,
    is_old: bool = False,
) -> Callable[[RawRow], bytes]:
    """Only numbers get into the generated source; names and values are passed as globals."""
    names: dict[str, Any] = {"json": _json, "booleans": _BOOLEANS, "decimal": _decimal, "zoned": _zoned}
    lines, parts = ["def encode(row):"], []
    for index, field in enumerate(fields):
        kind, v = types[field.at], f"v{field.at}"
        is_special = field.mask is not None or (kind.form == "decimal" and converter.decimals == "NUMERIC")
        expression = ("write_{v}({v})" if is_special else _EXPRESSIONS.get(kind.form, "write_{v}({v})")).format(
            v=v, scale=kind.scale
        )
        names[f"parse_{v}"], names[f"write_{v}"] = kind.parse, _writer(field, kind, converter)
        names[f"name_{v}"] = (b"," if index else frame[0] + b"{") + _json(field.name) + b":"
        if field.schema.optional or is_old:
            absent = field.stand_in if field.mask is None else field.mask(field.stand_in)
            names[f"null_{v}"] = converter.payload(absent, field.schema)
            expression = f"(null_{v} if {v} is None else {expression})"
        else:
            lines.append(f" if row[{field.at}] is None: raise ValueError")
        lines.append(f" {v} = row[{field.at}]")
        parts += [f"name_{v}", expression]
    names["end"] = (b"}" if fields else b"{}") + frame[1]
    lines.append(f" return b''.join(({''.join(f'{part}, ' for part in parts)}end,))")
    exec("\n".join(lines), names)
    return names["encode"]  # type: ignore[no-any-return]


def _writer(field: Field, kind: ColumnType, converter: JsonConverter) -> Callable[[bytes], bytes]:
    parse, mask, payload = kind.parse, field.mask, converter.payload
    schema: Schema = field.schema
    if schema.items is not None and not schema.items.optional:
        return lambda text: payload(_without_nulls(parse(text)), schema)
    if mask is None:
        return lambda text: payload(parse(text), schema)
    return lambda text: payload(mask(parse(text)), schema)


def _without_nulls(elements: list[Any]) -> list[Any]:
    if None in elements:
        raise ValueError("the schema has to allow null elements first")
    return elements


class SourceEncoder:
    """The `source` block in three parts: first, LSN, second, the table's names, third, LSN."""

    def __init__(self, settings: PostgresSettings) -> None:
        fixed = {"version": DEBEZIUM_VERSION, "connector": settings.connector_name, "name": settings.prefix}
        self._start = b',"source":%b,"ts_ms":' % _json(fixed)[:-1]
        self._database = _json(settings.database)

    def parts(self, time_us: int, xid: int | None, previous: int | None, snapshot: bytes) -> tuple[bytes, bytes, bytes]:
        commit = b"null" if previous is None else b'\\"%d\\"' % previous
        return (
            b'%b%d,"snapshot":"%b","db":%b,"sequence":"[%b,\\"'
            % (self._start, time_us // 1000, snapshot, self._database, commit),
            b'\\"]","ts_us":%d,"ts_ns":%d,' % (time_us, time_us * 1000),
            b',"txId":null,"lsn":' if xid is None else b',"txId":%d,"lsn":' % xid,
        )


def ending(op: bytes) -> bytes:
    """The rest of an envelope after the LSN, with the current time."""
    now_ns = time.time_ns()
    return (
        b',"xmin":null,"origin":null,"origin_lsn":null},"transaction":null,"op":"%b","ts_ms":%d,"ts_us":%d,"ts_ns":%d}'
        % (op, now_ns // 1_000_000, now_ns // 1000, now_ns)
    )
