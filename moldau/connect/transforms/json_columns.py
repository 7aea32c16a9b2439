"""Masks, removes, renames and inserts fields of JSON objects without decoding their values.

The transforms work once, on an object of placeholders. Its result says where each column of the batch goes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import repeat
from operator import attrgetter
from typing import Any

import msgspec

from moldau.connect.encoded_records import JsonValues

_MOST_FIELDS = 200
_encode = msgspec.json.Encoder().encode


@dataclass
class Column:
    """The values of a field in all objects of a batch."""

    index: int
    must_be_text: bool = False


Reshape = Callable[[dict[str, Any], str], dict[str, Any]]  # of fields, which are columns or constants, and the topic


def reshaped(values: JsonValues, topic: str, steps: Sequence[Reshape]) -> JsonValues | None:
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
    return JsonValues(list(map(_encode, map(_struct(tuple(fields), (Any,) * len(fields)), *sources))))


@lru_cache(64)
def _struct(names: tuple[str, ...], types: tuple[Any, ...]) -> type[msgspec.Struct]:
    """Raises ValueError for a name that JSON must escape."""
    own = {f"field_{index}": name for index, name in enumerate(names)}
    return msgspec.defstruct("Row", zip(own, types, strict=True), rename=own, forbid_unknown_fields=True, gc=False)
