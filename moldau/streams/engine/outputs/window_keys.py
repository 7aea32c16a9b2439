"""Adds the window to the keys of results; see `dsl/window_keys.py`."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import Any

import msgspec
import polars as pl

from moldau.streams.columnar.keys import plain_key
from moldau.streams.dsl.values.field_types import FieldType
from moldau.streams.dsl.window_keys import WindowKey

_to_json = msgspec.json.Encoder().encode


def keys_with_windows(form: WindowKey, keys: pl.Series, times: pl.Series) -> list[bytes]:
    """Return the keys that `with_key` would build from the group's fields and the window's `key_bound`.

    `keys` has the key of each result's group, and `times` has the results' timestamps.
    """
    rows = zip(keys.to_list(), map(cache(form.window.key_bound), times.to_list()), strict=True)
    if len(form.kinds) > 1:
        return [b"%b,%d]" % (key[:-1], bound) for key, bound in rows]
    (kind,) = form.kinds
    read = _part_reader(kind)
    part_of = partial(_nullable_part, read) if form.has_nulls else read
    return [_to_json((part_of(key), bound)) for key, bound in rows]


def _nullable_part(read: Callable[[bytes], Any], key: bytes) -> Any:
    return None if (plain := plain_key(key)) is None else read(plain)


def _part_reader(kind: FieldType) -> Callable[[bytes], Any]:
    """Return a function that converts a key of one field to a value for a JSON array. It undoes `key_of`."""
    if kind.fields or kind.family == "list" or kind.stored in (int, float, bool):
        return msgspec.Raw
    return bytes if kind.stored is bytes else bytes.decode
