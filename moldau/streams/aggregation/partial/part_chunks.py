"""Packs many partial aggregates into one record of a table's repartition topic.

    Key       Value
    "chunk"   a msgpack array [5, Arrow IPC stream with the columns of `Aggregator.repartition_schema`]

A chunk is cheaper per row but has a fixed cost, so small commits still write one record per row.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
import polars as pl

from moldau.streams.dsl.column_layout import CellOrder
from moldau.streams.state.formats.shuffle_format import frame_from_bytes, frame_to_bytes, row_bytes

CHUNK_KEY = b"chunk"
ROWS_MIN = 64  # Chunks are used only with at least this many rows per target partition.
CHUNK_TAG = 5

_CHUNK_BYTES = 1 << 18
_decode = msgspec.msgpack.Decoder(tuple[int, bytes]).decode


def chunk_rows(parts: pl.DataFrame) -> int:
    """Return how many of these partial aggregates fit into a chunk."""
    return max(1, _CHUNK_BYTES // row_bytes(parts))


def encode_chunk(parts: pl.DataFrame) -> bytes | None:
    """Encode partial aggregates as one record value. Return None if it would be too large."""
    data = frame_to_bytes(parts)
    return msgspec.msgpack.encode((CHUNK_TAG, data)) if len(data) <= 2 * _CHUNK_BYTES else None


def decode_chunk(
    value: bytes, schema: dict[str, pl.DataType], order: CellOrder, optional: Sequence[str] = ()
) -> pl.DataFrame:
    """Decode a chunk of partial aggregates. Raise msgspec.ValidationError if its types differ from `schema`.

    Older chunks lack the `optional` columns, which are filled with nulls.
    """
    parts = frame_from_bytes(_decode(value)[1])
    if order.is_edited:
        columns = zip(schema.items(), order.from_stored(parts.get_columns()), strict=True)
        parts = parts.select(
            (cells if isinstance(cells, pl.Series) else pl.lit(cells, dtype)).alias(name)
            for (name, dtype), cells in columns
        )
    elif parts.width + len(optional) == len(schema):
        for name in optional:
            parts.insert_column(list(schema).index(name), pl.Series(name, dtype=schema[name]).clear(parts.height))
    if parts.dtypes != list(schema.values()):
        raise msgspec.ValidationError(f"expected the columns {list(schema.values())}, got {parts.dtypes}")
    parts.columns = list(schema)
    return parts
