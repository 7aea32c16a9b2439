"""Stores the changes that cannot affect a top-N by column. In large groups, these are nearly all changes."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import polars as pl

from moldau.streams.columnar.binary import (
    are_true,
    as_spans,
    binary,
    column_of,
    numbered,
    taken,
    zipped,
)
from moldau.streams.columnar.grouping import Groups
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.operators.over.rows import RowColumns, repeated
from moldau.streams.operators.over.sorted_groups import FIRST_COPY, SECOND_COPY
from moldau.streams.state.keyed_store import KeyedStore


def store_trailing(
    store: KeyedStore,
    rows: RowColumns,
    signs: Numbers,
    groups: Groups,
    prefixes: Sequence[bytes],
    cutoffs: Sequence[bytes | None],
) -> Numbers:
    """Apply the changes after each group's cutoff, and return the indexes of the changes that remain.

    Changes of rows with several copies remain. So does each group's latest change, because it gives the results their
    timestamp. A retraction has the sign -1. `prefixes` has the start of each group's store keys.
    """
    owners = groups.numbers
    stems = zipped(as_spans(prefixes).taken(owners), rows.keys)
    keys = _with_suffix(stems, FIRST_COPY)
    equal = Groups(*numbered(keys))
    is_single = (equal.counts() == 1)[equal.numbers]
    is_trailing = is_single & are_true(keys >= taken(binary(cutoffs), owners))
    times = np.where(is_trailing, rows.times, np.iinfo(np.int64).min)
    is_trailing[groups.extreme_rows(times, is_max=True)] = False

    is_stored = store.get_column(keys).sizes >= 0
    inserts = np.flatnonzero(is_trailing & ~is_stored & (signs > 0))
    deletes = np.flatnonzero(is_trailing & is_stored & (signs < 0))
    deletes = deletes[store.get_column(_with_suffix(stems.taken(deletes), SECOND_COPY)).sizes < 0]
    applied = np.append(inserts, deletes)
    data, begins, sizes = rows.encoded(inserts)
    values = ValueSpans(data, np.append(begins, np.zeros_like(deletes)), np.append(sizes, np.full_like(deletes, -1)))
    store.put_column(taken(keys, applied), values)

    remains = (equal.sums(signs) != 0)[equal.numbers]
    remains[applied] = False
    return np.flatnonzero(remains)


def _with_suffix(stems: ValueSpans, suffix: bytes) -> pl.Series:
    return column_of(zipped(stems, repeated(suffix, len(stems.sizes))))
