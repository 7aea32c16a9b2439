"""Adds an origin header to records whose bytes may be copied undecoded from another tenant's topic.

The header names that topic. Readers need it to find the right schema, because two tenants may have imported different
schemas under the same id.
"""

from __future__ import annotations

from itertools import repeat

import polars as pl

from moldau.serialization.wire_format import UNIQUE_IDS_FROM
from moldau.streams.columnar.binary import single
from moldau.streams.columnar.headers import headers_column, pack_headers, unpack_headers
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.value_decoders import schema_ids
from moldau.streams.dsl.topology import REGISTRY_FORMATS
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.execution.error_handling import ErrorPolicy

_SMALL_ID = b"\0\0"  # An imported schema id is small, so data with such an id starts with these bytes.


def output_headers(records: RecordColumns, policy: ErrorPolicy, value_type: ValueType) -> pl.Series | None:
    """Return the headers for the output records that are computed from these input records.

    A key or value may be copied undecoded from another tenant's topic. A header that names this topic is then added, so
    that readers can find the schema. Readers ignore the header if a step has changed the bytes.
    """
    origins = policy.origins
    topic = policy.source.topic
    if origins is None:
        return records.headers
    is_raw = value_type.type is bytes and policy.source.format not in REGISTRY_FORMATS
    has_keys = records.keys.null_count() < len(records)
    # Keys may be copied undecoded regardless of the value format.
    copies_keys = has_keys and _has_small_id(records.keys)
    if not (is_raw or copies_keys) or not origins.may_be_foreign(topic):
        return records.headers
    copies_values = is_raw and any(
        isinstance(schema, int) and schema < UNIQUE_IDS_FROM for schema in schema_ids(records)
    )
    if not copies_values and not copies_keys:
        return records.headers
    values = records.values if copies_values else repeat(None)
    cells = repeat(None) if records.headers is None else records.headers.to_list()
    marked = []
    for key, value, cell in zip(records.keys.to_list(), values, cells, strict=False):
        headers = unpack_headers(cell)
        added = origins.added_headers(topic, key, value, headers)
        marked.append(pack_headers([*headers, *added]) if added else cell)
    return headers_column(marked)


def _has_small_id(keys: pl.Series) -> bool:
    """Return whether any key starts like an imported schema id. A comparison rules most batches out without a query."""
    return (keys < single(b"\1")).any() and keys.bin.starts_with(_SMALL_ID).any()
