"""Enforces the memory budget that all stores of a process share, by moving state to disk.

Packed stores first move their values to files, because such a value is read several times faster than one in RocksDB.
If that does not free enough memory, the largest stores spill to RocksDB.

Stores spill only between transactions and while they are restored, so the disk never holds uncommitted state. Part of
the budget is reserved for the changes of one transaction and for RocksDB.

State that only waits for revisions is rarely read, so its stores spill long before the budget is used up.
"""

from __future__ import annotations

import logging
import os
import shutil
import tempfile
import weakref
from collections.abc import Iterable
from itertools import count
from typing import Protocol

from moldau.streams.errors import SpillCorrupt, SpillFailed
from moldau.streams.state import state_dir
from moldau.streams.state.disk_store import DiskStore
from moldau.streams.state.value_file import ValueFile

logger = logging.getLogger("moldau.streams")

MEMORY_BYTES = 1 << 30
_RESERVED_BYTES = 128 << 20
_BUFFER_SHARE = 32  # The write buffers of all stores take at most this fraction of the budget.
_WAITING_SHARE = 32  # The same for the data that only waits for revisions. Memory holds it in several times its size.
_SLACK_SHARE = 16  # Moving values frees this fraction of the room too, so that it is not repeated after each commit.
_TRANSACTION_BYTES = 128 << 20  # the memory that the changes of one commit interval may need


class Spillable(Protocol):
    """A store within a budget. It reports its changes with `MemoryBudget.changed`, so idle stores cost nothing."""

    @property
    def memory_bytes(self) -> int:
        """An estimate of the bytes that `spill` would free."""

    def committed(self) -> None:
        """Note that the store's changes were committed. This method must not use the disk."""

    def spill(self) -> None:
        """Move the store's contents to disk, unless it has uncommitted changes."""


class Movable(Spillable, Protocol):
    """A store that can keep its keys in memory and its values in a `ValueFile`."""

    @property
    def hits_per_byte(self) -> float:
        """How often the store was read, in relation to its size in memory and in its file."""

    def move_values(self, size: int) -> None:
        """Try to free `size` bytes by moving values to the store's file, unless it has uncommitted changes."""


