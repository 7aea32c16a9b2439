"""The cleaner's map from each key to its latest offset, in fixed memory.

The map is an open-addressing table with 24 bytes per key, as in Kafka: two 64-bit hashes and an offset. Keys are not
stored. Two keys collide only if both hashes match. An attacker cannot craft a collision, because Python's SipHash uses
a different secret in each process.
"""

from __future__ import annotations

from array import array
from collections.abc import Sequence

SLOT_BYTES = 24
SLOTS_MIN = 1024

_SALT = b"\1"
_NO_HASH = 1  # used instead of a hash of 0, because 0 marks a free slot


class OffsetMap:
    """Maps up to `capacity` keys to their latest offsets. `latest` is the last offset that was indexed, or -1."""

    __slots__ = ("_table", "capacity", "count", "latest", "slots")

    def __init__(self, max_bytes: int, load_factor: float, records: int) -> None:
        """Allocate a table for `records` keys, limited to `max_bytes`."""
        self.slots = max(min(max_bytes // SLOT_BYTES, 2 * records), SLOTS_MIN)
        self.capacity = min(max(int(self.slots * load_factor), 1), self.slots - 1)
        # A slot's three numbers are adjacent, so that a lookup costs one CPU cache miss instead of three.
        self._table = array("q", [0]) * (3 * self.slots)
        self.count = 0
        self.latest = -1

    def put(self, keys: Sequence[bytes | None], deltas: Sequence[int], base_offset: int, start: int) -> bool:
        """Store each key's offset, skipping null keys and offsets below `start`.

        Return False if the map filled up. The remaining keys are then not stored.
        """
        table = self._table
        slots = self.slots
        end = 3 * self.slots
        room = self.capacity - self.count
        salt = _SALT
        no_hash = _NO_HASH
        least = start - base_offset
        added = 0
        for key, delta in zip(keys, deltas, strict=True):
            if key is None or delta < least:
                continue
            first = hash(key) or no_hash
            slot = first % slots * 3
            while (stored := table[slot]) != first or table[slot + 1] != hash(key + salt):
                if stored == 0:
                    if added == room:
                        self.count += added
                        return False
                    table[slot] = first
                    table[slot + 1] = hash(key + salt)
                    added += 1
                    break
                slot += 3
                if slot == end:
                    slot = 0
            table[slot + 2] = base_offset + delta
        self.count += added
        return True

    def obsolete(self, keys: Sequence[bytes | None], deltas: Sequence[int], base_offset: int) -> list[int]:
        """Return the indexes of the records that have no key or were superseded by a later record.

        Records after the offset `latest` are never obsolete.
        """
        table = self._table
        slots = self.slots
        end = 3 * self.slots
        salt = _SALT
        no_hash = _NO_HASH
        latest = self.latest
        gone: list[int] = []
        for number, (key, delta) in enumerate(zip(keys, deltas, strict=True)):
            offset = base_offset + delta
            if offset > latest:
                continue
            if key is None:
                gone.append(number)
                continue
            first = hash(key) or no_hash
            slot = first % slots * 3
            while stored := table[slot]:
                if stored == first and table[slot + 1] == hash(key + salt):
                    if table[slot + 2] > offset:
                        gone.append(number)
                    break
                slot += 3
                if slot == end:
                    slot = 0
        return gone
