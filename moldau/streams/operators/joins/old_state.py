"""Moves the join state of version 0.4 and earlier, which had an entry for each row, into a `ChangingJoin`.

"0" or "1" + key_prefix(key) + digest     msgpack [row, count, partners]: a left or right row of `join_current`
"l" + key_prefix(key) + left key          empty: a left row refers to the right row `key`
"r" + key                                 the right row of a join by foreign key
"""

from __future__ import annotations

from itertools import islice

from msgspec.msgpack import decode

from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.operators.joins.changing_rows import ChangingJoin
from moldau.streams.state.keyed_store import KeyedStore, prefix_end

_SIDES = {b"0": LEFT, b"1": RIGHT, b"l": LEFT, b"r": RIGHT}


def migrate_rows(store: KeyedStore, join: ChangingJoin, has_condition: bool, most: int) -> int:
    """Move up to `most` old entries into `join`, and return their number. The join must wait until none is left."""
    for prefix, side in _SIDES.items():
        if entries := dict(islice(store.range(prefix, prefix_end(prefix)), most)):
            rows = list(map(_old_row, entries, entries.values()))
            join.rows[side].apply([row[:3] for row in rows])
            if has_condition:
                join.partners[side].apply([(key, row, partners) for key, row, _, partners in rows])
            store.put_many(entries, [None] * len(entries))
            return len(entries)
    return 0


def _old_row(name: bytes, stored: bytes) -> tuple[bytes, bytes, int, int]:
    """Return the join key, the row, its count and its number of partners from an old entry."""
    if name.startswith(b"r"):
        return name[1:], stored, 1, 0
    key, _, rest = name[1:].partition(b"\0\0")
    row, count, partners = decode(stored) if stored else (rest, 1, 0)
    return key.replace(b"\0\xff", b"\0"), row, count, partners
