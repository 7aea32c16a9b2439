"""Moves the join state of version 0.4 and earlier, which had an entry for each row, into a `ChangingJoin`.

Key                                     Value
"0" or "1" + key_prefix(key) + digest   a msgpack array [row, count, partners]: a left or right row of
                                        `join_current`
"l" + key_prefix(key) + left key        empty: a left row refers to the right row `key`
"r" + key                               the right row of a join by foreign key
"""

from __future__ import annotations

from itertools import chain, islice

import numpy as np
from msgspec.msgpack import decode

from moldau.streams.columnar.binary import binary
from moldau.streams.dsl.join_results import LEFT, RIGHT
from moldau.streams.operators.joins.changing_rows import ChangingJoin
from moldau.streams.state.keyed_store import KeyedStore, prefix_end
from moldau.streams.state.row_index import Changes

_SIDES = {b"0": LEFT, b"1": RIGHT, b"l": LEFT, b"r": RIGHT}


class Migration:
    """Converts a join's state from the format of Moldau 0.4 and earlier.

    The conversion is complete when `cursors` is empty. The join must not process input before then.
    """

    def __init__(self, store: KeyedStore, join: ChangingJoin, has_condition: bool) -> None:
        self._store = store
        self._join = join
        self._has_condition = has_condition
        self.cursors = list(_SIDES)  # for each kind of old entry, the key at which the search continues

    def move(self, most: int) -> int:
        """Move up to `most` entries, and return their number."""
        while self.cursors:
            prefix = (start := self.cursors.pop())[:1]
            if entries := dict(islice(self._store.range(start, prefix_end(prefix)), most)):
                keys, rows, counts, partners = zip(*map(_old_row, entries, entries.values()), strict=True)
                self._join.rows[_SIDES[prefix]].apply(changes := Changes(binary(keys), binary(rows), np.array(counts)))
                if self._has_condition:
                    self._join.partners[_SIDES[prefix]].apply(changes._replace(counts=np.array(partners)))
                self._store.put_many(entries, [None] * len(entries))
                self.cursors.append(max(entries))
                return len(entries)
        return 0


def _old_row(name: bytes, stored: bytes) -> tuple[bytes, bytes, int, int]:
    """Return the join key, the row, its count and its number of partners from an old entry."""
    if name.startswith(b"r"):
        return name[1:], stored, 1, 0
    key, _, rest = name[1:].partition(b"\0\0")
    row, count, partners = decode(stored) if stored else (rest, 1, 0)
    return key.replace(b"\0\xff", b"\0"), row, count, partners


def joined_entry(stored: bytes) -> list[bytes | None]:
    """Convert an old entry of a `JoinedTable` to the items of a new one.

    It was msgpack: [left, right] in a join by key, and otherwise [left, foreign key, matches, [left, right]].
    """
    if len(entry := decode(stored)) == 2:
        return [entry[0], b"", entry[1]]
    left, foreign_key, matches, result = entry
    return [left, foreign_key, *result, *chain.from_iterable(matches.items())]
