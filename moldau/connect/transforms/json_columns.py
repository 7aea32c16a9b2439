"""`MaskField`, `ReplaceField` and `InsertField` can change JSON objects without decoding their values.

They do so for the file source and the listeners, if no step has a predicate. The built-in patterns of `Redact` work on
the JSON too. This is fastest if the values of a batch have the same fields. A record with a copy of a removed value
costs several times as much. Any other transform needs a Python object for each record, which can more than halve the
rate of these sources and of the SQL sink.

Implementation:
Masks, removes, renames and inserts fields of JSON objects without decoding their values.

The transforms work once, on an object of placeholders. Its result says where each column of the batch goes. The few
rows that may have a copy of a removed value are listed, for the transforms to take them as records.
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
    """The values of a field in all objects of a batch."""

    index: int
    must_be_text: bool = False
    is_removed: bool = False  # from a log record, whose other fields may have copies
    constants: list[str] = field(default_factory=list)  # the inserted texts that may have a copy too
    signs: set[str] = field(default_factory=set)  # the names of removed fields, as any text of a row may have them


class Reshaped(NamedTuple):
    """`suspects` are the indexes of the rows that the transforms must take as records instead."""

    utf8: list[bytes]
    suspects: list[int]


Reshape = Callable[[dict[str, Any], str], dict[str, Any]]  # of fields, which are columns or constants, and the topic


def reshaped(values: JsonValues, topic: str, steps: Sequence[Reshape]) -> Reshaped | None:
    """None unless all objects have the same fields. They all get the order of the first."""
    first = msgspec.json.decode(values.utf8[0])
    if not isinstance(first, dict) or len(first) > _MOST_FIELDS:
        return None
    columns = [Column(index) for index in range(len(first))]
    fields = dict(zip(first, columns, strict=True))
    for step in steps:
        fields = step(fields, topic)
    if not fields:
        return None
    given = _struct(tuple(first), tuple(str if each.must_be_text else msgspec.Raw for each in columns))
    try:
        rows = list(map(msgspec.json.Decoder(given).decode, values.utf8))
    except msgspec.ValidationError:
        return None
    sources = [
        map(attrgetter(f"field_{each.index}"), rows) if isinstance(each, Column) else repeat(each, len(rows))
        for each in fields.values()
    ]
    utf8 = list(map(_encode, map(_struct(tuple(fields), (Any,) * len(fields)), *sources)))
    return Reshaped(utf8, _suspects(values.utf8, rows, columns))


def _suspects(contents: Sequence[bytes], rows: Sequence[Any], columns: Sequence[Column]) -> list[int]:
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
    values = map(attrgetter(f"field_{column.index}"), rows)
    if column.must_be_text:
        return list(map(str.encode, values))
    contents = list(values)
    return [] if contents.count(_NULL) == len(contents) else searched_texts(list(map(bytes, contents)))


@lru_cache(64)
def _struct(names: tuple[str, ...], types: tuple[Any, ...]) -> type[msgspec.Struct]:
    """Raises ValueError for a name that JSON must escape."""
    own = {f"field_{index}": name for index, name in enumerate(names)}
    return msgspec.defstruct("Row", zip(own, types, strict=True), rename=own, forbid_unknown_fields=True, gc=False)
