"""Parses TABLE_MAP events, which describe a table as it was when its rows were written.

With binlog_row_metadata=FULL, an event has these parts:

    table id, flags, database, table, column count, types, type parameters, NULL bitmap, (tag, length, value)...

The connector therefore needs no schema history, and later changes of the table cannot mislabel a value.
"""

from __future__ import annotations

import ipaddress
import uuid
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

from msgspec import structs

from moldau.connect.cdc.mysql.columns import (
    ADDRESSES,
    BINARIES,
    INTEGERS,
    SPATIAL,
    TEXTS,
    Column,
    Table,
    Unreadable,
    member_text,
)
from moldau.connect.cdc.mysql.known_tables import KnownTable
from moldau.connect.cdc.mysql.values import cells
from moldau.connect.cdc.mysql.values.binary_json import json_text
from moldau.connect.cdc.mysql.values.cells import Reader, packed_integer
from moldau.connect.cdc.mysql.values.charsets import Charsets
from moldau.connect.cdc.names import TableId

_INTEGERS = {1: ("tinyint", 1), 2: ("smallint", 2), 9: ("mediumint", 3), 3: ("int", 4), 8: ("bigint", 8)}
_FLOATS = {4: ("float", "f"), 5: ("double", "d")}
_TIMES = {17: ("timestamp", cells.timestamp), 18: ("datetime", cells.datetime), 19: ("time", cells.time)}
_DATE = 10
_YEAR = 13
_VARCHAR = 15
_BIT = 16
_COMPRESSED_BLOB = 140
_COMPRESSED_VARCHAR = 141
_VECTOR = 242
_JSON = 245
_DECIMAL = 246
_ENUM = 247
_SET = 248
_BLOB = 252
_STRING = 254
_GEOMETRY = 255
_OLD_TIMES = (7, 11, 12)
_NUMBER_TYPES = (*_INTEGERS, *_FLOATS, _DECIMAL, _YEAR)
_TIME_TYPES = (_DATE, *_TIMES, *_OLD_TIMES)
_PARAMETER_BYTES = {
    **dict.fromkeys((*_FLOATS, *_TIMES, _VECTOR, _JSON, _BLOB, _COMPRESSED_BLOB, _GEOMETRY), 1),
    **dict.fromkeys((_VARCHAR, _COMPRESSED_VARCHAR, _BIT, _DECIMAL, _STRING), 2),
}
_SIGNS = 1
_CHARSETS = 2
_NAMES = 4
_SETS = 5
_ENUMS = 6
_SHAPES = 7
_KEY = 8
_PREFIX_KEY = 9
_MEMBER_CHARSETS = 10


def table_id(body: bytes) -> tuple[TableId, int]:
    """Parse the table's name from a TABLE_MAP event. Return the name and the offset of the event's remaining bytes."""
    name_at = 10 + body[8]
    end = name_at + 1 + body[name_at]
    return TableId(body[9 : name_at - 1].decode(), body[name_at + 1 : end].decode()), end + 1


