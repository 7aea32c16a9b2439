"""Stores a row's timestamp and headers in front of its value, for later steps that read them.

    mark (16 bytes) | timestamp (i64) | size of the headers (u32) | headers, as `pack_headers` writes them | value

The timestamp is 0 if no step reads it. A value without the mark has no stored metadata.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Sequence

import polars as pl

from moldau.streams.columnar.batch import ROW_HEADERS, ROW_TIME, row_metadata
from moldau.streams.columnar.binary import single
from moldau.streams.columnar.headers import pack_headers, unpack_headers
from moldau.streams.dsl.row_metadata import EVERYTHING, HEADER, TIMESTAMP

_MARK = b"\xc1\xffmoldau.row.1\xff\xc1"  # No JSON, UTF-8 or msgpack value starts with these bytes.
_HEAD = struct.Struct(">16sqI")


def metadata_prefixes(frame: pl.DataFrame, parts: Collection[str]) -> list[bytes]:
    """Encode each record's timestamp and headers as a prefix for its stored value.

    `parts` selects what is stored: the timestamp, individual headers, or everything.
    """
    times, headers = (column.to_list() for column in row_metadata(frame))
    if EVERYTHING not in parts:
        times = times if TIMESTAMP in parts else [0] * frame.height
        read = {
            cell: pack_headers(header for header in unpack_headers(cell) if HEADER + header[0] in parts)
            for cell in set(headers)
        }
        headers = [read[cell] for cell in headers]
    return [
        _HEAD.pack(_MARK, time, len(cell or b"")) + (cell or b"") for time, cell in zip(times, headers, strict=True)
    ]


def with_metadata(frame: pl.DataFrame, column: str, parts: Collection[str]) -> pl.DataFrame:
    """Prefix the values in `column` with their metadata. Nulls and already prefixed values stay unchanged."""
    if not parts:
        return frame
    pairs = zip(metadata_prefixes(frame, parts), frame[column].to_list(), strict=True)
    values = [value if value is None or value.startswith(_MARK) else prefix + value for prefix, value in pairs]
    return frame.with_columns(pl.Series(column, values, pl.Binary))


def plain_value(stored: bytes) -> bytes:
    """Return a stored value without its metadata prefix."""
    return stored[_HEAD.size + _HEAD.unpack_from(stored)[2] :] if stored.startswith(_MARK) else stored


def plain_values(stored: pl.Series) -> pl.Series:
    """Return a column of stored values without their metadata prefixes."""
    if not (stored >= single(_MARK)).any():
        return stored
    return pl.Series([value and plain_value(value) for value in stored.to_list()], dtype=pl.Binary)


def metadata_columns(stored: Sequence[bytes]) -> list[pl.Series]:
    """Extract the columns ROW_TIME and ROW_HEADERS from a non-empty list of stored values."""
    times, headers = zip(*map(_metadata, stored), strict=True)
    return [pl.Series(ROW_TIME, times, pl.Int64), pl.Series(ROW_HEADERS, headers, pl.Binary)]


def _metadata(stored: bytes) -> tuple[int | None, bytes | None]:
    if not stored.startswith(_MARK):
        return None, None
    _, time, size = _HEAD.unpack_from(stored)
    return time, stored[_HEAD.size : _HEAD.size + size] or None
