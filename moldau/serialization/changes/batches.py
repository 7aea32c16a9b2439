"""Decodes batches of similar records by column, with the same results as the readers of single records.

One record of a batch serves as a sample. A record is *unusual* if it differs from the sample in its schema, table or
column names, or if it is invalid. These functions report no errors. They add the index of an unusual record to the set
`unusual`, and its results are then meaningless. The caller passes the unusual records to the reader of single records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache, partial
from operator import attrgetter
from types import NoneType
from typing import Any

import msgspec

from moldau.serialization.changes.column_values import Conversion
from moldau.serialization.changes.payloads import CACHED_SCHEMAS, UNREADABLE, PayloadReader, schema_prefix

Columns = dict[str, list[Any]]
# A shortcut converts a non-empty list of values of one class. It returns None or raises if it cannot convert them all.
Shortcut = Callable[[list[Any]], Iterable[Any] | None]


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


def read_batch(read: PayloadReader, batch: Sequence[Any], sample: bytes, kind: Any) -> list[Any]:
    """Decode keys or values that have the schema of `sample` as the type `kind`. An unusual one becomes None."""
    if not sample.startswith(b"{"):
        types, payloads = read(sample)[1], mapped(read, batch, set(), (None, None))
        return mapped(partial(msgspec.convert, type=kind), (own is types and value for value, own in payloads), set())
    if size := len(prefix := schema_prefix(sample)):
        batch = [data[size:-1] if data and data.startswith(prefix) and data[-1:] == b"}" else b"" for data in batch]
    # msgspec does not check the UTF-8 of the fields that it skips, so decode the text first.
    return mapped(msgspec.json.Decoder(kind, float_hook=Decimal).decode, map(bytes.decode, batch), set())
