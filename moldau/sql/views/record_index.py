"""Finds out which records of a view are its current rows, without decoding their values.

An index is a matrix of integers: `index[ID]` has the id of each record, `index[PARTITION]` its partition, and so on. It
has hashes instead of keys and values, so it holds no field that a mask hides.

This module must select the same rows as `tables.py`. It uses NumPy, because the overhead of a polars call is too high
for a few records.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import polars as pl
import pyarrow as pa

from moldau.sql.filters import Mask
from moldau.sql.topics.revisions import revisions
from moldau.sql.topics.table import KEY, TopicBatch
from moldau.streams.columnar.records import Numbers

# Only the records of one group can replace or retract each other. GROUP and GROUP_LOW form a 128-bit hash of the key.
# If keys do not identify rows, the hash also covers the value. CONTENT is a hash of the value.
ID, PARTITION, TIMESTAMP, REVISION, KIND, GROUP, GROUP_LOW, CONTENT = _FIELDS = range(8)
EMPTY_INDEX: Numbers = np.zeros((len(_FIELDS), 0), np.int64)

_TOMBSTONE, _ROW, _RETRACTION = range(3)  # the values of KIND


def record_ids(batch: TopicBatch) -> Numbers:
    """Return a number for each record that is unique in the topic, and that grows with the offset."""
    return batch.records.offsets * batch.reader.log.snapshot.partition_count + batch.partition


def index_of(batches: Sequence[TopicBatch], *, has_row_keys: bool) -> Numbers:
    """Build the index of some unmasked batches."""
    if not batches:
        return EMPTY_INDEX
    keys = pa.concat_arrays([batch.fixed(KEY) if has_row_keys else batch.records.keys.to_arrow() for batch in batches])
    values = pl.concat([batch.records.value_column(np.arange(len(batch))) for batch in batches])
    columns = [pl.Series(keys).to_frame()] * 2 + [values.to_frame()] * 2
    hashes = np.array([column.hash_rows(seed).to_numpy() for seed, column in enumerate(columns)]).view(np.int64)
    are_rows = ((values != pl.Series([b"null"])) if has_row_keys else values.is_not_null()).to_numpy().astype(np.bool_)
    kinds = np.where(np.concatenate([batch.are_retractions() for batch in batches]), _RETRACTION, are_rows)
    places = [
        [record_ids(batch), np.full(len(batch), batch.partition), batch.records.timestamps, revisions(batch).to_numpy()]
        for batch in batches
    ]
    return np.vstack([np.hstack(places), kinds, hashes[:2] if has_row_keys else hashes[:2] ^ hashes[2:], hashes[2]])


def compacted(index: Numbers, *, has_row_keys: bool) -> Numbers:
    """Remove duplicates, and the records that a later record has replaced in their partition."""
    if not has_row_keys:
        return _last_of_each(index, [index[ID]], [])
    retracted_content = index[CONTENT] * (index[KIND] == _RETRACTION)  # a retraction replaces only an equal retraction
    return _last_of_each(index, [index[GROUP], index[GROUP_LOW], index[PARTITION], retracted_content], [ID])


def current_ids(index: Numbers, *, has_row_keys: bool) -> Numbers:
    """Return the ids of the records that are current rows. The index must have all records of its groups."""
    index = compacted(index, has_row_keys=has_row_keys)
    rows = index[:, index[KIND] != _RETRACTION]
    if has_row_keys:
        rows = _last_of_each(rows, [rows[GROUP], rows[GROUP_LOW]], [TIMESTAMP, REVISION, PARTITION])
    retractions: dict[tuple[int, ...], list[Numbers]] = {}
    for retraction in index[:, index[KIND] == _RETRACTION].T:
        retractions.setdefault(tuple(retraction[GROUP:]), []).append(retraction)
    are_current: Mask = rows[KIND] == _ROW
    for place in np.flatnonzero(np.isin(rows[GROUP], [group for group, *_ in retractions])):
        matching = retractions.get(tuple(rows[GROUP:, place]), [])
        if any(not has_row_keys or _is_after(retraction, rows[:, place]) for retraction in matching):
            are_current[place] = False
            matching.pop()  # a retraction removes only one row
    return np.asarray(rows[ID, are_current])


def _is_after(record: Numbers, other: Numbers) -> bool:
    """Compare two records by offset if they share a partition, or else by timestamp and revision."""
    order = [ID] if record[PARTITION] == other[PARTITION] else [TIMESTAMP, REVISION]
    return tuple(record[order]) > tuple(other[order])


def _last_of_each(index: Numbers, keys: list[Numbers], order: list[int]) -> Numbers:
    """Among the records that are equal in all `keys`, keep only the record that is last by the fields in `order`."""
    places = np.lexsort([*keys, *(index[field] for field in order)][::-1])
    are_last = np.append(np.any([np.diff(key[places]) != 0 for key in keys], axis=0), True)
    return np.asarray(index.take(places[are_last[: len(places)]], axis=1))


def places_of(numbers: Numbers, wanted: Numbers) -> Numbers:
    """Return the positions of the numbers that are in `wanted`. It is faster than `isin` if `wanted` is short."""
    may_be_wanted = np.zeros(1 << 16, np.bool_)
    may_be_wanted[wanted.astype(np.uint16)] = True
    places = np.flatnonzero(may_be_wanted.take(numbers.astype(np.uint16)))
    return places[np.isin(numbers[places], wanted)]
