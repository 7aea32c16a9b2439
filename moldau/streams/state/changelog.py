"""Describes the data from which a store is restored: an optional snapshot, followed by changelog records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from moldau.streams.state.snapshot_file import LoadedSnapshot

Pair = tuple[bytes | None, bytes | None]
TimedPairs = tuple[Sequence[Pair], Sequence[int]]


class Changelog(NamedTuple):
    """A snapshot and the changelog records after it.

    `batches` returns the records between the snapshot `saved` and the offset `end`. Each call fetches them again,
    because they may not all fit into memory. The iterator raises if a rebalance or a stop interrupts the restore.
    """

    batches: Callable[[], Iterable[Sequence[Pair]]] = tuple
    end: int = 0
    saved: LoadedSnapshot | None = None
    timed_batches: Callable[[], Iterable[TimedPairs]] = tuple  # like `batches`, but with the records' timestamps
