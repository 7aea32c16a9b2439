"""Describes MySQL's column types, and decides which changes of a type keep all values."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import pairwise

import msgspec

from moldau.connect.cdc.mysql.columns import BINARIES, INTEGERS, TEXTS, Column, unescaped
from moldau.connect.cdc.mysql.sql.tokens import Tokens

_SYNONYMS = {
    "integer": "int", "bool": "tinyint", "boolean": "tinyint", "dec": "decimal", "numeric": "decimal",
    "fixed": "decimal",
}  # fmt: skip
_FRACTIONS = ("datetime", "timestamp", "time")
_DEFAULT_SIZES = {"char": 1, "binary": 1, "bit": 1, "decimal": 10}
_SIZED = (*_DEFAULT_SIZES, *_FRACTIONS, "varchar", "varbinary")
_FIXED = ("date", "year", "json", "uuid", "inet4", "inet6")


class ColumnType(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """The parts of a column's type that determine its possible values. The connector stores them in its offset."""

    name: str  # as information_schema's DATA_TYPE
    nullable: bool = True
    size: int = 0
    scale: int = 0
    unsigned: bool = False
    members: tuple[str, ...] = ()


def type_of(column: Column) -> ColumnType:
    """Return the type of a column from the catalog or the binlog."""
    size = column.length if column.type in _SIZED or column.scale is not None else 0
    return ColumnType(
        name=column.type,
        nullable=column.nullable,
        size=size or 0,
        scale=column.scale or 0,
        unsigned=column.unsigned,
        members=column.members,
    )


def declared_type(tokens: Tokens) -> ColumnType:
    """Parse the type at the start of a column's definition. Attributes such as NOT NULL remain in `tokens`."""
    name = tokens.word().lower()
    name = _SYNONYMS.get(name, name)
    arguments = [item.take() for item in tokens.group()]
    words = tokens.words()
    is_required = ("NOT", "NULL") in pairwise(words) or "PRIMARY" in words
    if name in ("enum", "set"):
        return ColumnType(name, not is_required, members=tuple(unescaped(text[1:-1]) for text in arguments))
    numbers = [int(text) for text in arguments if text.isdecimal() and name not in (*INTEGERS, "year")]
    size, scale, *_ = *(numbers or [_DEFAULT_SIZES.get(name, 0)]), 0
    return ColumnType(name, not is_required, size, scale, "UNSIGNED" in words or "ZEROFILL" in words)


def keeps_values(old: ColumnType, new: ColumnType) -> bool:
    """Return whether every value of `old` is known to stay the same in a column of the type `new`."""
    if old.nullable and not new.nullable:
        return False
    if old.name in INTEGERS and new.name in INTEGERS:
        growth = INTEGERS.index(new.name) - INTEGERS.index(old.name)
        return growth >= 0 if old.unsigned == new.unsigned else old.unsigned and growth > 0
    for family in (TEXTS, BINARIES):
        if old.name in family[1:] and new.name in family[1:]:
            return _capacity(new, family) >= _capacity(old, family)
    if old.name != new.name or (new.unsigned and not old.unsigned):
        return False
    if old.members:
        return new.members[: len(old.members)] == old.members
    if old.name in ("decimal", "char"):
        return new.size >= old.size and new.scale == old.scale
    # The binlog does not have the declared digits of FLOAT and DOUBLE, so `old.size` is unreliable. Only a new type
    # without a digit limit is certain to keep the values.
    if old.name in ("float", "double"):
        return not new.size
    # Other types must keep their exact size. More fractional digits can change the time unit of a record's field, and a
    # longer BINARY pads its values.
    return old.name in (*_SIZED, *_FIXED) and (old.size, old.scale) == (new.size, new.scale)


def retyped(old: Mapping[str, ColumnType], new: Mapping[str, ColumnType]) -> list[str]:
    """Return the names of the columns whose type has changed to another kind.

    The kinds are binary data, dates and times, and all other types. A change from DECIMAL, FLOAT or DOUBLE to text also
    counts.
    """
    fractions = {name.lower() for name, column in old.items() if column.name in ("decimal", "float", "double")}
    kinds = {name.lower(): _kind(column) for name, column in old.items()}
    return [
        name
        for name, column in new.items()
        if kinds.get(name.lower(), _kind(column)) != _kind(column)
        or (name.lower() in fractions and column.name in TEXTS)
    ]


def _kind(column: ColumnType) -> str:
    """Classify a column type as "binary", "time" or "other"."""
    if column.name in BINARIES or (column.name == "bit" and column.size > 1):
        return "binary"
    return "time" if column.name in ("date", *_FRACTIONS) else "other"


def _capacity(column: ColumnType, family: tuple[str, ...]) -> int:
    """Return how many characters or bytes a text or binary column can hold.

    For TEXT(N) and BLOB(N), return N, which is a lower bound.
    """
    rank = family.index(column.name) - 1
    return column.size or (256**rank - 1)
