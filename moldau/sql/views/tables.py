"""Chooses the records of a view that a table shows: all of them, or only the current rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

import numpy as np
import pyarrow as pa

from moldau.client.views.declaration import ViewDeclaration
from moldau.sql.documents.usage import FieldUsage
from moldau.sql.run import QueryRun
from moldau.sql.tables import Origin, Scan, ScannedTable
from moldau.sql.topics.decoding import RecordMask, value_mask
from moldau.sql.topics.latest import NewestRecords
from moldau.sql.topics.table import RECORD_COLUMNS, Reading, TopicBatch, TopicReader, checked_batches
from moldau.sql.views.cache import ViewCache
from moldau.sql.views.inferred_types import inferred_table
from moldau.sql.views.rows import ViewRows
from moldau.sql.views.text_times import TIME_COMPARISON


def view_table(
    run: QueryRun,
    view: ViewDeclaration,
    mask: RecordMask | None,
    reading: Reading,
    cache: ViewCache,
    *,
    is_strict: bool,
) -> ScannedTable:
    """Return a view's topic as a table with the declared columns. See `ViewRows` for `is_strict`."""
    rows = ViewRows(run, view, value_mask(mask), is_strict=is_strict)
    declared = _declared_table(rows, TopicReader(run, view.topic, mask), reading, cache)
    if run.infers_view_types:
        return inferred_table(run, rows, declared, view.columns)
    usage = FieldUsage(run.text)
    used = list(filter(usage.may_use, view.columns))
    # A column that is read only with ->> gives text, so such a query is spared the time for rewriting it.
    read_directly = [column for column in used if usage.names(column, after=r'(?!["\s]*->>)')]
    texts = [column for column in used if str(rows.types[column]) == "VARCHAR"]
    # A mask can give several rows the same key.
    has_key = reading is Reading.TABLE and not value_mask(mask) and view.has_row_keys
    has_key &= set(view.key) <= set(view.columns)
    return replace(
        declared,
        origin=Origin(tuple(view.key)) if has_key else None,
        uses_json=any("JSON" in str(rows.types[column]) for column in read_directly),
        compares_text_times=any(usage.names(column, after=TIME_COMPARISON) for column in texts),
        with_inferred_types=partial(inferred_table, run, rows, declared, used),
    )


def _declared_table(rows: ViewRows, reader: TopicReader, reading: Reading, cache: ViewCache) -> ScannedTable:
    """Return the table of the records that `reading` selects, from the cache if possible."""
    run = reader.run
    view = rows.view
    record_columns = pa.schema([]) if reading is Reading.TABLE else RECORD_COLUMNS
    schema = pa.schema([*rows.schema, *record_columns])
    select = rows.select(record_columns.names, {})
    count = reader.log.offset_count
    batches: Callable[[Scan], Iterator[TopicBatch]]
    if reading in (Reading.NAME, Reading.HISTORY):
        batches = checked_batches(reader, reading, is_view=True)
    elif cached := cache.current_rows(view, reader, rows, schema.names):
        rows.warn_of_masked_columns()
        schema = cached.tables[0].schema if cached.tables else schema  # text may be dictionary-encoded
        return ScannedTable(schema, cached.scan, select, rows=len(cached.ids))
    elif view.has_row_keys:
        newest = NewestRecords(TopicReader(run, view.topic, None), may_be_captured=False)
        batches = newest.batches
        count = newest.count
    else:
        batches = partial(_unretracted, reader)

    def scan(wanted: Scan) -> Iterator[pa.Table]:
        for batch in batches(wanted):
            yield rows.decode(TopicBatch(reader, batch.partition, batch.records), wanted.columns)

    return ScannedTable(schema, scan, select, rows=count)


def _unretracted(reader: TopicReader, scan: Scan) -> Iterator[TopicBatch]:
    """Yield the current rows of a view whose record keys do not identify rows.

    Each retraction removes one record with the same key and value, in any partition.
    """
    retracted: Counter[tuple[bytes | None, bytes | None]] = Counter()
    for batch in reader.batches(Scan(())):
        retracted.update(batch.only(batch.are_retractions()).records.pairs())
    # If there are retractions, ignore the scan's filter. The filter could skip a retracted record, and the retraction
    # would then remove another record with the same key and value.
    for batch in reader.batches(Scan(()) if retracted else scan):
        are_rows = ~batch.are_retractions() & np.array([value is not None for value in batch.records.values])
        for index, pair in enumerate(batch.records.pairs() if retracted else ()):
            if are_rows[index] and retracted[pair]:
                retracted[pair] -= 1
                are_rows[index] = False
        if are_rows.any():
            yield batch.only(are_rows)
