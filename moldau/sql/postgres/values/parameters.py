"""Decodes the parameters of a Bind message into values for DuckDB."""

from __future__ import annotations

import re
import struct
from decimal import Decimal
from typing import Any

import duckdb
import numpy as np

from moldau.sql.errors import QueryError
from moldau.sql.postgres.protocol.messages import Fields
from moldau.sql.postgres.types import TYPES_BY_OID, PostgresType, postgres_type

_ELEMENT = r'\s*+(?:"((?:[^"\\]|\\.)*)"|([^,{}"]++))\s*+'
_ARRAY = re.compile(rf"\{{({_ELEMENT}(,{_ELEMENT})*)?\}}", re.DOTALL)
_INTEGER_TYPE = re.compile(r"U?((TINY|SMALL|BIG|HUGE)INT|INTEGER)(\[\])?")
_NUMERIC_SIGNS = {0: "", 0x4000: "-"}
_SPECIAL_NUMERICS = {0xC000: "NaN", 0xD000: "Infinity", 0xF000: "-Infinity"}


def parameter_value(engine: duckdb.DuckDBPyConnection, oid: int, content: bytes | None, is_binary: bool) -> Any:
    """Decode a parameter, or raise QueryError. A timestamptz without an offset is read in the engine's time zone."""
    if content is None:
        return None
    if is_binary and oid not in TYPES_BY_OID:
        raise QueryError(f"Invalid Input Error: a binary parameter has the unknown type {oid}; send it as text")
    kind = TYPES_BY_OID.get(oid) or postgres_type("VARCHAR")
    try:
        value = _from_binary(kind, content) if is_binary else _from_text(engine, kind, content.decode())
    except (ValueError, ArithmeticError, KeyError, struct.error) as error:
        raise QueryError(f"Conversion Error: a parameter is not a valid {kind.sql_name}: {error}") from None
    if value == []:
        value = "[]"  # DuckDB ignores the type of an empty Python list
    elif kind.duckdb_type in ("VARCHAR", "DECIMAL", "DECIMAL[]"):
        return value  # a plain string gets its type from the query, and a Decimal has its own precision
    elif kind.duckdb_type == "JSON" and engine.execute("SELECT NOT json_valid(?)", [value]).fetchall()[0][0]:
        return value  # `details.city = $1` is described as JSON, but the client may send plain text
    return duckdb.Value(value, engine.sqltype(kind.duckdb_type))


def inferred_value(engine: duckdb.DuckDBPyConnection, duckdb_type: str, content: bytes | None) -> Any:
    """Decode a text parameter whose type was inferred from its query.

    A number that does not fit an inferred integer type keeps its value. The type may come from a sample of a topic, and
    other records may have fractions.
    """
    kind = postgres_type(duckdb_type)
    if _INTEGER_TYPE.fullmatch(duckdb_type):
        numeric = postgres_type("DECIMAL[]" if kind.element else "DECIMAL")
        value = parameter_value(engine, numeric.oid, content, is_binary=False)
        [(integers,)] = engine.execute(f"SELECT TRY_CAST(? AS {duckdb_type})", [value]).fetchall()
        return duckdb.Value(integers, engine.sqltype(duckdb_type)) if integers == value else value
    if kind.duckdb_type == "JSON" or duckdb_type.endswith("_NS"):
        return parameter_value(engine, 0, content, is_binary=False)  # a string, for a type that PostgreSQL lacks
    return parameter_value(engine, kind.oid, content, is_binary=False)


def _from_text(engine: duckdb.DuckDBPyConnection, kind: PostgresType, text: str) -> Any:
    """Convert PostgreSQL's text format to a value that DuckDB can cast to the parameter's type."""
    if kind.element:
        return [None if item is None else _from_text(engine, kind.element, item) for item in array_elements(text)]
    match kind.family:
        case "numeric":
            return Decimal(text)
        case "int" if "." in text and Decimal(text) % 1:
            raise ValueError(f"{text} has a fraction; cast the parameter to numeric")
        case "bytea":
            return bytes.fromhex(text[2:]) if text.startswith("\\x") else text
        case "date" | "timestamp":
            text = re.sub(r"^(\S+) ([+-][\d:]+)$", r"\1 00:00:00\2", text)  # pgJDBC adds an offset to a date
            text = re.sub(r"^(\S++)(.*) BC", r"\1 (BC)\2", text)
            return engine.execute(f"SELECT ?::{kind.duckdb_type}::VARCHAR", [text]).fetchall()[0][0]
    return text


def array_elements(text: str) -> list[str | None]:
    """Split an array in PostgreSQL's text format into its elements. Raise QueryError if it is invalid."""
    if not _ARRAY.fullmatch(text):
        raise QueryError("Conversion Error: expected an array with one dimension, such as '{1,2}'")
    return [
        None if bare.strip().upper() == "NULL" else re.sub(r"(?s)\\(.)", r"\1", quoted or bare.strip())
        for quoted, bare in re.findall(_ELEMENT, text, re.DOTALL)
    ]


def _from_binary(kind: PostgresType, content: bytes) -> Any:
    """Convert PostgreSQL's binary format to a value that DuckDB can cast to the parameter's type."""
    if kind.element:
        fields = Fields(content)
        dimensions, _has_nulls, oid = struct.unpack("!3i", fields.take(12))
        if dimensions not in (0, 1) or oid != kind.element.oid:
            raise ValueError("expected an array with one dimension")
        length, _first_index = struct.unpack("!2i", fields.take(8)) if dimensions else (0, 1)
        items = [fields.value() for _ in range(length)]
        return [None if item is None else _from_binary(kind.element, item) for item in items]
    if kind.size not in (-1, len(content)) and kind.name != "name":
        raise ValueError(f"expected {kind.size} bytes")
    number = int.from_bytes(content[:8], signed=kind.name != "oid")
    match kind.family:
        case "bool" | "int" | "oid":
            return number
        case "float":  # as text, because DuckDB would turn Python's NaN into NULL
            return str(struct.unpack("!f" if kind.size == 4 else "!d", content)[0])
        case "bytea" | "uuid":
            return content.hex() if kind.name == "uuid" else content
        case "numeric":
            count, weight, sign, scale = struct.unpack_from("!HhHH", content)
            digits = "".join(f"{digit:04}" for digit in struct.unpack(f"!{count}H", content[8:]))
            text = _SPECIAL_NUMERICS.get(sign) or f"{_NUMERIC_SIGNS[sign]}0{digits}e{4 * (weight + 1 - count)}"
            return Decimal(f"{Decimal(text):.{scale}f}")
        case "date" | "timestamp" if abs(number) >= 2 ** (8 * kind.size - 1) - 1:
            return "infinity" if number > 0 else "-infinity"
        case "date" | "timestamp":
            return str(np.datetime64("2000-01-01") + np.timedelta64(number, "D" if kind.name == "date" else "us"))
        case "time":
            minutes, microseconds = divmod(number, 60_000_000)
            return f"{minutes // 60:02}:{minutes % 60:02}:{microseconds / 1e6:09.6f}"
        case "interval":
            return "{} microseconds {} days {} months".format(*struct.unpack("!qii", content))
    return content[1 if kind.name == "jsonb" else 0 :].decode()  # jsonb starts with a version
