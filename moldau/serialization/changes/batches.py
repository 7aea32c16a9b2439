"""Decodes batches of similar records by column, with the same results as the readers of single records.

One record of a batch serves as a sample. A record is *unusual* if it differs from the sample in its schema, table or
column names, or if it is invalid. These functions report no errors. They add the index of an unusual record to the set
`unusual`, and its results are then meaningless. The caller passes the unusual records to the reader of single records.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from operator import attrgetter, itemgetter
from types import NoneType
from typing import Any

import msgspec

from moldau.serialization.changes.column_types import ColumnType, effective_type
from moldau.serialization.changes.column_values import Conversion
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE, PayloadReader, schema_prefix

Columns = dict[str, list[Any]]
# A shortcut converts a non-empty list of values of one class. It returns None or raises if it cannot convert them all.
Shortcut = Callable[[list[Any]], Iterable[Any] | None]

BATCH_MIN = 16  # Fewer records than this are faster to decode one by one.


def mapped(function: Conversion, values: Iterable[Any], unusual: set[int], default: Any = None) -> list[Any]:
    """Apply a function to each value. If it raises, the value is unusual, and its result is `default`."""
    results: list[Any] = []
    calls = map(function, values)
    while True:
        with suppress(*UNREADABLE):
            results.extend(calls)  # After an error, the list keeps the earlier results, and `calls` can continue.
            return results
        unusual.add(len(results))
        results.append(default)


def converted(values: list[Any], convert: Conversion, shortcut: Shortcut, unusual: set[int]) -> list[Any]:
    """Convert the non-null values of a column with `shortcut` if possible, and otherwise with `convert`."""
    classes = set(map(type, values))
    present = [value for value in values if value is not None] if NoneType in classes else values
    with suppress(*UNREADABLE):
        if len(classes - {NoneType}) == 1 and (results := shortcut(present)) is not None:
            if results is present:
                return values
            cells = iter(results)
            return list(cells) if present is values else [None if value is None else next(cells) for value in values]
    return mapped(lambda value: None if value is None else convert(value), values, unusual)


@lru_cache(CACHED_SCHEMAS)
def row_struct(names: tuple[str, ...]) -> type[msgspec.Struct]:
    """Return a Struct for objects with exactly these names. Raise ValueError if msgspec does not support a name."""
    attributes = {f"column{index}": name for index, name in enumerate(names)}
    return msgspec.defstruct("Row", list(attributes), rename=attributes, forbid_unknown_fields=True, gc=False)


def column_of(rows: Iterable[Any], index: int) -> list[Any]:
    """Return a column of rows whose class is a `row_struct`."""
    return list(map(attrgetter(f"column{index}"), rows))


def read_batch(read: PayloadReader, batch: Sequence[Any], sample: bytes, kind: Any, unusual: set[int]) -> list[Any]:
    """Decode keys or values that have the schema of `sample` as the type `kind`. An unusual one becomes None."""
    if not sample.startswith(b"{"):
        readers = {read(sample)[1]: kind}  # The lookup fails for every other schema.
        payloads = mapped(read, batch, unusual)
        return mapped(lambda payload: msgspec.convert(payload[0], readers[payload[1]]), payloads, unusual)
    if size := len(prefix := schema_prefix(sample)):
        batch = [data[size:-1] if data and data.startswith(prefix) and data[-1:] == b"}" else b"" for data in batch]
    if not all(
        map(bytes.isascii, filter(None, batch))
    ):  # msgspec does not check the UTF-8 of the fields that it skips.
        batch = mapped(bytes.decode, batch, unusual)
    return mapped(msgspec.json.Decoder(kind, float_hook=Decimal).decode, batch, unusual)


def read_keys(read: PayloadReader, keys: Sequence[Any], declared: ColumnType) -> tuple[Columns, ColumnType]:
    """Return the fields of record keys as columns, and their types. `declared` is the type of a key without a schema.

    There are no columns unless all keys are objects with the same fields in the same order.
    """
    with suppress(*UNREADABLE):
        sample, types = read(keys[0])
        names: Collection[str] = tuple(sample.keys())
        if len(names) == 1:
            columns = [column_of(read_batch(read, keys, keys[0], row_struct(names), set()), 0)]
        else:  # A Struct would not show the order of the fields.
            objects = read_batch(read, keys, keys[0], dict, set())
            is_uniform = all(map(names.__eq__, map(tuple, objects)))
            columns = [list(map(itemgetter(name), objects)) for name in names if is_uniform]
        return dict(zip(names, columns, strict=False)), effective_type(types, declared)
    return {}, declared
