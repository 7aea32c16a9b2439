"""Describes which values of a captured column a compiled kernel may convert, with the results of `column_values`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import inspect as mi

from moldau.serialization.changes.column_types import ColumnType
from moldau.serialization.structs import shapes

# These flags name kinds of JSON values. Do not renumber them, because cached kernels contain the numbers.
# The first six kinds are copied. TEXT has no escapes, UUID is in lower case, and FLOAT is in its shortest notation.
# The others are rewritten as strings. TIME is a count of units since 1970, and INSTANT is an RFC 3339 timestamp.
NULL, BOOL, INT, FLOAT, TEXT, UUID, DECIMAL, TIME, INSTANT = (1 << bit for bit in range(9))
DAY_US = 86_400 * 10**6
# The integers and texts of these column types need no conversion, in a row or in a key.
PLAIN_TYPES = ("", "int8", "int16", "int32", "int64", "int", "long", "string", "boolean", "Uuid", "Enum")

_FIRST_US, _LAST_US = -719_162 * DAY_US, 2_932_897 * DAY_US - 1  # the years 1 to 9999
_UNITS_US = {"Date": DAY_US, "Timestamp": 1000, "MicroTimestamp": 1}
_KINDS = {mi.BoolType: BOOL, mi.IntType: INT, mi.FloatType: INT | FLOAT, mi.StrType: TEXT, mi.UUIDType: UUID}
_KINDS |= {mi.DecimalType: DECIMAL, mi.AnyType: BOOL | INT | FLOAT | TEXT}


class CellRule(NamedTuple):
    """Says which kinds of values the kernel accepts in a column, and how it writes them.

    `low` and `high` limit a number without its decimal point. `scale` is the scale of a written decimal, or -1 to keep
    its own. `base64_scale` is -1 unless strings are decimals in Base64. `is_proof` means that every accepted value is
    valid for its field.
    """

    accepts: int
    is_proof: bool = False
    low: int = -(1 << 63)
    high: int = (1 << 63) - 1
    unit_us: int = 1
    scale: int = -1
    base64_scale: int = -1


class Output(NamedTuple):
    """Says how to write the value at `path`. If the rule rejects the value, `encode` returns its JSON or raises."""

    path: tuple[str, ...]
    rule: CellRule
    encode: Callable[[Any], bytes | None] = lambda _: None


def cell_rule(column: ColumnType, field: mi.Type) -> CellRule:
    """Return the rule for a column that is read into a field of the given type."""
    (others, is_nullable), cls = shapes.alternatives(field), type(shapes.single_type(field))
    null = NULL if is_nullable or cls is mi.AnyType else 0
    if (unit := _UNITS_US.get(column.name)) and cls in (mi.AnyType, mi.DateType if unit == DAY_US else mi.DateTimeType):
        return CellRule(null | TIME, list(others) == [cls()], _FIRST_US // unit, _LAST_US // unit, unit)
    is_proof = cls in _KINDS and list(others) == [cls()]
    if column.name == "Decimal" and cls in (mi.AnyType, mi.DecimalType) and (column.scale or 0) >= 0:
        return CellRule(null | DECIMAL, is_proof, base64_scale=-1 if column.scale is None else column.scale)
    if column.name not in (*PLAIN_TYPES, "float32", "float64", "float", "double", "ZonedTimestamp"):
        return CellRule(null)
    is_text = cls in (mi.EnumType, mi.LiteralType, mi.DateType, mi.DateTimeType)
    return CellRule(null | _KINDS.get(cls, TEXT * is_text), is_proof)