class TableMap:
    """A parsed TABLE_MAP event: the definition in `table`, and a decoder for each column in `readers`.

    `current` is the table's definition in the server's catalog. It supplies the defaults and display widths of columns
    that have not changed since the event. `earlier` is the definition that was derived from the DDL in the binlog. It
    identifies MariaDB's UUID and INET columns, which the event shows as BINARY.
    """

    def __init__(
        self, body: bytes, charsets: Charsets, current: Table | None, earlier: KnownTable | None, *, is_mariadb: bool
    ) -> None:
        """Parse the event's body. Raise Unreadable if it lacks column names or has an unsupported type."""
        self._id, at = table_id(body)
        self._charsets = charsets
        self._is_mariadb = is_mariadb
        types, at = _counted(body, at)
        parameters, at = _counted(body, at)
        end = at + (len(types) + 7) // 8
        nullable = int.from_bytes(body[at:end], "little")
        tags: dict[int, bytes] = {}
        while end < len(body):
            tag = body[end]
            tags[tag], end = _counted(body, end + 1)
        if _NAMES not in tags:
            raise Unreadable(
                f"changes of {self._id} were logged without column names, before binlog_row_metadata was FULL. Let"
                " the previous connector read past them, or reset the offsets to take a new snapshot"
            )
        # Each of these metadata lists has entries only for columns of certain types. They are therefore iterators, from
        # which each column takes what it needs.
        self._signs = (bool(byte << bit & 0x80) for byte in tags.get(_SIGNS, b"") for bit in range(8))
        self._text_charsets = self._charsets_in(tags, _CHARSETS)
        self._member_charsets = self._charsets_in(tags, _MEMBER_CHARSETS)
        member_tags = {_SET: _SETS, _ENUM: _ENUMS}
        self._members = {kind: _read_all(_string_list, tags.get(tag, b"")) for kind, tag in member_tags.items()}
        self._shapes = iter(_numbers(tags.get(_SHAPES, b"")))
        names = [name.decode() for name in _read_all(_counted, tags[_NAMES])]
        known = {column.name: column for column in current.columns} if current else {}
        declared = _declared_types(names, current, earlier) if is_mariadb else {}
        columns = []
        at = 0
        self.readers: list[Reader] = []
        for index, (name, kind) in enumerate(zip(names, types, strict=True)):
            size = _PARAMETER_BYTES.get(kind, 0)
            facts, reader = self._column(kind, parameters[at : at + size], declared.get(name))
            at += size
            columns.append(_completed(Column(name, nullable=bool(nullable >> index & 1), **facts), known.get(name)))
            self.readers.append(reader)
        # Leave out the hidden hash columns that MariaDB adds for long unique keys. They come last, so the other columns
        # keep their indexes.
        if is_mariadb:
            columns = [
                column for column in columns if column.name in known or not column.name.startswith("DB_ROW_HASH_")
            ]
        key = _numbers(tags.get(_KEY, b"")) or _numbers(tags.get(_PREFIX_KEY, b""))[::2]
        self.table = Table(self._id, tuple(columns), tuple(names[index] for index in key))

    def _charsets_in(self, tags: dict[int, bytes], tag: int) -> Iterator[str]:
        """Return an iterator over the character sets of the columns, from the event's optional metadata.

        The event uses one of two forms. The field `tag` holds a default collation and its exceptions. Alternatively,
        the field `tag + 1` holds one collation for each column.
        """
        collations: Iterator[int] = iter(_numbers(tags.get(tag + 1, b"")))
        if tag in tags:
            default, *pairs = _numbers(tags[tag])
            exceptions = dict(zip(pairs[::2], pairs[1::2], strict=True))
            collations = (exceptions.get(index, default) for index in count())
        return (self._charsets.by_collation[collation] for collation in collations)

    def _column(self, kind: int, parameters: bytes, declared: str | None) -> tuple[dict[str, Any], Reader]:
        """Return the attributes and the value decoder of the next column, given its binlog type code."""
        if kind in _NUMBER_TYPES:
            return self._number(kind, parameters)
        if kind == _BIT:
            length = parameters[1] * 8 + parameters[0]
            return {"type": "bit", "length": length}, cells.bits(length)
        if kind in _TIME_TYPES:
            return self._time(kind, parameters)
        if kind == _JSON:
            return {"type": "json"}, cells.sized(parameters[0], json_text)
        if kind == _VECTOR:
            next(self._text_charsets)
            return {"type": "vector"}, cells.sized(parameters[0], bytes)
        if kind == _GEOMETRY:
            if self._is_mariadb:
                next(self._text_charsets)
            return {"type": SPATIAL[next(self._shapes)]}, cells.sized(parameters[0], bytes)
        if kind == _STRING and parameters[0] in self._members:
            return self._enumerated(*parameters)
        if kind in (_STRING, _VARCHAR, _COMPRESSED_VARCHAR, _BLOB, _COMPRESSED_BLOB):
            return self._string(kind, parameters, declared)
        raise Unreadable(f"{self._id} has a column of the unknown type {kind}; add the table to table.exclude.list")

    def _number(self, kind: int, parameters: bytes) -> tuple[dict[str, Any], Reader]:
        """Return the attributes and the value decoder of a numeric or YEAR column."""
        unsigned = next(self._signs)  # The event has a sign for YEAR too.
        if kind in _INTEGERS:
            name, size = _INTEGERS[kind]
            return {"type": name, "unsigned": unsigned}, cells.integer(size, unsigned=unsigned)
        if kind in _FLOATS:
            name, code = _FLOATS[kind]
            return {"type": name, "unsigned": unsigned}, cells.fixed(code)
        if kind == _DECIMAL:
            digits = {"length": parameters[0], "scale": parameters[1]}
            return {"type": "decimal", "unsigned": unsigned, **digits}, cells.decimal(*parameters)
        return {"type": "year"}, cells.year

    def _time(self, kind: int, parameters: bytes) -> tuple[dict[str, Any], Reader]:
        """Return the attributes and the value decoder of a date or time column. Raise Unreadable for an old format."""
        if kind in _OLD_TIMES:
            raise Unreadable(
                f"{self._id} has times in an old format; run ALTER TABLE {self._id} FORCE, and reset the offsets"
            )
        if kind == _DATE:
            return {"type": "date"}, cells.date
        name, reader = _TIMES[kind]
        return {"type": name, "length": parameters[0] or None}, reader(parameters[0])

    def _enumerated(self, kind: int, size: int) -> tuple[dict[str, Any], Reader]:
        """Return the attributes and the value decoder of an ENUM or SET column."""
        charset = next(self._member_charsets)
        decode = member_text if charset == "binary" else self._charsets.decoder(charset)
        members = tuple(map(decode, next(self._members[kind])))
        name, reader = ("enum", cells.enum) if kind == _ENUM else ("set", cells.enum_set)
        return {"type": name, "charset": charset, "members": members}, reader(size, members)

    def _string(self, kind: int, parameters: bytes, declared: str | None) -> tuple[dict[str, Any], Reader]:
        """Return the attributes and the value decoder of a text or binary column."""
        charset = next(self._text_charsets)
        is_binary = charset == "binary"
        is_compressed = kind in (_COMPRESSED_VARCHAR, _COMPRESSED_BLOB)
        names = BINARIES if is_binary else TEXTS
        decode: Callable[[bytes], Any] = bytes if is_binary else self._charsets.decoder(charset)
        facts: dict[str, Any] = {"charset": None if is_binary else charset}
        if kind in (_BLOB, _COMPRESSED_BLOB):
            prefix = parameters[0]
            facts["type"] = names[1 + prefix]
        else:
            size = int.from_bytes(parameters, "little")
            # For CHAR, the two high bits of the length are stored inverted in the first parameter byte.
            if kind == _STRING:
                size = (parameters[0] & 0x30 ^ 0x30) << 4 | parameters[1]
            prefix = 1 if size < 256 else 2
            facts["type"] = names[kind != _STRING]
            facts["length"] = (size - is_compressed) // self._charsets.widths[charset]
        if facts["type"] == "binary":
            if declared is not None and ADDRESSES.get(declared) == size:
                return {"type": declared}, cells.sized(1, lambda content: _address(declared, content, size))
            return facts, cells.sized(prefix, lambda content: content.ljust(size, b"\0"))
        return facts, cells.sized(
            prefix, (lambda content: decode(cells.inflated(content))) if is_compressed else decode
        )


