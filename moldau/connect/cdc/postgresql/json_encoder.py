"""Generates functions that encode a row's text directly as JSON. The output is the same as JsonConverter's.

This fast path needs JsonConverter for keys and values, no transforms and no transaction metadata.

The functions raise one of `DECLINED` for anything unusual, such as NaN in a decimal. The caller then builds the record
in the ordinary way.
"""

from __future__ import annotations

import struct
import time
from binascii import b2a_base64
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec

from moldau.connect.cdc.connector import DEBEZIUM_VERSION
from moldau.connect.cdc.events import Field, TableEvents
from moldau.connect.cdc.postgresql.connections import RawRow
from moldau.connect.cdc.postgresql.pgoutput import TUPLE_GLOBALS, UNCHANGED, tuple_statements
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.cdc.postgresql.values.column_types import ColumnType
from moldau.connect.cdc.reread_protocols import Headers
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import Schema, SourceRecord

DECLINED = (ValueError, TypeError, AttributeError, ArithmeticError, KeyError)

_json = msgspec.json.encode

# Code templates for each `ColumnType.form`. Each sets {out} to the JSON for the column text {v}. They are inlined to
# avoid function calls.
_STATEMENTS = {
    "": "{out} = write_{id}({v})",
    "integer": "{out} = {v}",
    "boolean": "{out} = booleans[{v}]",
    "text": "{out} = json({v}.decode())",
    "number": "{out} = b'%d' % parse_{id}({v})",
    "decimal": (
        "n = int({v}.replace(b'.', b'')); "
        "{out} = b'\"%b\"' % base64(n.to_bytes((n + (n < 0)).bit_length() // 8 + 1, signed=True))[:-1]"
    ),
    # The lookup in `zoned` raises KeyError for infinity, years BC and five-digit years. They take the slow path.
    "zoned": "{out} = zoned[{v}[10:11], {v}[-1]] % ({v}[:10], {v}[11:19], {v}[20:-3].ljust({scale}, b'0'))",
}
_GLOBALS: dict[str, Any] = {
    **TUPLE_GLOBALS,
    "json": _json,
    "base64": b2a_base64,
    "booleans": {b"t": b"true", b"f": b"false", b"1": b"true", b"0": b"false"},
    "zoned": {(b" ", ord("0")): b'"%bT%b.%bZ"'},
    "join": b"".join,
    "read_lsn": struct.Struct(">xQ").unpack_from,
    "Record": SourceRecord,
    "DECLINED": DECLINED,
}
# The template of a function that encodes consecutive inserts into one table, or updates without an old row.
_RUN = """
def encode(messages, begin, append, parts, ending, headers):
 first, second, third = parts
 middle = second + table_names + third
 ending += value_end
 kind = messages[begin][25:31]
 for index in range(begin, len(messages)):
  data = messages[index]
  if data[25:31] != kind: return index
  at = 33
  try:
   {statements}
   lsn = b'%d' % read_lsn(data)
   append(Record(topic, join((value_head, {value}, first, lsn, middle, lsn, ending)), {key}, None, headers,
    value_schema, key_schema))
  except DECLINED:
   return index
 return len(messages)
"""

RunEncoder = Callable[
    [Sequence[bytes], int, Callable[[SourceRecord], None], tuple[bytes, bytes, bytes], bytes, Headers], int
]


def json_converters(settings: PostgresSettings) -> tuple[JsonConverter, JsonConverter] | None:
    """Return the key and value converters if the fast JSON path can replace them, and None otherwise."""
    key, value = settings.converters or (None, None)
    if isinstance(key, JsonConverter) and isinstance(value, JsonConverter) and not settings.transaction_metadata:
        return key, value
    return None


class _RowSource:
    """Generates Python source that builds the JSON object of `fields` from the column texts v0, v1 and so on.

    No text from the database appears in the source. Column names and values are passed as globals.
    """

    def __init__(
        self,
        label: str,
        fields: Sequence[Field],
        types: Mapping[int, ColumnType],
        converter: JsonConverter,
        frame: tuple[bytes, bytes] = (b"", b""),
    ) -> None:
        """Generate the statements that encode each field.

        `label` is "key", "new" or "old". An old row has NULL in the columns that are not in the replica identity.
        """
        self.globals: dict[str, Any] = {f"end_{label}": (b"}" if fields else b"{}") + frame[1]}
        self.statements: list[str] = []
        self._places = [field.at for field in fields]
        parts = []
        for index, field in enumerate(fields):
            kind = types[field.at]
            variable = f"{label}{field.at}"
            v = f"v{field.at}"
            absent = field.stand_in if field.mask is None else field.mask(field.stand_in)
            self.globals |= {
                f"parse_{variable}": kind.parse,
                f"write_{variable}": _writer(field, kind, converter),
                f"name_{variable}": (b"," if index else frame[0] + b"{") + _json(field.name) + b":",
            }
            is_nullable = label == "old" or (label == "new" and field.schema.optional)
            if is_nullable:
                self.globals[f"null_{variable}"] = converter.payload(absent, field.schema)
            is_numeric = kind.form == "decimal" and converter.decimals == "NUMERIC"
            is_special = field.mask is not None or is_numeric or (kind.form == "zoned" and not kind.scale)
            template = _STATEMENTS["" if is_special else kind.form]
            statement = template.format(out=variable, id=variable, v=v, scale=kind.scale)
            self.statements += [
                f"if {v} is None: " + (f"{variable} = null_{variable}" if is_nullable else "raise ValueError"),
                f"else: {statement}",
            ]
            parts += [f"name_{variable}", variable]
        self.parts = ", ".join([*parts, f"end_{label}"])

    def compiled(self) -> Callable[[RawRow], bytes]:
        """Compile and return a function that encodes a row as a JSON object."""
        loads = [f"v{at} = row[{at}]" for at in self._places]
        lines = ["def encode(row):", *loads, *self.statements, f"return join(({self.parts},))"]
        return _compiled("\n ".join(lines), self.globals)  # type: ignore[no-any-return]


