"""Describes MySQL's tables and columns, and parses their values before they are mapped to Debezium's types.

Snapshots and the binlog give the same value for the same cell:

    integers, YEAR, BIT   int            FLOAT, DOUBLE    float         DECIMAL    Decimal
    text, ENUM, SET, JSON str            binary, spatial  bytes         TIME       microseconds
    DATE, DATETIME        Moment         TIMESTAMP        microseconds since 1970; 0 is the zero date
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from typing import Any

import msgspec

from moldau.connect.cdc.names import TableId

Moment = tuple[int, int, int, int]  # year, month, day, microseconds since midnight; any of them may be 0

INTEGERS = ("tinyint", "smallint", "mediumint", "int", "bigint")
TEXTS = ("char", "varchar", "tinytext", "text", "mediumtext", "longtext")
BINARIES = ("binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob")
SPATIAL = (
    "geometry",
    "point",
    "linestring",
    "polygon",
    "multipoint",
    "multilinestring",
    "multipolygon",
    "geometrycollection",
)
# MariaDB's UUID and INET types, with their lengths in bytes. The binlog shows them as BINARY of that length.
ADDRESSES = {"uuid": 16, "inet6": 16, "inet4": 4}
DAY_US = 86_400_000_000
_EPOCH_DAY = date(1970, 1, 1).toordinal()
_NUMBERS = re.compile(r"\d+")
_ESCAPES = {"''": "'", "\\n": "\n", "\\r": "\r", "\\0": "\0", "\\Z": "\x1a"}


class Unreadable(Exception):
    """A binlog event cannot be turned into records. The message says what the user should do."""


class Column(msgspec.Struct, frozen=True):
    name: str
    type: str  # as information_schema's DATA_TYPE
    nullable: bool = True
    unsigned: bool = False
    # The declared size. Depending on the type, it counts characters, bytes, bits, digits or fractional digits.
    length: int | None = None
    scale: int | None = None
    charset: str | None = None
    members: tuple[str, ...] = ()  # the allowed values of an ENUM or SET
    # The following fields come from the catalog. The binlog does not provide them.
    collation: str | None = None
    default: Any = None
    default_text: str | None = None
    zerofill: bool = False
    auto_increment: bool = False
    generated: bool = False

    @property
    def type_name(self) -> str:
        return self.type.upper() + " UNSIGNED" * self.unsigned + " ZEROFILL" * self.zerofill


class Table(msgspec.Struct, frozen=True):
    id: TableId
    columns: tuple[Column, ...]
    key: tuple[str, ...]  # the primary key, or the unique key that the server uses in its place
    kind: str = "BASE TABLE"
    charset: str | None = None

    def indexes(self, names: tuple[str, ...]) -> list[int]:
        """Return the index in a row of each named column. Raise KeyError for an unknown name."""
        by_name = {column.name: at for at, column in enumerate(self.columns)}
        return [by_name[name] for name in names]


def days_since_epoch(year: int, month: int, day: int) -> int:
    """Return the number of days from 1970-01-01 to a date. Raise ValueError if the date is invalid."""
    return date(year, month, day).toordinal() - _EPOCH_DAY


def date_of(days: int) -> date:
    return date.fromordinal(days + _EPOCH_DAY)


def unescaped(text: str) -> str:
    """Return the value of a string literal, given without its quotes."""
    return re.sub(r"''|\\.", lambda match: _ESCAPES.get(match[0], match[0][1]), text, flags=re.DOTALL)


def member_text(member: bytes | str) -> str:
    """Decode a member of a binary ENUM or SET as UTF-8. Invalid bytes become hexadecimal escapes."""
    return member if isinstance(member, str) else member.decode(errors="backslashreplace")


def text_parser(column: Column) -> Callable[[Any], Any] | None:
    """Return a parser for a column's text in a query result. Return None if the text needs no parsing."""
    if column.members and column.charset in (None, "binary"):
        return member_text
    return int if column.type in INTEGERS else _PARSERS.get(column.type)


def _time(text: str) -> int:
    """Parse a TIME value into microseconds."""
    clock, _, fraction = text.partition(".")
    hours, minutes, seconds = map(int, _NUMBERS.findall(clock))
    micros = (hours * 3600 + minutes * 60 + seconds) * 1_000_000 + int(fraction.ljust(6, "0"))
    return -micros if text[0] == "-" else micros


def _moment(text: str) -> Moment:
    """Parse a DATE or DATETIME value into year, month, day and microseconds since midnight."""
    return int(text[:4]), int(text[5:7]), int(text[8:10]), _time(text[11:]) if len(text) > 10 else 0


def _timestamp(text: str) -> int:
    """Parse a TIMESTAMP value into microseconds since 1970. The zero date gives 0."""
    year, month, day, micros = _moment(text)
    return days_since_epoch(year, month, day) * DAY_US + micros if year else 0


_PARSERS: dict[str, Callable[[Any], Any]] = {
    "year": int,
    "bit": int,  # queries select a BIT column as a number
    "float": float,
    "double": float,
    "decimal": Decimal,
    "date": _moment,
    "datetime": _moment,
    "timestamp": _timestamp,
    "time": _time,
}
