"""Keeps the latest writes of single keys to a `PackedMap` in dicts, until there are enough to be packed as a batch."""

from __future__ import annotations

_ENTRY_BYTES = 170  # two bytes objects, and a slot in each of two dicts

Writes = dict[bytes, bytes | None]  # None is a deletion


class WriteBuffer:
    """The buffered writes in each phase of a transaction. They move from `new` to `taken`, and then to `committed`.

    `latest` has the newest value from all three. `memory_bytes` does not include `new`.
    """

    __slots__ = ("committed", "latest", "memory_bytes", "new", "taken")

    def __init__(self) -> None:
        self.latest: Writes = {}
        self.new: Writes = {}
        self.taken: Writes = {}
        self.committed: Writes = {}
        self.memory_bytes = 0

    def take(self) -> Writes:
        """Return the new writes for the changelog. The writes of the previous call must be committed."""
        self.taken = self.new
        self.new = {}
        committed = self.committed
        grown = 0
        for key, value in self.taken.items():
            grown += len(value or b"")
            grown += -len(committed[key] or b"") if key in committed else _ENTRY_BYTES + len(key)
        self.memory_bytes += grown
        return self.taken

    def commit(self) -> None:
        self.committed.update(self.taken)
        self.taken = {}
