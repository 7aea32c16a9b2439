"""Stores the rows that share each key of a re-keyed table. A row is identified by its original key, the "row key".

    Key                               Value
    "r" + key                         a msgpack array [row key, value, whether hidden rows exist]
    "h" + key_prefix(key) + row key   the value of a hidden row

Of the rows that share a key, only the row with the greatest row key is visible. The others are hidden. In this way, the
outcome does not depend on the order in which partitions are read.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import NamedTuple

import msgspec

from moldau.streams.state.keyed_store import KeyedStore, key_prefix, prefix_end, prefixed_key

VISIBLE = b"r"
_HIDDEN = b"h"

_decode = msgspec.msgpack.Decoder(tuple[bytes, bytes, bool]).decode


class ClaimChange(NamedTuple):
    """The visible value of a key before and after an update, and whether several rows now share the key."""

    old: bytes | None
    new: bytes | None
    is_shared: bool


def visible_value(entry: bytes) -> bytes:
    return _decode(entry)[1]


def update_claims(
    store: KeyedStore, key: bytes, changes: Mapping[bytes, bytes | None], expires_ms: int | None = None
) -> ClaimChange:
    """Update the rows that have `key`, and return how its visible value changed.

    `changes` maps original row keys to new values. None removes a row, and is ignored for an unknown row.
    """
    entry = store.get(VISIBLE + key)
    visible, old, has_hidden = (b"", None, False) if entry is None else _decode(entry)
    claims = {visible: old, **changes}
    rows = [(row_key, value) for row_key, value in claims.items() if value is not None]
    if has_hidden or len(rows) > 1:
        prefix = _HIDDEN + key_prefix(key)
        for row_key, value in claims.items():
            store.put_or_delete(prefix + row_key, value, expires_ms)
        greatest = islice(store.range(prefix, prefix_end(prefix), reverse=True), 2)
        rows = [(stored_key[len(prefix) :], value) for stored_key, value in greatest]
        if rows:
            store.delete(prefix + rows[0][0])
    if rows:
        store.put(VISIBLE + key, msgspec.msgpack.encode((*rows[0], len(rows) > 1)), expires_ms)
    elif entry is not None:
        store.delete(VISIBLE + key)
    return ClaimChange(old, rows[0][1] if rows else None, len(rows) > 1)


def claimed_key(entry: bytes) -> bytes:
    """Return the record key to which a store entry belongs."""
    return entry[1:] if entry.startswith(VISIBLE) else prefixed_key(entry[1:])
