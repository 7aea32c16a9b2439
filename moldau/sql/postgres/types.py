"""Maps DuckDB's types to the PostgreSQL types that clients see."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

POSTGRES_PREFIX = "pg:"  # marks PostgreSQL's name of a type in a place that otherwise has DuckDB's name


@dataclass(frozen=True)
class PostgresType:
    """A type of PostgreSQL.

    Attributes:
        oid: The type's number in the protocol and in `pg_type`.
        name: Its name in `pg_type`, such as "int4".
        sql_name: Its name in SQL, such as "integer".
        duckdb_type: The DuckDB type of a parameter that has this type.
        size: The bytes of a value, or -1 if that varies.
        array_oid: The OID of an array of this type, or 0 if this type is an array.
        modifier: The precision and scale of a numeric, packed as in `pg_attribute.atttypmod`. Otherwise it is -1.
        element: The type of the elements, if this type is an array.
    """

    oid: int
    name: str
    sql_name: str
    duckdb_type: str
    size: int
    array_oid: int
    modifier: int = -1
    element: PostgresType | None = None

    @property
    def family(self) -> str:
        """The type's name without its size or "tz". The types of one family are encoded in the same way."""
        return self.name.rstrip("248").removesuffix("tz")

    def array(self) -> PostgresType:
        """Return the type of an array whose elements have this type."""
        names = f"_{self.name}", f"{self.sql_name}[]", f"{self.duckdb_type}[]"
        return PostgresType(self.array_oid, *names, -1, 0, self.modifier, self)


# If several rows have the same DuckDB type, columns get the first of them. The others occur only as parameters.
_SCALARS = (
    PostgresType(16, "bool", "boolean", "BOOLEAN", 1, 1000),
    PostgresType(17, "bytea", "bytea", "BLOB", -1, 1001),
    PostgresType(20, "int8", "bigint", "BIGINT", 8, 1016),
    PostgresType(21, "int2", "smallint", "SMALLINT", 2, 1005),
    PostgresType(23, "int4", "integer", "INTEGER", 4, 1007),
    PostgresType(25, "text", "text", "VARCHAR", -1, 1009),
    PostgresType(114, "json", "json", "JSON", -1, 199),
    PostgresType(700, "float4", "real", "FLOAT", 4, 1021),
    PostgresType(701, "float8", "double precision", "DOUBLE", 8, 1022),
    PostgresType(1082, "date", "date", "DATE", 4, 1182),
    PostgresType(1083, "time", "time without time zone", "TIME", 8, 1183),
    PostgresType(1114, "timestamp", "timestamp without time zone", "TIMESTAMP", 8, 1115),
    PostgresType(1184, "timestamptz", "timestamp with time zone", "TIMESTAMP WITH TIME ZONE", 8, 1185),
    PostgresType(1186, "interval", "interval", "INTERVAL", 16, 1187),
    PostgresType(1700, "numeric", "numeric", "DECIMAL", -1, 1231),
    PostgresType(2950, "uuid", "uuid", "UUID", 16, 2951),
    PostgresType(18, "char", '"char"', "VARCHAR", 1, 1002),
    PostgresType(22, "int2vector", "int2vector", "SMALLINT[]", -1, 1006),
    PostgresType(19, "name", "name", "VARCHAR", 64, 1003),
    PostgresType(26, "oid", "oid", "BIGINT", 4, 1028),
    PostgresType(1042, "bpchar", "character", "VARCHAR", -1, 1014),
    PostgresType(1043, "varchar", "character varying", "VARCHAR", -1, 1015),
    PostgresType(3802, "jsonb", "jsonb", "JSON", -1, 3807),
)
TYPES_BY_OID = {kind.oid: kind for scalar in _SCALARS for kind in (scalar, scalar.array())}
# Only a result column in the postgres dialect has this type. A parameter cannot be decoded from its binary format.
_INET = PostgresType(869, "inet", "inet", "VARCHAR", -1, 1041)
ALL_TYPES = (*TYPES_BY_OID.values(), _INET, _INET.array())
_BY_POSTGRES_NAME = {
    POSTGRES_PREFIX + (f"{kind.element.name}[]" if kind.element else kind.name): kind for kind in ALL_TYPES
}
_BY_DUCKDB_TYPE = {kind.duckdb_type: kind for kind in reversed(_SCALARS)}
# Catalog queries also have these types, which DuckDB lacks.
_BY_DUCKDB_TYPE |= {"CHAR": TYPES_BY_OID[18], "INT2VECTOR": TYPES_BY_OID[22], "OID": TYPES_BY_OID[26]}
# PostgreSQL lacks these types of DuckDB. Each is sent as the nearest type that PostgreSQL has.
_SUBSTITUTES = {
    **dict.fromkeys(("TINYINT", "UTINYINT"), "SMALLINT"),
    "USMALLINT": "INTEGER",
    "UINTEGER": "BIGINT",
    **dict.fromkeys(("UBIGINT", "HUGEINT", "UHUGEINT", "BIGNUM"), "DECIMAL"),
    **dict.fromkeys(("TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS"), "TIMESTAMP"),
    "TIMESTAMPTZ_NS": "TIMESTAMP WITH TIME ZONE",
    **dict.fromkeys(("STRUCT", "TUPLE", "MAP", "UNION", "VARIANT"), "JSON"),
}


def postgres_type(duckdb_type: str) -> PostgresType:
    """Return the PostgreSQL type of a column, given DuckDB's canonical name of its type.

    A list of scalars becomes an array. Other nested values become json, and unknown types become text.
    """
    if duckdb_type in _BY_POSTGRES_NAME:
        return _BY_POSTGRES_NAME[duckdb_type]
    if duckdb_type.endswith("]"):
        element = postgres_type(duckdb_type.rpartition("[")[0])
        return _BY_DUCKDB_TYPE["JSON"] if element.element or element.name == "json" else element.array()
    if decimal := re.fullmatch(r"DECIMAL\((\d+), ?(\d+)\)", duckdb_type):
        return replace(_BY_DUCKDB_TYPE["DECIMAL"], modifier=(int(decimal[1]) << 16 | int(decimal[2])) + 4)
    name = duckdb_type.partition("(")[0]
    return _BY_DUCKDB_TYPE.get(_SUBSTITUTES.get(name, name), _BY_DUCKDB_TYPE["VARCHAR"])
