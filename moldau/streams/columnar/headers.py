"""Packs a record's headers into one column cell, and unpacks them.

The cell is None if the record has no headers. Otherwise it holds the bytes that follow the value in a Kafka record:

    varint count, then for each header: varint length, name, varint length (-1 for null), value
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import polars as pl

from moldau.core.protocol.primitives import read_zigzag, zigzag

Header = tuple[str, bytes | None]


def pack_headers(headers: Iterable[tuple[str, str | bytes | None]]) -> bytes | None:
    """Encode headers in Kafka's record format, or return None if there are none. Raise TypeError on bad types."""
    parts = []
    for name, value in headers:
        if not isinstance(name, str) or not isinstance(value, str | bytes | None):
            raise TypeError(
                f"a header needs a str name and a str, bytes or None value, not {name!r} and {type(value).__name__}"
            )
        parts.append(_sized(name.encode()) + _sized(value.encode() if isinstance(value, str) else value))
    return zigzag(len(parts)) + b"".join(parts) if parts else None


def unpack_headers(cell: bytes | None) -> list[Header]:
    if cell is None:
        return []
    count, at = read_zigzag(cell, 0)
    headers = []
    for _ in range(count):
        size, at = read_zigzag(cell, at)
        name = cell[at : at + size].decode(errors="replace")
        size, at = read_zigzag(cell, at + size)
        headers.append((name, None if size < 0 else cell[at : at + size]))
        at += max(size, 0)
    return headers


def headers_column(cells: Sequence[bytes | None]) -> pl.Series | None:
    """Return packed headers as a column, or None if no record has headers."""
    return pl.Series(cells, dtype=pl.Binary) if any(cells) else None


def last_values(headers: pl.Series, name: str) -> pl.Series:
    """Return the value of each record's last header called `name`."""
    if headers.null_count() == len(headers):
        return headers
    cells = headers.to_list()
    values = {cell: dict(unpack_headers(cell)).get(name) for cell in set(cells)}
    return pl.Series([values[cell] for cell in cells], dtype=pl.Binary)


def _sized(data: bytes | None) -> bytes:
    """Encode bytes with a varint length prefix. None is encoded as the length -1."""
    return b"\1" if data is None else zigzag(len(data)) + data
