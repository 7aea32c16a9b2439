"""Defines the types and the translated expressions that all rules work with."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from moldau.client.views.captured_tables import SourceType
from moldau.sql.syntax import string_literal

DIGITS_MAX = 38


@dataclass(frozen=True)
class Type:
    """A type of PostgreSQL, together with the DuckDB type that holds its values.

    Attributes:
        name: The name in `pg_type`, such as "int4" or "text[]". It is "native" for a type that only DuckDB has.
        duckdb: DuckDB's name of the type.
        element: The type of the elements, if this is an array.
        precision: The number of digits that a numeric can hold.
        scale: How many of those digits follow the decimal point.
        is_padded: Whether a numeric may have more or fewer trailing zeros than it has in PostgreSQL.
        source: The type in a captured database, if its values are held as text but do not behave like text.
        has_mixed_lengths: Whether the values of a char(n) may be padded to different lengths.
        fields: The names and types of the fields, if this is a row of PostgreSQL or an array of such rows.
    """

    name: str
    duckdb: str
    element: Type | None = None
    precision: int = 0
    scale: int = 0
    is_padded: bool = False
    source: SourceType | None = None
    has_mixed_lengths: bool = False
    fields: tuple[tuple[str, Type], ...] = ()

    @property
    def is_object(self) -> bool:
        """Whether this is a struct or map of DuckDB, which clients see as a jsonb object."""
        return self.duckdb.startswith(("STRUCT(", "MAP(")) and self.duckdb.endswith(")") and not self.fields

    @property
    def is_object_list(self) -> bool:
        """Whether this is a list of structs or maps, which clients see as a jsonb array."""
        return self.duckdb.endswith("[]") and element_type(self).is_object

    def array(self) -> Type:
        """Return the type of an array whose elements have this type."""
        if self.element or self.name == "native":
            return Type("native", f"{self.duckdb}[]", fields=self.fields)
        return Type(f"{self.name}[]", f"{self.duckdb}[]", self)


def numeric(precision: int, scale: int, *, is_padded: bool = False) -> Type:
    """Return a numeric type. Its precision is limited to the digits that DuckDB can hold."""
    precision = min(max(precision, scale + 1), DIGITS_MAX)
    return Type("numeric", f"DECIMAL({precision},{scale})", None, precision, scale, is_padded)


BOOL = Type("bool", "BOOLEAN")
INT2 = Type("int2", "SMALLINT")
INT4 = Type("int4", "INTEGER")
INT8 = Type("int8", "BIGINT")
FLOAT4 = Type("float4", "FLOAT")
FLOAT8 = Type("float8", "DOUBLE")
NUMERIC = Type("numeric", "DECIMAL")  # only the target of a cast, which then chooses the precision and scale
TEXT = Type("text", "VARCHAR")
VARCHAR = Type("varchar", "VARCHAR")
NAME = Type("name", "VARCHAR")
BYTEA = Type("bytea", "BLOB")
DATE = Type("date", "DATE")
TIME = Type("time", "TIME")
TIMESTAMP = Type("timestamp", "TIMESTAMP")
TIMESTAMPTZ = Type("timestamptz", "TIMESTAMP WITH TIME ZONE")
INTERVAL = Type("interval", "INTERVAL")
UUID = Type("uuid", "UUID")
JSONB = Type("jsonb", "JSON")
JSON = Type("json", "JSON")
UNKNOWN = Type("unknown", "VARCHAR")  # a string literal, NULL or a parameter, which gets its type from its place

# In each of these groups, a type is implicitly converted to the types after it.
NUMBERS = (INT2, INT4, INT8, NUMERIC, FLOAT4, FLOAT8)
MOMENTS = (DATE, TIMESTAMP, TIMESTAMPTZ)
STRINGS = (VARCHAR, NAME, TEXT)
INTEGERS = (INT2, INT4, INT8)

TYPES = {kind.name: kind for kind in (*NUMBERS, *MOMENTS, *STRINGS, BOOL, BYTEA, TIME, INTERVAL, UUID, JSON, JSONB)}
_BY_DUCKDB_NAME = {kind.duckdb: kind for kind in TYPES.values()} | {
    "TINYINT": INT2,
    "UTINYINT": INT2,
    "USMALLINT": INT4,
    "UINTEGER": INT8,
    "UBIGINT": numeric(20, 0),
    "HUGEINT": numeric(DIGITS_MAX, 0),
    "UHUGEINT": numeric(DIGITS_MAX, 0),
    "TIMESTAMP_S": TIMESTAMP,
    "TIMESTAMP_MS": TIMESTAMP,
    "TIMESTAMP_NS": TIMESTAMP,
    "TIMESTAMPTZ_NS": TIMESTAMPTZ,
    '"NULL"': UNKNOWN,
}


def named_type(name: str) -> Type:
    """Return the type with a PostgreSQL name such as "int4" or "text[]"."""
    return TYPES[name[:-2]].array() if name.endswith("[]") else TYPES[name]


def from_duckdb(name: str) -> Type:
    """Return the PostgreSQL type that is nearest to a type of DuckDB."""
    if name.endswith("[]"):
        return from_duckdb(name[:-2]).array()
    if decimal := re.fullmatch(r"DECIMAL\((\d+), ?(\d+)\)", name):
        return numeric(int(decimal[1]), int(decimal[2]))
    if name.startswith("ENUM("):
        return TEXT
    return _BY_DUCKDB_NAME.get(name) or Type("native", name)


def element_type(kind: Type) -> Type:
    """Return the type of a list's elements, which may be rows or arrays."""
    name = kind.duckdb.removesuffix("[]")
    return replace(kind, duckdb=name) if kind.fields else kind.element or from_duckdb(name)


