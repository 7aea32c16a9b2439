"""Reads the type of a cast, and applies its modifiers, such as the length of `varchar(3)`."""

from __future__ import annotations

from sqlglot import exp

from moldau.sql.postgres.dialect.errors import unsupported
from moldau.sql.postgres.dialect.model import DIGITS_MAX, TYPES, VARCHAR, Type, Value, numeric, typed
from moldau.sql.postgres.dialect.parsing import excerpt
from moldau.sql.postgres.dialect.scopes import Scope
from moldau.sql.postgres.dialect.table import fill

# PostgreSQL's names for the types that sqlglot names differently.
_NAMES = {
    "boolean": "bool",
    "smallint": "int2",
    "int": "int4",
    "bigint": "int8",
    "float": "float4",
    "double": "float8",
    "decimal": "numeric",
    "varbinary": "bytea",
    "datetime": "timestamp",
}
_DUCKDB_TYPES = {
    "tinyint",
    "utinyint",
    "usmallint",
    "uinteger",
    "ubigint",
    "hugeint",
    "int128",
    "uhugeint",
    "bignum",
    "struct",
    "map",
    "variant",
    "timestamp_s",
    "timestamp_ms",
    "timestamp_ns",
}
_FLOAT4_BITS = 24
_SECOND_DIGITS = 6
_YEAR_2000_US = 946_684_800_000_000  # PostgreSQL rounds half a unit away from this time


def type_name(node: exp.Expr) -> str:
    """Return PostgreSQL's name of a type, without modifiers."""
    if not isinstance(node.this, exp.DType):
        raise unsupported(f"the type {excerpt(node)}")
    if node.this == exp.DType.ARRAY and node.expressions:
        return type_name(node.expressions[0]) + "[]"
    name = str(node.args.get("kind") or node.this.name).lower()
    if name == "double" and node.expressions and _modifiers(node)[0] <= _FLOAT4_BITS:
        return "float4"
    return _NAMES.get(name, name)


def cast_to(value: Value, node: exp.Expr, scope: Scope) -> Value:
    """Translate a cast to the type that a node names."""
    name = type_name(node)
    if source := _source_type(name.removesuffix("[]"), scope):
        return scope.context.cast(value, source.array() if name.endswith("[]") else source)
    if name.rstrip("[]") in _DUCKDB_TYPES:
        return scope.bound(f"CAST({value} AS {node.sql('duckdb', comments=False)})")
    if name == "varchar" and node.expressions:
        return typed(f"left({scope.context.cast(value, VARCHAR)}, {_modifiers(node)[0]})", VARCHAR)
    if name in ("timestamp", "timestamptz") and node.expressions:
        return rounded_time(scope.context.cast(value, TYPES[name]), _modifiers(node)[0])
    return scope.context.cast(value, target_type(node))


def target_type(node: exp.Expr) -> Type:
    """Return the type that a node names. Only a numeric may have modifiers."""
    name = type_name(node)
    if name.endswith("[]") and not name.endswith("[][]"):
        return target_type(node.expressions[0]).array()
    if name == "numeric" and node.expressions:
        precision, scale, *_ = [*_modifiers(node), 0]
        if scale <= min(precision, DIGITS_MAX - 1):
            return numeric(precision, scale)
    elif name in TYPES and (not node.expressions or name.startswith("float")):
        return TYPES[name]
    raise unsupported(f"the type {excerpt(node)}", "use text or varchar" if name in ("char", "bpchar") else "")


def rounded_time(value: Value, digits: int) -> Value:
    """Round a timestamp to a number of digits after the seconds."""
    if digits >= _SECOND_DIGITS:
        return value
    rounded = f"round(epoch_us({{0}}) - {_YEAR_2000_US}, {digits - _SECOND_DIGITS}) + {_YEAR_2000_US}"
    return typed(fill(f"if(isinf({{0}}), {{0}}, make_{value.type.name}({rounded}))", value), value.type)


def _source_type(name: str, scope: Scope) -> Type | None:
    """Return the enum or inet type that has this name, if a column of the query's tables has that type."""
    name = name.rpartition(".")[2].strip('"')
    for level in () if name in TYPES else scope.levels():
        for _, value in level.columns:
            kind = value.type.element or value.type
            if kind.source and kind.name in ("enum", "inet") and kind.source.name.lower() == name:
                return kind
    return None


def _modifiers(node: exp.Expr) -> list[int]:
    if not all(modifier.name.isdecimal() for modifier in node.expressions):
        raise unsupported(f"the type {excerpt(node)}")
    return [int(modifier.name) for modifier in node.expressions]
