"""Masks, removes, renames and inserts fields of JSON objects without decoding their values.

The transforms run only once per batch, on an object that has a placeholder for each field. The positions of the
placeholders in the result show how to rearrange the real objects.

A removed value may also occur elsewhere in its object, for example in a log message. The few objects where this is
possible are reported to the caller, which transforms them one by one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import repeat
from operator import attrgetter, contains
from typing import Any, NamedTuple

import msgspec

from moldau.connect.encoded_records import JsonValues
from moldau.connect.transforms.removal.suspects import indexes, searched_texts, suspect_rows

_MOST_FIELDS = 200
_NULL = msgspec.Raw(b"null")
_encode = msgspec.json.Encoder().encode


@dataclass
class Column:
    """A placeholder for the values of one field in all objects of a batch."""

    index: int
    must_be_text: bool = False
    # Whether a transform removes this field from log records. The other fields are then searched for its value.
    is_removed: bool = False
    constants: list[str] = field(default_factory=list)  # inserted constants, which may also contain the removed value
    signs: set[str] = field(default_factory=set)  # names of removed fields, to search for in each row's text


class Reshaped(NamedTuple):
    """The transformed JSON of a batch.

    `suspects` are the indexes of the rows that may still contain a removed value. They must be transformed one by one.
    """

    utf8: list[bytes]
    suspects: list[int]


Reshape = Callable[[dict[str, Any], str], dict[str, Any]]  # takes the fields (columns or constants) and the topic


def reshaped(values: JsonValues, topic: str, steps: Sequence[Reshape]) -> Reshaped | None:
    """Apply the steps to a batch of JSON objects, column by column.

    Return None if that is not possible, as when the objects have different fields. All results get the field order of
    the first object.
    """
    first = msgspec.json.decode(values.utf8[0])
    if not isinstance(first, dict) or len(first) > _MOST_FIELDS:
        return None
    columns = [Column(index) for index in range(len(first))]
    fields = dict(zip(first, columns, strict=True))
    for step in steps:
        fields = step(fields, topic)
    if not fields:
        return None
    row_type = _struct(tuple(first), tuple(str if column.must_be_text else msgspec.Raw for column in columns))
    try:
        rows = list(map(msgspec.json.Decoder(row_type).decode, values.utf8))
    except msgspec.ValidationError:
        return None
    sources = [
        map(attrgetter(f"field_{source.index}"), rows) if isinstance(source, Column) else repeat(source, len(rows))
        for source in fields.values()
    ]
    utf8 = list(map(_encode, map(_struct(tuple(fields), (Any,) * len(fields)), *sources)))
    return Reshaped(utf8, _suspects(values.utf8, rows, columns))


def _suspects(contents: Sequence[bytes], rows: Sequence[Any], columns: Sequence[Column]) -> list[int]:
    """Return the indexes of the rows in which the value of a removed field may also occur elsewhere."""
    names = {name for column in columns for name in column.signs}
    removed = [(column, _searched_texts(column, rows)) for column in columns if column.is_removed]
    if not names and not removed:
        return []
    suspects = suspect_rows(contents, [texts for _, texts in removed], names)
    for column, texts in removed:
        for constant in column.constants:
            suspects.update(indexes(map(contains, repeat(constant.encode()), texts)))
    return sorted(suspects)


def _searched_texts(column: Column, rows: Sequence[Any]) -> list[bytes]:
    """Return each row's value of a removed column, as the bytes to search for in other fields."""
    values = map(attrgetter(f"field_{column.index}"), rows)
    if column.must_be_text:
        return list(map(str.encode, values))
    contents = list(values)
    return [] if contents.count(_NULL) == len(contents) else searched_texts(list(map(bytes, contents)))


@lru_cache(64)
def _struct(names: tuple[str, ...], types: tuple[Any, ...]) -> type[msgspec.Struct]:
    """Define a struct for JSON objects with these fields. Raise ValueError for a name that JSON must escape."""
    renames = {f"field_{index}": name for index, name in enumerate(names)}
    return msgspec.defstruct(
        "Row", zip(renames, types, strict=True), rename=renames, forbid_unknown_fields=True, gc=False
    )