class MemoryBudget:
    """Tracks the memory use of stores, and spills them to disk when it exceeds the limit.

    `directory` is the program's state directory, which the first spill creates. The default is the temporary directory.
    """

    def __init__(self, limit_bytes: int = MEMORY_BYTES, directory: str = "") -> None:
        self.limit_bytes = limit_bytes
        self._room = limit_bytes - min(_RESERVED_BYTES, limit_bytes * 3 // 4)
        self._directory = directory
        self._own = ""  # this budget's subdirectory
        self._numbers = count()
        self._stores: dict[Spillable, int] = {}  # each store's size in bytes when it was last measured
        self._measured_bytes = 0  # the sum of these sizes
        self._changed: dict[Spillable, None] = {}  # the stores that have changed since the last commit
        self._disks: dict[Spillable, DiskStore] = {}
        self._movable: dict[Spillable, Movable] = {}
        # These references delay the deletion of a removed store's file until `enforce`, because it can be slow.
        self._files: dict[Spillable, ValueFile] = {}
        self._waiting: dict[Spillable, int] = {}  # the bytes from `add_waiting`, since each store's last spill
        self._standbys: set[Spillable] = set()
        self._was_exceeded = False
        self._has_spilled = False  # whether the budget was ever exceeded even after moving values
        self.is_tight = limit_bytes < _TRANSACTION_BYTES  # whether a large transaction could exceed the budget
        self._failure: Exception | None = None
        self._remove: weakref.finalize | None = None  # type: ignore[type-arg]

    @property
    def used_bytes(self) -> int:
        self._measure(self._changed)
        return self._measured_bytes

    @property
    def buffer_bytes(self) -> int:
        """The memory that each store may use to speed up its writes."""
        return self.limit_bytes // _BUFFER_SHARE // (len(self._stores) or 1)

    def add(self, store: Spillable) -> None:
        self._stores[store] = 0
        self.changed(store)

    def add_movable(self, store: Movable) -> None:
        self._movable[store] = store
        self.add(store)

    def changed(self, store: Spillable) -> None:
        """Note that a store's size has changed, or that it has changes for the next commit."""
        if store in self._stores:
            self._changed[store] = None

    def add_waiting(self, store: Spillable, size: int) -> None:
        """Note that `size` more bytes of a store's data are now kept only for revisions."""
        if store in self._stores:
            self._waiting[store] = self._waiting.get(store, 0) + size

    def mark_standby(self, store: Spillable, is_standby: bool) -> None:
        """Say whether a store is a standby. Standbys spill first, because no record waits for them."""
        (self._standbys.add if is_standby else self._standbys.discard)(store)

    def remove(self, store: Spillable) -> None:
        """Stop tracking a store.

        This method runs in rebalance callbacks, which must be quick. The store's files are deleted later, by `enforce`.
        """
        self._measured_bytes -= self._stores.pop(store, 0)
        self._changed.pop(store, None)
        self._standbys.discard(store)
        self._movable.pop(store, None)
        self._waiting.pop(store, None)

    def committed(self) -> None:
        """Tell the stores that have changed that their changes were committed."""
        for store in self._changed:
            store.committed()
        self._measure(self._changed)
        self._changed.clear()

    def _measure(self, stores: Iterable[Spillable]) -> None:
        for store in stores:
            size = store.memory_bytes
            self._measured_bytes += size - self._stores[store]
            self._stores[store] = size

    def check(self) -> None:
        """Raise the last disk error again, if there was one.

        When the error was first raised, it may have been mistaken for the failure of a single record, and skipped.
        """
        if self._failure is not None:
            raise self._failure

    def enforce(self) -> None:
        """Delete the files of removed stores, and move state to disk until the rest fits into the budget.

        This may raise SpillFailed, SpillCorrupt or MissingExtra.
        """
        for gone in [store for store in self._disks if store not in self._stores]:
            self._disks.pop(gone).close()
        for gone in [store for store in self._files if store not in self._stores]:
            del self._files[gone]
        while sum(self._waiting.values()) > self.limit_bytes // _WAITING_SHARE:
            self._spill(max(self._waiting, key=self._waiting.__getitem__))
        if self.used_bytes > self._room:
            if not self._was_exceeded:
                logger.info("state exceeds moldau.state.memory.bytes (%d)", self.limit_bytes)
            self._was_exceeded = True
            self._move_values()
        used = self._measured_bytes
        self.is_tight = self._has_spilled or used + _TRANSACTION_BYTES > self.limit_bytes
        if used > self._room:
            self._has_spilled = True
            for store in sorted(self._stores, key=lambda store: (store not in self._standbys, -store.memory_bytes)):
                self._spill(store)
                if self._measured_bytes <= self._room:
                    return

    def _move_values(self) -> None:
        """Move values to files until the stores fit into the budget. Begin with the stores that are read least."""
        wanted_bytes = self._room - self._room // _SLACK_SHARE
        stores = sorted(self._movable.values(), key=lambda store: (store not in self._standbys, store.hits_per_byte))
        for store in stores:
            store.move_values(self._measured_bytes - wanted_bytes)
            self._measure([store])
            if self._measured_bytes <= self._room:
                return

    def _spill(self, store: Spillable) -> None:
        store.spill()
        self._files.pop(store, None)
        self._waiting.pop(store, None)
        self._measure([store])

    def _own_directory(self) -> str:
        """Return this budget's subdirectory, which the first call creates."""
        if not self._own:
            try:
                self._own, lock = state_dir.claim_spill_directory(self._directory or tempfile.gettempdir())
            except OSError as error:
                raise self._failed(error) from error
            self._remove = weakref.finalize(self, _remove, self._own, lock)
            logger.info("spilling state to %s", self._own)
        return self._own

    def open_value_file(self, store: Movable) -> ValueFile:
        """Create an empty file for the values of a store."""
        self._files[store] = ValueFile(self._own_directory(), self._failed)
        return self._files[store]

    def open_disk(self, store: Spillable, copied: str = "") -> DiskStore:
        """Create the on-disk database of a store. It starts empty, or from the snapshot directory `copied`."""
        path = os.path.join(self._own_directory(), str(next(self._numbers)))
        try:
            self._disks[store] = DiskStore(path, self._failed, copied)
        except SpillFailed as error:
            if copied and not os.path.exists(os.path.join(copied, "CURRENT")):
                # The partition's previous owner has just replaced this snapshot with a newer one. Nothing is corrupt,
                # so avoid `_failed`, which would delete the other snapshots too.
                shutil.rmtree(copied, ignore_errors=True)
                self._failure = SpillCorrupt(f"{copied} was replaced while it was restored")
                raise self._failure from error
            if copied:  # Treat the snapshot as corrupt, so that the state is restored from the changelog.
                raise self._failed(Exception(f"Corruption: {copied}: {error.__cause__}")) from error
            raise
        return self._disks[store]

    def close(self) -> None:
        """Forget all stores and delete their files."""
        for store in list(self._stores):
            self.remove(store)
        self.enforce()
        if self._remove is not None:
            self._remove()
        self._own = ""

    def _failed(self, error: Exception) -> Exception:
        """Convert a disk error into SpillCorrupt or SpillFailed, and remember it for `check`.

        After corruption, the spilled parts of all snapshots are deleted too.
        """
        if str(error).startswith("Corruption"):
            if self._directory:  # Delete spilled snapshots too, because they may hard-link the corrupt file.
                state_dir.remove_snapshot_directories(self._directory)
            self._failure = SpillCorrupt(f"spilled state is corrupt and will be restored from its changelog: {error}")
        else:
            self._failure = SpillFailed(self._directory or tempfile.gettempdir(), error)
        return self._failure


def _remove(directory: str, lock: int) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    os.close(lock)
