"""Keeps a broker's indexes of event streams within their shared memory budget.

Half of `moldau.append.index.memory.bytes` is for new entries in memtables, and half is for cached pages of the index
files. The footers of the files stay in memory outside the budget, at about 130 bytes per 4,096 entries.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Protocol

from moldau.core.base.options import MIB

MEMORY_BYTES = 128 * MIB
# The estimated memory of one memtable entry, in bytes. The estimate assumes that no other entry has the same hash.
ENTRY_MEMORY = 256
PAGE_MEMORY = 13_000  # the estimated bytes of memory for one cached page of an index file


class IndexOwner(Protocol):
    """The index of one partition."""

    def tick(self, now_ms: int) -> None: ...

    def close(self) -> None: ...


class PageOwner(Protocol):
    """An index file whose pages are cached."""

    def evict(self, section: int) -> None: ...


class IndexMemory:
    """Accounts for the memory that all stream indexes of a broker use.

    `entries` is the total number of entries in all memtables. When that number reaches half of `entries_max`, the
    memtables are flushed early.
    """

    __slots__ = ("_pages", "_pages_max", "_retries", "entries", "entries_max", "may_block", "owners")

    def __init__(self, limit_bytes: int = MEMORY_BYTES) -> None:
        """Create the memory budget that all event stream indexes of a broker share."""
        self.entries = 0
        self.owners: dict[object, IndexOwner] = {}  # by log
        self._pages: OrderedDict[tuple[PageOwner, int], None] = OrderedDict()
        self._retries: dict[Callable[[], None], None] = {}
        self.may_block = True  # if false, a lookup raises ColdIndex instead of waiting for the disk
        self.resize(limit_bytes)

    def resize(self, limit_bytes: int) -> None:
        self.entries_max = limit_bytes // 2 // ENTRY_MEMORY
        self._pages_max = max(1, limit_bytes // 2 // PAGE_MEMORY)

    @property
    def scarce(self) -> bool:
        """Whether the memtables use at least half of their budget, so that they should be flushed early."""
        return 2 * self.entries >= self.entries_max

    @property
    def full(self) -> bool:
        """Whether the memtables have used up their budget."""
        return self.entries >= self.entries_max

    @property
    def used_bytes(self) -> int:
        """The estimated size of all memtables and cached pages."""
        return self.entries * ENTRY_MEMORY + len(self._pages) * PAGE_MEMORY

    def add_page(self, run: PageOwner, section: int) -> None:
        """Register a cached page, and evict the oldest pages if the cache is full.

        Hashing spreads lookups evenly over the pages, so evicting by recent use would not help.
        """
        while len(self._pages) >= self._pages_max:
            (owner, oldest), _ = self._pages.popitem(last=False)
            owner.evict(oldest)
        self._pages[run, section] = None

    def remove_page(self, run: PageOwner, section: int) -> None:
        del self._pages[run, section]

    def tick(self, now_ms: int) -> None:
        """Run the periodic work of every stream index, and then the pending retries."""
        for owner in list(self.owners.values()):
            owner.tick(now_ms)
        self.run_retries()

    def retry_later(self, retry: Callable[[], None]) -> None:
        """Call `retry` after the next flush or tick, even if the caller's index has been replaced by then."""
        self._retries[retry] = None

    def run_retries(self) -> None:
        retries = self._retries
        self._retries = {}
        for retry in retries:
            retry()

    def close(self) -> None:
        for owner in list(self.owners.values()):
            owner.close()
