"""Handles schema ids that a serializer has put into headers, instead of in front of the data."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import polars as pl

from moldau.serialization.wire_format import KEY_HEADER, VALUE_HEADER, schema_in
from moldau.streams.columnar.headers import headers_column, last_values, pack_headers, unpack_headers
from moldau.streams.columnar.records import RecordColumns


def with_schema_prefixes(records: RecordColumns, *, of_keys: bool, of_values: bool) -> RecordColumns:
    """Move schema ids from the headers to the front of the keys and values.

    The headers are removed. Otherwise the program's output records, which have other schemas, would inherit them.
    """
    wanted = [KEY_HEADER] * of_keys + [VALUE_HEADER] * of_values
    names = list(filter(records.may_have_header, wanted))
    if not names or (headers := records.headers) is None:
        return records
    keys, values = records.keys, records.values
    if KEY_HEADER in names:
        keys = pl.Series(_prefixed(keys.to_list(), last_values(headers, KEY_HEADER)), dtype=pl.Binary)
    if VALUE_HEADER in names:
        values = _prefixed(values, last_values(headers, VALUE_HEADER))
    others = without_headers(headers, names.__contains__)
    return RecordColumns(keys, values, records.timestamps, records.offsets, headers=others)


def without_headers(headers: pl.Series, is_removed: Callable[[str], bool]) -> pl.Series | None:
    cells = headers.to_list()
    kept = {cell: pack_headers(pair for pair in unpack_headers(cell) if not is_removed(pair[0])) for cell in set(cells)}
    return headers_column([kept[cell] for cell in cells])


def _prefixed(payloads: Sequence[bytes | None], prefixes: pl.Series) -> list[bytes | None]:
    """Put each valid schema id in `prefixes` in front of its payload."""
    valid = {prefix for prefix in prefixes.unique().to_list() if prefix and schema_in(prefix) is not None}
    pairs = zip(prefixes.to_list(), payloads, strict=True)
    return [prefix + data if data is not None and prefix in valid else data for prefix, data in pairs]
