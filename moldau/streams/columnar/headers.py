"""A record's headers pass through stateless steps and repartitions, and reach its dead letter.

The result of a stream's join has the headers of the left record. The results of aggregations do not have the headers of
their input. Outputs omit `__value_schema_id`, which describes the input's bytes. With tracing, the program's
`traceparent` replaces that of the input.

Implementation:

A record's headers as one cell: the bytes that follow its value in a Kafka record, or None if it has none.

varint count, then for each header: varint length, name, varint length (-1 for null), value
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import polars as pl

from moldau.core.protocol.primitives import read_zigzag, zigzag

Header = tuple[str, bytes | None]


def pack_headers(headers: Iterable[tuple[str, str | bytes | None]]) -> bytes | None:
    """Raises TypeError."""
    parts = []
    for name, value in headers:
        if not isinstance(name, str) or not isinstance(value, str | bytes | None):
            raise TypeError(f"a header is a str and a str, bytes or None, not {name!r} and {type(value).__name__}")
        parts.append(_sized(name.encode()) + _sized(value.encode() if isinstance(value, str) else value))
    return zigzag(len(parts)) + b"".join(parts) if parts else None


def unpack_headers(cell: bytes | None) -> list[Header]:
    if cell is None:
        return []
    count, at = read_zigzag(cell, 0)
    found = []
    for _ in range(count):
        size, at = read_zigzag(cell, at)
        name = cell[at : at + size].decode(errors="replace")
        size, at = read_zigzag(cell, at + size)
        found.append((name, None if size < 0 else cell[at : at + size]))
        at += max(size, 0)
    return found


def headers_column(cells: Sequence[bytes | None]) -> pl.Series | None:
    """None if no record has headers."""
    return pl.Series(cells, dtype=pl.Binary) if any(cells) else None


def last_values(headers: pl.Series, name: str) -> pl.Series:
    """The value of the last header called `name` in each cell."""
    if headers.null_count() == len(headers):
        return headers
    cells = headers.to_list()
    values = {cell: dict(unpack_headers(cell)).get(name) for cell in set(cells)}
    return pl.Series([values[cell] for cell in cells], dtype=pl.Binary)


def _sized(data: bytes | None) -> bytes:
    return b"\1" if data is None else zigzag(len(data)) + data
