"""Decodes the ordinary change events of a batch by column: inserts, updates, deletes and tombstones.

`serialization.changes.batches` explains which records are unusual. Truncates, flattened events, and updates that omit a
large value are unusual too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import compress
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import numpy as np

from moldau.serialization.changes.batches import Columns, column_of, converted, read_batch, row_struct
from moldau.serialization.changes.column_types import effective_type
from moldau.serialization.changes.column_values import convert_all
from moldau.serialization.changes.events import ChangeEventReader, RowHeaders, omitted_indexes, table_name
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE, PayloadReader
from moldau.streams.columnar.records import Numbers, RecordColumns

_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Source(msgspec.Struct, gc=False, kw_only=True):
    ts_ms: _Count = 0
    lsn: _Count | None = None
    pos: _Count = 0


class _Envelope(msgspec.Struct, gc=False, kw_only=True):
    op: Literal["c", "r", "u", "d"]
    source: _Source
    ts_ms: _Count = 0
    ts_ns: _Count | None = None


class EventColumns(NamedTuple):
    """Change events that either all write a row, or all delete one.

    `places` has the index of each event in its batch. `columns` has the rows' values by field, and is None for deletes.
    `unusual` holds indexes into `places`.
    """

    places: Numbers
    envelopes: list[_Envelope]
    table: str
    unusual: set[int]
    columns: Columns | None = None


def read_events(
    reader: ChangeEventReader, records: RecordColumns, places: Numbers, headers: RowHeaders
) -> Iterator[EventColumns]:
    """Yield the ordinary events among the records at `places`, which all have these headers.

    The sample is not yielded, because `ChangeEventReader.event` must report its layout. If the sample is invalid, raise
    the same errors as that method.
    """
    if (column := records.value_column(places)).null_count():
        is_null = column.is_null().to_numpy()
        yield EventColumns(places[is_null], [_Envelope(op="d", source=_Source())] * column.null_count(), "", set())
        places = places[~is_null]
    values, renamed = column.drop_nulls().to_list(), reader.count_renames(records.timestamps.min())
    if not values or headers.texts or headers.values or renamed != reader.count_renames(records.timestamps.max()):
        return
    sample, types = reader.read(values[first := _first_with_row(reader.read, values)])
    names, source, table = tuple(sample.get("after") or ()), sample["source"], table_name(sample["source"])
    kind = _envelope_struct(names, **{part: source.get(part) for part in ("db", "schema", "table")})
    events = read_batch(reader.read, values, values[first], kind)
    events[first] = None
    deletes = [index for index, event in enumerate(events) if event and event.op == "d"]
    yield EventColumns(places[deletes], [events[index] for index in deletes], table, set())
    has_row = [event and event.op != "d" and event.after for event in events]
    rows, columns, unusual = list(filter(None, has_row)), {}, set[int]()
    row_types = effective_type(types, headers.value_type).of("after")
    for field, name, convert in reader.conversions(names, row_types, headers, renamed):
        cells = column_of(rows, names.index(name))
        unusual.update(omitted_indexes(cells))
        columns[field] = cells if convert is None else converted(cells, convert, partial(convert_all, convert), unusual)
    if columns:
        yield EventColumns(places[np.fromiter(has_row, bool)], [*compress(events, has_row)], table, unusual, columns)


def _first_with_row(read: PayloadReader, values: Sequence[bytes]) -> int:
    """Return the index of the first event that is readable and is not a delete or truncate, or 0 if there is none."""
    for index, value in enumerate(values):
        with suppress(*UNREADABLE):
            if read(value)[0].get("op") not in ("d", "t"):
                return index
    return 0


@lru_cache(CACHED_SCHEMAS)
def _envelope_struct(columns: tuple[str, ...], **table: str | None) -> type[msgspec.Struct]:
    """Return a Struct for the envelopes of one table. `table` has the fields of `source` that name the table."""
    fields: list[Any] = [(part, None, None) if name is None else (part, Literal[name]) for part, name in table.items()]
    source = msgspec.defstruct("Source", fields, bases=(_Source,), kw_only=True)
    fields = [("source", source), ("after", row_struct(columns) | None, None)]
    return msgspec.defstruct("Envelope", fields, bases=(_Envelope,), kw_only=True)
