"""Edits a single entry of a `JoinedTable`, which is faster for few rows than decoding entries as columns."""

from __future__ import annotations

from itertools import chain
from struct import Struct

from moldau.streams.columnar.binary import pack_one, unpack_one
from moldau.streams.operators.joins.old_state import joined_entry

USUAL_LENGTH = 3  # the number of items in an entry of the usual form
_USUAL_START = USUAL_LENGTH.to_bytes(4)
_USUAL_HEAD = Struct("<4s3i")  # that start, and the size of each item

Shown = tuple[bytes | None, bytes | None]  # a left and a right row


class JoinedEntry:
    """A left row with its foreign key, the right rows by foreign key, and the result that was emitted last."""

    __slots__ = ("foreign_key", "left", "matches", "shown")

    def __init__(self, stored: bytes | None) -> None:
        items = _items(stored) if stored else [None] * USUAL_LENGTH
        self.left = items[0]
        self.foreign_key = items[1]
        if len(items) == USUAL_LENGTH:
            self.shown: Shown = items[0], items[2]
            self.matches: dict[bytes | None, bytes | None] = {} if items[1] is None else {items[1]: items[2]}
        else:
            self.shown = items[2], items[3]
            self.matches = dict(zip(items[4::2], items[5::2], strict=True))

    def finish(self, *, is_by_key: bool) -> bytes | None:
        """Update the shown rows if the match is known. Return the encoded entry, or None if it is empty."""
        key = b"" if is_by_key else self.foreign_key
        has_match = key in self.matches
        is_known = has_match or is_by_key or key is None
        if is_known:
            self.shown = self.left, self.matches.get(key)
        if not is_known or len(self.matches) > has_match:
            return pack_one([self.left, key, *self.shown, *chain.from_iterable(self.matches.items())])
        left, right = self.shown
        if left is None or key is None or right is None:
            return None if left is None and right is None else pack_one([left, key, right])
        return _USUAL_HEAD.pack(_USUAL_START, len(left), len(key), len(right)) + left + key + right


def _items(stored: bytes) -> list[bytes | None]:
    """Decode an entry. The usual form without nulls is read without a loop."""
    if stored.startswith(_USUAL_START):
        _, left_size, key_size, right_size = _USUAL_HEAD.unpack_from(stored)
        if left_size | key_size | right_size >= 0:
            key_at = _USUAL_HEAD.size + left_size
            right_at = key_at + key_size
            return [stored[_USUAL_HEAD.size : key_at], stored[key_at:right_at], stored[right_at:]]
    return joined_entry(stored) if stored[0] else unpack_one(stored)
