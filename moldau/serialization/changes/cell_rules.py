"""Defines which column values of a database change event can be converted by compiled code (a Numba kernel).

For these values, the kernel must give the same results as the Python code in `column_values`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from msgspec import inspect as mi

from moldau.serialization.changes.column_types import ColumnType
from moldau.serialization.changes.time_types import TIME_UNITS
from moldau.serialization.structs import shapes

# These flags name kinds of JSON values. Do not renumber them, because cached kernels contain the numbers.
# The first six kinds are copied. TEXT has no escapes, UUID is in lower case, and FLOAT is in its shortest notation.
# The others are rewritten as strings. TIME is a count of units since 1970, and INSTANT is an RFC 3339 timestamp.
NULL, BOOL, INT, FLOAT, TEXT, UUID, DECIMAL, TIME, INSTANT = (1 << bit for bit in range(9))
DAY_US = 86_400 * 10**6
# The integers and texts of these column types need no conversion, in a row or in a key.
PLAIN_TYPES = ("", "int8", "int16", "int32", "int64", "int", "long", "string", "boolean", "Uuid", "Enum")

_FIRST_US, _LAST_US = -719_162 * DAY_US, 2_932_897 * DAY_US - 1  # the years 1 to 9999
_UNITS_US = {name: TIME_UNITS[name][1] // 1000 for name in ("Date", "Timestamp", "MicroTimestamp")}
_KINDS = {mi.BoolType: BOOL, mi.IntType: INT, mi.FloatType: INT | FLOAT, mi.StrType: TEXT, mi.UUIDType: UUID}
_KINDS |= {mi.DecimalType: DECIMAL, mi.AnyType: BOOL | INT | FLOAT | TEXT}


class CellRule(NamedTuple):
    """Says which kinds of JSON values the compiled converter accepts in a column, and how it writes them.

    `low` and `high` are the limits for a number. For a decimal, they apply to the unscaled value, such as 150 for 1.50.
    `scale` is the number of decimal places to write, or -1 to keep those of the input.

    `base64_scale` is the scale of decimals that arrive in Base64, or -1 if the column has none. If `is_proof` is true,
    an accepted value needs no further validation.
    """

    accepts: int
    is_proof: bool = False
    low: int = -(1 << 63)
    high: int = (1 << 63) - 1
    unit_us: int = 1
    scale: int = -1
    base64_scale: int = -1


class Output(NamedTuple):
    """Says how to convert the value at `path` in an input record to JSON.

    Compiled code converts the values that `rule` accepts. Any other value is passed to the function `encode`, which
    returns its JSON or raises an exception.
    """

    path: tuple[str, ...]
    rule: CellRule
    encode: Callable[[Any], bytes | None] = lambda _: None


def cell_rule(column: ColumnType, field: mi.Type) -> CellRule:
    """Return the rule for a column that is read into a field of the given type."""
    others, is_nullable = shapes.alternatives(field)
    cls = type(shapes.single_type(field))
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
