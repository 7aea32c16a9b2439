"""What a store is restored from: a snapshot, if there is one, and then the records of a changelog partition."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from moldau.streams.state.snapshot_file import LoadedSnapshot

Pair = tuple[bytes | None, bytes | None]
TimedPairs = tuple[Sequence[Pair], Sequence[int]]


class Changelog(NamedTuple):
    """`batches` fetches the records after the snapshot `saved` and before the offset `end`, anew at each call.

    The records may not fit into memory. The iterator raises when a rebalance or a stop interrupts the restore.
    """

    batches: Callable[[], Iterable[Sequence[Pair]]] = tuple
    end: int = 0
    saved: LoadedSnapshot | None = None
    timed_batches: Callable[[], Iterable[TimedPairs]] = tuple  # the same with the records' timestamps