@dataclass(frozen=True)
class Value:
    """A translated expression.

    Attributes:
        sql: The expression in DuckDB's dialect. It needs no further parentheses, and has the type `type.duckdb`.
        type: Its type.
        literal: Its text, if it is a constant other than NULL.
        is_null: Whether it is the constant NULL.
        parameter: The number of the parameter, if a query is described and the value is not known yet.
        fields: The names and values of the fields, if it is a row.
        presence: For a row that is not written as a list of values, SQL that is true, or NULL if the row is NULL.
        quotient_of: The dividend and the divisor, if it is a quotient of numerics.
        text: SQL for PostgreSQL's text of a numeric whose decimal places vary, if that text can be computed.
        item_literals: The texts of its constant elements, if it is an array parameter or `ARRAY[...]`.
    """

    sql: str
    type: Type
    literal: str | None = None
    is_null: bool = False
    parameter: int = 0
    fields: tuple[tuple[str, Value], ...] = ()
    presence: str = ""
    quotient_of: tuple[Value, Value] | None = None
    text: str = ""
    item_literals: tuple[str, ...] = ()

    def __str__(self) -> str:
        return self.sql


NULL = Value("NULL", UNKNOWN, is_null=True)


def string(text: str, kind: Type = UNKNOWN) -> Value:
    """Return a string constant."""
    return Value(string_literal(text), kind, text)


def typed(sql: str | Value, kind: Type) -> Value:
    """Return an expression that is converted to a type with DuckDB's own cast."""
    return Value(f"CAST({sql} AS {kind.duckdb})", kind)


def exact_text(value: Value) -> str:
    """Return SQL for the text that a numeric has in PostgreSQL, or an empty string if its places are unknown."""
    return value.text if value.type.is_padded else typed(value, TEXT).sql


def if_present(row: Value, sql: str) -> str:
    """Return SQL that is NULL if a row is NULL, as after an outer join, and otherwise is `sql`."""
    return sql if row.presence in ("", "true") else f"(CASE WHEN {row.presence} THEN {sql} END)"


def with_fields(value: Value) -> Value:
    """Return a row with its `fields`, which only its type still has after a subquery or a function."""
    if value.fields or not value.type.fields or value.type.duckdb.endswith("]"):
        return value
    fields = [
        (name, with_fields(Value(f"struct_extract_at({value}, {position})", kind)))
        for position, (name, kind) in enumerate(value.type.fields, 1)
    ]
    return Value(value.sql, value.type, fields=tuple(fields), presence=f"nullif({value} IS NOT NULL, false)")


def adopted(sql: str, duckdb_type: str) -> Value:
    """Return an expression that has a type of DuckDB as a value of the nearest PostgreSQL type."""
    kind = from_duckdb(duckdb_type)
    return Value(sql, kind) if kind.duckdb == duckdb_type or kind == UNKNOWN else typed(sql, kind)
