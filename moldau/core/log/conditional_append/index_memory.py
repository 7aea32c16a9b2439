"""The stream indexes of a broker share `moldau.append.index.memory.bytes`: half for new entries, half for a cache.

- The default cache is enough for 20 million entries. Beyond that, lookups read more from the files.
- An append adds one entry for each of its streams, and one for each id in each stream. An entry takes 38 bytes of disk,
  and twice that during a merge.
- With the default memory, one transaction may add 65,536 entries to a partition. More are rejected with
  `POLICY_VIOLATION`. So are streams beyond the topic's `moldau.append.keys.max`, which counts receipts but not wholly
  trimmed streams.
- If the index cannot be written and its memory is full, appends to all event topics of the broker get the retriable
  `KAFKA_STORAGE_ERROR`.
- A compressed batch gets `MESSAGE_TOO_LARGE` if its written and expected keys, with 16 bytes added to each, take more
  than four times `max.message.bytes`.
- Outside the budget, the broker keeps about 130 bytes per 4,096 entries. It also keeps one descriptor per file, usually
  fewer than ten per partition. A partition that lacks descriptors is loaded again at its next request.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

from moldau.core.base.options import MIB

MEMORY_BYTES = 128 * MIB
ENTRY_MEMORY = 256  # an entry with its own name in a memtable
PAGE_MEMORY = 13_000  # a parsed page of a full section


class IndexOwner(Protocol):
    """The index of one partition."""

    def tick(self, now_ms: int) -> None: ...

    def close(self) -> None: ...


class PageOwner(Protocol):
    """A run."""

    def evict(self, section: int) -> None: ...


class IndexMemory:
    """`entries` counts the entries of all memtables. They are flushed early above half of `entries_max`."""

    __slots__ = ("_pages", "_pages_max", "_retries", "entries", "entries_max", "may_block", "owners")

    def __init__(self, limit_bytes: int = MEMORY_BYTES) -> None:
        self.entries = 0
        self.owners: dict[object, IndexOwner] = {}  # by log
        self._pages: OrderedDict[tuple[PageOwner, int], None] = OrderedDict()
        self._retries: dict[Callable[[], None], None] = {}
        self.may_block = True  # while it is false, a run raises ColdIndex instead of waiting for the disk
        self.resize(limit_bytes)

    def resize(self, limit_bytes: int) -> None:
        self.entries_max = limit_bytes // 2 // ENTRY_MEMORY
        self._pages_max = max(1, limit_bytes // 2 // PAGE_MEMORY)

    @property
    def scarce(self) -> bool:
        return 2 * self.entries >= self.entries_max

    @property
    def full(self) -> bool:
        return self.entries >= self.entries_max

    @property
    def used_bytes(self) -> int:
        """An estimate."""
        return self.entries * ENTRY_MEMORY + len(self._pages) * PAGE_MEMORY

    def add_page(self, run: PageOwner, section: int) -> None:
        """Count a page, and evict the oldest. Hashes spread lookups evenly, so tracking their use would not help."""
        while len(self._pages) >= self._pages_max:
            (owner, oldest), _ = self._pages.popitem(last=False)
            owner.evict(oldest)
        self._pages[run, section] = None

    def remove_page(self, run: PageOwner, section: int) -> None:
        del self._pages[run, section]

    def tick(self, now_ms: int) -> None:
        for owner in list(self.owners.values()):
            owner.tick(now_ms)
        self.run_retries()

    def retry_later(self, retry: Callable[[], None]) -> None:
        """Call `retry` after the next flush or tick. It is kept here because an index may be replaced meanwhile."""
        self._retries[retry] = None

    def run_retries(self) -> None:
        retries, self._retries = self._retries, {}
        for retry in retries:
            retry()

    def close(self) -> None:
        for owner in list(self.owners.values()):
            owner.close()
