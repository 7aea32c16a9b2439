"""Encodes the rows of a result as DataRow messages.

DuckDB and Arrow convert whole columns to PostgreSQL's formats and join them. Python never handles a single row.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import duckdb
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from moldau.sql.postgres.types import POSTGRES_PREFIX, PostgresType, postgres_type
from moldau.sql.result import Result

# A cast to BIT gives the big-endian bytes of a number.
# A binary numeric has four 16-bit fields (digit count, weight, sign and scale), and then its digits in base 10,000.
# A binary inet has four bytes (family, netmask bits, a flag for cidr and the address's size), and then the address.
_MACROS = r"""
CREATE MACRO bytes2(x) AS x::SMALLINT::BIT::BLOB;
CREATE MACRO bytes4(x) AS x::INTEGER::BIT::BLOB;
CREATE MACRO bytes8(x) AS x::BIGINT::BIT::BLOB;
CREATE MACRO joined(blobs) AS unhex(array_to_string([hex(part) FOR part IN blobs], ''));
CREATE MACRO with_length(x) AS coalesce(bytes4(octet_length(x)) || x, bytes4(-1));
CREATE MACRO array_element(x) AS CASE WHEN regexp_matches(x, '(?i)^(null)?$|[{},"\\\s\v]')
    THEN '"' || regexp_replace(x, '["\\]', '\\\0', 'g') || '"' ELSE coalesce(x, 'NULL') END;
CREATE MACRO digit_count(x) AS (length(x) + 3) // 4;
CREATE MACRO binary_numeric(is_negative, whole, fraction) AS
    bytes2(digit_count(whole) + digit_count(fraction)) || bytes2(digit_count(whole) - 1)
    || bytes2(is_negative::INTEGER << 14) || bytes2(length(fraction)) || joined([bytes2(digit) FOR digit IN
        regexp_extract_all(lpad(whole, 4 * digit_count(whole)::INTEGER, '0') || fraction || '000', '....')]);
CREATE MACRO ipv4_hex(x) AS array_to_string([printf('%02x', octet::INTEGER) FOR octet IN split(x, '.')], '');
CREATE MACRO groups_hex(x) AS array_to_string([if('.' IN part, ipv4_hex(if('.' IN part, part, '0')), lpad(part, 4, '0'))
    FOR part IN split(x, ':') IF part <> ''], '');
CREATE MACRO binary_inet(host, bits) AS unhex(CASE WHEN ':' IN host
    THEN printf('03%02x0010', coalesce(bits::INTEGER, 128))
        || rpad(groups_hex(split_part(host, '::', 1)), 32 - length(groups_hex(split_part(host, '::', 2)))::INTEGER, '0')
        || groups_hex(split_part(host, '::', 2))
    ELSE printf('02%02x0004', coalesce(bits::INTEGER, 32)) || groups_hex(host) END);
"""
# These tables have an expression for each type that needs more than a cast to text. {0} is the value.
_TEXT = {
    "bool": "left({0}::VARCHAR, 1)",
    "bytea": r"'\x' || lower(hex({0}))",
    "float": r"if(isnan({0}), 'NaN', replace(regexp_replace({0}::VARCHAR, '\.0$', ''), 'inf', 'Infinity'))",
    "numeric": r"regexp_replace({0}::VARCHAR, '^(-?)\.', '\10.')",
    "int2vector": "array_to_string({0}, ' ')",
    "interval": "replace({0}::VARCHAR, 'month', 'mon')",
    **dict.fromkeys(("date", "timestamp"), r"regexp_replace({0}::VARCHAR, ' \(BC\)(.*)', '\1 BC')"),
}
_BINARY = {
    **dict.fromkeys(("bool", "int", "float"), "{0}::BIT::BLOB"),
    **dict.fromkeys(("bytea", "uuid"), "{0}::BLOB"),
    "numeric": "binary_numeric({0} ^@ '-', ltrim(split_part({0}, '.', 1), '-0'), split_part({0}, '.', 2))",
    "date": "bytes4(if(isinf({0}), if({0} = 'infinity', 2147483647, -2147483648), {0} - DATE '2000-01-01'))",
    "inet": "binary_inet(split_part({0}, '/', 1), nullif(split_part({0}, '/', 2), ''))",
    "oid": "{0}::UINTEGER::BIT::BLOB",
    "int2vector": """bytes4(1) || bytes4(0) || bytes4(21) || bytes4(len({0})) || bytes4(0)
        || joined([with_length(bytes2(item)) FOR item IN {0}])""",
    "jsonb": "encode(chr(1) || {0}::VARCHAR)",  # the first byte is the format's version
    "time": "bytes8(epoch_us({0}))",
    "timestamp": """bytes8(if(isinf({0}), if({0} = 'infinity', 9223372036854775807, -9223372036854775808),
        epoch_us({0}) - epoch_us(DATE '2000-01-01')))""",
    "interval": """bytes8((hour({0}) * 60 + minute({0})) * 60_000_000 + microsecond({0}))
        || bytes4(day({0})) || bytes4(year({0}) * 12 + month({0}))""",
}


def open_converter() -> duckdb.DuckDBPyConnection:
    """Open an empty DuckDB database for converting values."""
    return duckdb.connect(config={"threads": 1, "enable_external_access": False}).execute(_MACROS)


def data_rows(engine: duckdb.DuckDBPyConnection, result: Result, binary: Sequence[bool]) -> Iterator[bytes]:
    """Yield the DataRow messages of a result, in batches.

    `binary` says for each column whether it is sent in the binary format. The engine must come from `open_converter`.
    """
    for columns in encoded_columns(engine, result, binary):
        yield messages(b"D", tuples(columns))


def encoded_columns(
    engine: duckdb.DuckDBPyConnection, result: Result, binary: Sequence[bool]
) -> Iterator[list[pa.Array]]:
    """Yield the columns of each batch of a result, with each value in PostgreSQL's text or binary format."""
    names = [f"c{index}" for index in range(len(binary))]
    expressions = ", ".join(map(_column_expression, names, result.types, binary))
    # Convert with Arrow alone if it can format all columns. Converting in DuckDB takes milliseconds, even for one row.
    is_plain = not any(binary) and all(map(_has_plain_text, result.schema.types))
    for batch in result.batches():
        if is_plain:
            rows = pa.table([column.cast(pa.string()).cast(pa.binary()) for column in batch.columns], names=names)
        else:
            rows = engine.from_arrow(pa.table(batch.columns, names=names)).project(expressions).to_arrow_table()
        for encoded in rows.to_batches():
            yield encoded.columns


