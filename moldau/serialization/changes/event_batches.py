"""Decodes the ordinary change events of a batch by column: inserts, updates, deletes and tombstones.

The module `batches` explains which records are unusual. Truncates, flattened events, and updates that omit a large
value are unusual too.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from itertools import compress
from typing import Annotated, Any, Literal, NamedTuple

import msgspec

from moldau.serialization.changes.batches import BATCH_MIN, Columns, column_of, converted, read_batch, row_struct
from moldau.serialization.changes.column_types import effective_type
from moldau.serialization.changes.column_values import convert_all
from moldau.serialization.changes.events import ChangeEventReader, RowHeaders, omitted_indexes, table_name
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE, PayloadReader

_Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class _Source(msgspec.Struct, gc=False, kw_only=True):
    ts_ms: _Count = 0
    lsn: _Count | None = None
    pos: _Count = 0


class _Envelope(msgspec.Struct, gc=False, kw_only=True):
    op: Literal["c", "r", "u", "d"]
    source: _Source
    after: Any = None
    ts_ms: _Count = 0
    ts_ns: _Count | None = None


_TOMBSTONE = _Envelope(op="d", source=_Source())


class EventColumns(NamedTuple):
    """Change events that either all write a row, or all delete one.

    `places` has the index of each event in its batch. `columns` has the rows' values by field, and is None for deletes.
    `unusual` holds indexes into these lists.
    """

    places: list[int]
    envelopes: list[_Envelope]
    table: str
    columns: Columns | None
    unusual: set[int]

    def orders(self, timestamps: Sequence[int]) -> list[tuple[int, int]]:
        """Return each event's `ChangeEvent.order`. An event without a time is ordered by its record's timestamp."""
        return [
            (event.ts_ms, event.source.lsn or event.ts_ns or event.source.pos) if event.ts_ms else (timestamp, 0)
            for event, timestamp in zip(self.envelopes, timestamps, strict=True)
        ]


def read_events(
    reader: ChangeEventReader, places: list[int], values: list[Any], headers: RowHeaders, renamed: int
) -> Iterator[EventColumns]:
    """Yield the ordinary events among record values with the same headers. `places` has the values' indexes.

    `renamed` is the number of declared renames before these events. The sample is left to `reader`, so that it can
    report the row's layout. If the sample is invalid, raise the errors of `ChangeEventReader.event`.
    """
    if not all(values):
        tombstones = [place for place, value in zip(places, values, strict=True) if value is None]
        yield EventColumns(tombstones, [_TOMBSTONE] * len(tombstones), "", None, set())
        places, values = list(compress(places, values)), list(filter(None, values))
    if len(values) < BATCH_MIN or headers.texts or headers.values:
        return
    first = _first_with_row(reader.read, values)
    sample, types = reader.read(values[first])
    names, source = tuple(sample.get("after") or ()), sample["source"]
    kind = _envelope_struct(names, **{part: source.get(part) for part in ("db", "schema", "table")})
    events = read_batch(reader.read, values, values[first], kind, set())
    events[first] = None
    is_delete = [event and event.op == "d" for event in events]
    has_row = [event and event.op != "d" and event.after for event in events]
    yield EventColumns(
        list(compress(places, is_delete)), list(compress(events, is_delete)), table_name(source), None, set()
    )
    rows, columns, unusual = list(filter(None, has_row)), {}, set[int]()
    row_types = effective_type(types, headers.value_type).of("after")
    for field, name, convert in reader.conversions(names, row_types, headers, renamed):
        cells = column_of(rows, names.index(name))
        unusual.update(omitted_indexes(cells))
        columns[field] = cells if convert is None else converted(cells, convert, partial(convert_all, convert), unusual)
    if columns:
        yield EventColumns(
            list(compress(places, has_row)), list(compress(events, has_row)), table_name(source), columns, unusual
        )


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