def _compiled(source: str, more: Mapping[str, Any]) -> Any:
    """Execute generated source with `more` as extra globals, and return the `encode` function that it defines."""
    names = {**_GLOBALS, **more}
    exec(source, names)
    return names["encode"]


class TableEncoder:
    """Holds the generated JSON encoders of one table, and the constant parts of its records.

    A record's value is the concatenation of `head`, the old row, `,"after":`, the new row, the source block (see
    `SourceEncoder`), `ending()` and `end`.

    The functions are compiled on first use.
    """

    def __init__(
        self,
        events: TableEvents,
        width: int,
        types: Mapping[int, ColumnType],
        converters: tuple[JsonConverter, JsonConverter],
    ) -> None:
        keys, values = converters
        self._events = events
        self._width = width
        self._key = events.key_schema and _RowSource(
            "key", events.key_fields, types, keys, keys.frame(events.key_schema)
        )
        self._new = _RowSource("new", events.fields, types, values)
        self._old = _RowSource("old", events.fields, types, values)
        start, self.end = values.frame(events.value_schema)
        self.head = start + b'{"before":'
        self.head_without_before = self.head + b'null,"after":'
        self.names = b'"schema":%b,"table":%b' % (_json(events.table.namespace), _json(events.table.name))

    @cached_property
    def key(self) -> Callable[[RawRow], bytes | None]:
        return self._key.compiled() if self._key else lambda _: None

    @cached_property
    def new(self) -> Callable[[RawRow], bytes]:
        return self._new.compiled()

    @cached_property
    def old(self) -> Callable[[RawRow], bytes]:
        return self._old.compiled()

    @cached_property
    def run(self) -> RunEncoder:
        """The generated function that encodes consecutive changes of this table.

        The function appends a record for each message, starting at the index given as `begin`. It stops at the first
        message that it cannot encode, and returns that message's index.
        """
        key = self._key
        new = self._new
        # There is no check for UNCHANGED, the placeholder for a large value that an update omits. It occurs only in
        # columns of variable length, and the code that encodes those columns raises an exception for it.
        statements = [*tuple_statements(self._width), *new.statements, *(key.statements if key else ())]
        source = _RUN.format(
            statements="\n   ".join(statements), value=new.parts, key=f"join(({key.parts},))" if key else "None"
        )
        names: dict[str, Any] = {"topic": self._events.topic, "table_names": self.names}
        names |= {"value_schema": self._events.value_schema, "key_schema": self._events.key_schema}
        names |= {"value_head": self.head_without_before, "value_end": self.end}
        return _compiled(source, names | new.globals | (key.globals if key else {}))  # type: ignore[no-any-return]


def _writer(field: Field, kind: ColumnType, converter: JsonConverter) -> Callable[[bytes], bytes]:
    """Return a function that encodes a column's text as JSON.

    The function raises ValueError for a value that needs the slow path.
    """
    mask = field.mask
    payload = converter.payload
    exact_prefix = kind.exact_prefix

    def parse(text: bytes) -> Any:
        if text is UNCHANGED:
            raise ValueError("the value needs the slow path, because PostgreSQL omitted it as unchanged")
        if exact_prefix and not text.startswith(exact_prefix):
            raise ValueError("the value needs the slow path, because its exact text must be sent in a header")
        return kind.parse(text)

    schema: Schema = field.schema
    if schema.items is not None and not schema.items.optional:
        return lambda text: payload(_without_nulls(parse(text)), schema)
    if mask is None:
        return lambda text: payload(parse(text), schema)
    return lambda text: payload(mask(parse(text)), schema)


def _without_nulls(elements: list[Any]) -> list[Any]:
    """Return an array's elements unchanged, or raise ValueError if any element is NULL."""
    if None in elements:
        raise ValueError("the array contains NULL, but its schema does not allow null elements yet")
    return elements


class SourceEncoder:
    """Encodes the constant parts of an event's `source` block as JSON."""

    def __init__(self, settings: PostgresSettings) -> None:
        fixed = {"version": DEBEZIUM_VERSION, "connector": settings.connector_name, "name": settings.prefix}
        self._start = b',"source":%b,"ts_ms":' % _json(fixed)[:-1]
        self._database = _json(settings.database)

    def parts(self, time_us: int, xid: int | None, previous: int | None, snapshot: bytes) -> tuple[bytes, bytes, bytes]:
        """Return the three JSON fragments of the `source` block that all changes of a transaction share.

        The caller joins them in this order: first fragment, LSN, second fragment, table names, third fragment, LSN.
        """
        commit = b"null" if previous is None else b'\\"%d\\"' % previous
        return (
            b'%b%d,"snapshot":"%b","db":%b,"sequence":"[%b,\\"'
            % (self._start, time_us // 1000, snapshot, self._database, commit),
            b'\\"]","ts_us":%d,"ts_ns":%d,' % (time_us, time_us * 1000),
            b',"txId":null,"lsn":' if xid is None else b',"txId":%d,"lsn":' % xid,
        )


def ending(op: bytes) -> bytes:
    """Return the JSON of an envelope from after the LSN to its end, with the operation and the current time."""
    now_ns = time.time_ns()
    return (
        b',"xmin":null,"origin":null,"origin_lsn":null},"transaction":null,"op":"%b","ts_ms":%d,"ts_us":%d,"ts_ns":%d}'
        % (op, now_ns // 1_000_000, now_ns // 1000, now_ns)
    )
