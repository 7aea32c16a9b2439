"""Describes the data from which a store is restored: a snapshot or a standby, followed by changelog records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.snapshot_file import LoadedSnapshot

Pair = tuple[bytes | None, bytes | None]
TimedPairs = tuple[Sequence[Pair], Sequence[int]]


class Replica(Protocol):
    """The contents of one changelog partition, loaded into a store. A task starts on it.

    Its methods raise StateMismatch if the records do not fit the program.
    """

    def load_snapshot(self, saved: LoadedSnapshot) -> None:
        """Load a snapshot. This must precede all records."""

    def apply(self, pairs: Sequence[Pair], timestamps: Sequence[int]) -> None:
        """Apply committed records, and spill if the memory budget is exceeded."""

    def prepare(self) -> None:
        """Do the work that must follow the last record. It is cheap if little has changed since the last call."""

    def mark_standby(self, is_standby: bool) -> None:
        """Say whether the store is a standby. A standby spills before the other stores, and ignores `close`."""

    def close(self) -> None: ...


class Changelog(NamedTuple):
    """A snapshot and the changelog records after it.

    `batches` returns the records between the snapshot `saved` and the offset `end`. Each call fetches them again,
    because they may not all fit into memory. The iterator raises if a rebalance or a stop interrupts the restore.
    """

    batches: Callable[[], Iterable[Sequence[Pair]]] = tuple
    end: int = 0
    saved: LoadedSnapshot | None = None
    timed_batches: Callable[[], Iterable[TimedPairs]] = tuple  # like `batches`, but with the records' timestamps
    standby: Replica | None = None  # It has all records before `end` already, and the task takes it over.
    held: KeyedStore | None = None  # the standby's held rows, if it has any

    def close(self) -> None:
        """Close the standby's stores, if a task has failed to start on them."""
        for store in self.standby, self.held:
            if store is not None:
                store.close()

    def read_into(self, replica: Replica, *, with_times: bool = False) -> None:
        """Load the snapshot and the records into a replica. After any error, the replica is closed."""
        try:
            if self.saved is not None:
                replica.load_snapshot(self.saved)
            for pairs, timestamps in self.timed_batches() if with_times else ((pairs, ()) for pairs in self.batches()):
                replica.apply(pairs, timestamps)
            replica.prepare()
        except BaseException:
            replica.close()
            raise
