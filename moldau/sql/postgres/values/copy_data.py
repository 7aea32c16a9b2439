"""Encodes the rows of a result as the CopyData messages of `COPY ... TO STDOUT`, with one message for each row."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import duckdb
import pyarrow as pa
import pyarrow.compute as pc

from moldau.sql.postgres.protocol.copy_statement import CopyOptions
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.messages import message
from moldau.sql.postgres.values.rows import encoded_columns, messages, tuples
from moldau.sql.result import Result

_COPY_DATA = b"d"
_BINARY_HEADER = b"PGCOPY\n\xff\r\n\0" + bytes(8)  # the signature, the flags and the length of an extension
_BINARY_TRAILER = b"\xff\xff"
# The backslash comes first, because the other replacements add backslashes.
_TEXT_ESCAPES = {"\\": "\\", "\b": "b", "\f": "f", "\n": "n", "\r": "r", "\t": "t", "\v": "v"}


def copy_data(engine: duckdb.DuckDBPyConnection, result: Result, options: CopyOptions) -> Iterator[bytes]:
    """Yield the CopyData messages of a result, in batches. The engine must come from `open_converter`."""
    is_binary = options.format == "binary"
    batches = encoded_columns(engine, result, [is_binary] * len(result.columns))
    if is_binary:
        yield from _binary_data(batches)
        return
    for name in options.force_quote:
        if name != "*" and name not in result.columns:
            raise PostgresError(SqlState.UNKNOWN_COLUMN, f'the column "{name}" of FORCE_QUOTE is not in the result')
    if options.has_header:
        names = [pa.array([name.encode()]) for name in result.columns]
        yield _lines(names, options, [False] * len(names))
    forced = ["*" in options.force_quote or name in options.force_quote for name in result.columns]
    for columns in batches:
        yield _lines(columns, options, forced)


def _binary_data(batches: Iterator[list[pa.Array]]) -> Iterator[bytes]:
    """Yield the binary format. Drivers expect its header in the same message as the first row."""
    header = _BINARY_HEADER
    for rows in map(tuples, batches):
        if header and len(rows):
            yield message(_COPY_DATA, header, rows[0].as_py())
            yield messages(_COPY_DATA, rows[1:])
            header = b""
        else:
            yield messages(_COPY_DATA, rows)
    yield message(_COPY_DATA, header, _BINARY_TRAILER)


def _lines(columns: Sequence[pa.Array], options: CopyOptions, forced: Sequence[bool]) -> bytes:
    """Encode rows as text or CSV. `forced` says for each column whether CSV always quotes it."""
    fields = []
    for column, is_forced in zip(columns, forced, strict=True):
        if options.format == "text":
            field = _escaped(column, options.delimiter)
        elif is_forced:
            field = _quoted(column, options)
        else:
            field = pc.if_else(_needs_quotes(column, options, len(columns)), _quoted(column, options), column)
        fields.append(field.fill_null(options.null.encode()))
    lines = pc.binary_join_element_wise(*fields, options.delimiter.encode())
    return messages(_COPY_DATA, pc.binary_join_element_wise(lines, b"\n", b""))


def _escaped(column: pa.Array, delimiter: str) -> pa.Array:
    escapes = dict(_TEXT_ESCAPES)
    escapes.setdefault(delimiter, delimiter)
    if pc.any(_contains_any(column, "".join(escapes))).as_py():
        for character, letter in escapes.items():
            column = pc.replace_substring(column, character, "\\" + letter)
    return column


def _quoted(column: pa.Array, options: CopyOptions) -> pa.Array:
    if options.escape != options.quote:
        column = pc.replace_substring(column, options.escape, options.escape * 2)
    column = pc.replace_substring(column, options.quote, options.escape + options.quote)
    return pc.binary_join_element_wise(options.quote.encode(), column, options.quote.encode(), b"")


def _needs_quotes(column: pa.Array, options: CopyOptions, column_count: int) -> pa.Array:
    """Return for each value whether a reader of CSV would misread it without quotes."""
    reserved = [options.null.encode()]
    if column_count == 1:
        reserved.append(rb"\.")  # alone on a line, this marks the end of the data
    has_special_character = _contains_any(column, "\r\n" + options.delimiter + options.quote)
    return pc.or_(has_special_character, pc.is_in(column, pa.array(reserved)))


def _contains_any(column: pa.Array, characters: str) -> pa.Array:
    codes = "".join(rf"\x{ord(character):02x}" for character in characters)
    return pc.match_substring_regex(column, f"[{codes}]")