def _declared_types(names: list[str], current: Table | None, earlier: KnownTable | None) -> dict[str, str]:
    """Return the declared type name of each column.

    `earlier` is the table's definition according to the binlog's DDL. If it is complete, it supplies all types.
    Otherwise the catalog's definition (`current`) takes precedence, and `earlier` supplies only the missing columns.
    """
    stored = {name: kind.name for name, kind in earlier.columns.items()} if earlier else {}
    columns = current.columns if current else ()
    by_name = {column.name: column.type for column in columns}
    if earlier is not None and earlier.is_exact and stored.keys() >= set(names):
        return stored
    renamed = {name: column.type for name, column in zip(names, columns, strict=False) if column.name not in names}
    return (renamed if len(columns) == len(names) else {}) | stored | by_name


def _address(kind: str, content: bytes, size: int) -> str:
    """Format a binary UUID, INET4 or INET6 value as MariaDB prints it."""
    content = content.ljust(size, b"\0")
    if kind == "uuid":
        return str(uuid.UUID(bytes=content))
    embeds_ipv4 = content[10:12] == b"\xff\xff" or content[10:12] == b"\0\0" != content[12:14]
    if size == 16 and not any(content[:10]) and embeds_ipv4:
        return f"::{'ffff:' * bool(content[10])}{ipaddress.ip_address(content[12:])}"
    return str(ipaddress.ip_address(content))


def _completed(logged: Column, known: Column | None) -> Column:
    """Return the catalog's definition of a column (`known`) if it agrees with the binlog's definition (`logged`).

    The catalog has more details, such as the default. If the two disagree, return `logged`.
    """
    if known is None or (known.type, known.unsigned, known.nullable) != (logged.type, logged.unsigned, logged.nullable):
        return logged
    has_no_logged_size = logged.type in (*INTEGERS, "float", "double", "year", "vector")
    if not has_no_logged_size and (known.length, known.scale) != (logged.length, logged.scale):
        return logged
    if logged.members and known.members != logged.members:
        return logged
    return structs.replace(known, charset=logged.charset)


def _counted(data: bytes, at: int) -> tuple[bytes, int]:
    """Read a length-prefixed byte string, and return it with the offset after it."""
    length, at = packed_integer(data, at)
    return data[at : at + length], at + length


def _string_list(data: bytes, at: int) -> tuple[list[bytes], int]:
    """Read a count and that many length-prefixed byte strings. Return the strings with the offset after them."""
    length, at = packed_integer(data, at)
    strings = []
    for _ in range(length):
        string, at = _counted(data, at)
        strings.append(string)
    return strings, at


def _numbers(data: bytes) -> list[int]:
    """Decode a sequence of length-encoded integers."""
    return list(_read_all(packed_integer, data))


def _read_all(read: Reader, data: bytes) -> Iterator[Any]:
    """Yield the consecutive values in `data`."""
    at = 0
    while at < len(data):
        value, at = read(data, at)
        yield value