def tuples(columns: Sequence[pa.Array]) -> pa.Array:
    """Join encoded columns into rows. A row has the number of its values, and then each value's length and bytes."""
    fields = [part for column in columns for part in (_lengths(column), column)]
    return pc.binary_join_element_wise(len(columns).to_bytes(2), *fields, b"", null_handling="replace")


def messages(kind: bytes, contents: pa.Array) -> bytes:
    """Return one message of this type for each of the contents."""
    framed = pc.binary_join_element_wise(kind, _lengths(contents, extra=4), contents, b"")
    return bytes(pc.binary_join(pa.ListArray.from_arrays([0, len(framed)], framed), b"")[0].as_py())


def _has_plain_text(kind: pa.DataType) -> bool:
    """Return whether Arrow writes this type as PostgreSQL does. Arrow uses an exponent for numbers below 0.000001."""
    return bool(pa.types.is_integer(kind) or kind == pa.string() or (pa.types.is_decimal(kind) and kind.scale <= 6))


def _lengths(values: pa.Array, extra: int = 0) -> pa.Array:
    """Return each value's length plus `extra` as four bytes. The length of NULL is -1."""
    lengths = (np.from_dlpack(pc.binary_length(values).fill_null(-1)) + extra).astype(">i4")
    return pa.Array.from_buffers(pa.binary(4), len(values), [None, pa.py_buffer(lengths)]).cast(pa.binary())


def _column_expression(name: str, duckdb_type: str, is_binary: bool) -> str:
    """Return the SQL expression that converts a column to the bytes that the client receives."""
    kind = postgres_type(duckdb_type)
    if kind.name == "json" and duckdb_type != "JSON":
        value = f"to_json({name}::{duckdb_type})"
    else:  # a numeric is encoded from its text, because it can have more digits than a DECIMAL
        value = f"{name}::{kind.duckdb_type.replace('DECIMAL', 'VARCHAR')}"
    if is_binary:
        return _binary(value, kind)
    text = _text(value, kind)
    if duckdb_type.startswith(f"{POSTGRES_PREFIX}interval"):
        # PostgreSQL writes -1 as a plural, and a plus after a negative part.
        text = rf"regexp_replace({text}, '-1 (year|mon|day)\b', '\0s', 'g')"
        text = rf"regexp_replace({text}, '(-\d+ [a-z]+ )(\d)', '\1+\2', 'g')"
    return f"encode({text})"


def _text(value: str, kind: PostgresType) -> str:
    if kind.element is None:
        return _TEXT.get(kind.family, "{0}::VARCHAR").format(value)
    return f"'{{' || array_to_string([array_element({_text('item', kind.element)}) FOR item IN {value}], ',') || '}}'"


def _binary(value: str, kind: PostgresType) -> str:
    if kind.element is None:
        return _BINARY.get(kind.family, "encode({0}::VARCHAR)").format(value)
    # An array has its number of dimensions, a flag for NULLs, the element type, its length and its first index.
    return f"""bytes4(len({value}) > 0) || bytes4(list_count({value}) < len({value})) || bytes4({kind.element.oid})
        || if(len({value}) > 0, bytes4(len({value})) || bytes4(1), ''::BLOB)
        || joined([with_length({_binary("item", kind.element)}) FOR item IN {value}])"""
