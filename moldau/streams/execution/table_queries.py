"""The query interface of operators that hold a table. Queries run in other threads and see the last commit."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Any, Protocol

import polars as pl

from moldau.streams.execution.operator import OperatorContext, PartitionOperator
from moldau.streams.state.keyed_store import prefix_end

_DECODED_ROWS = 100


class QueryableOperator(ABC):
    """An operator whose committed rows can be queried by record key. A table without windows uses window 0."""

    scans_for_key = False  # whether `get` needs a range scan

    def windows(self) -> list[int]:
        return []

    def closed_before(self) -> int | None:
        """Return the boundary of the closed windows. Every window with an earlier start has closed.

        Return None if the input has always been idle.
        """
        return None

    def get(self, key: bytes, window: int, /) -> Any:
        """Return the row of a key, or None."""
        return next((row for _, row in self.rows(window, key, key + b"\0")), None)

    @abstractmethod
    def rows(self, window: int, /, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        """Yield the keys with `start <= key < stop` and their rows, in the order of the keys' bytes."""


class QueryableStates(ABC):
    """A partition whose keys have states that a user's functions define."""

    @abstractmethod
    def state_of(self, key: bytes) -> Any:
        """Return the committed state of a key, or None."""

    @abstractmethod
    def states_between(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, Any]]:
        """Yield the keys with `start <= key < stop` and their committed states."""


class KeyWindows(Protocol):
    """Reads committed windows whose bounds differ from key to key."""

    def keys(self, start: bytes = b"", stop: bytes | None = None) -> Iterator[bytes]:
        """Yield the group keys that have state, in byte order."""

    def windows(self, key: bytes, since: int = ...) -> pl.DataFrame:
        """Return the results of a key's open and retained windows that end at or after `since`."""

    def last_time(self, end: int) -> int:
        """Return the last millisecond of the window that ends at `end`."""


class QueryableWindows(ABC):
    """A partition whose keys have their own windows."""

    @abstractmethod
    def reader(self) -> KeyWindows:
        """Return a reader for one query."""


class StoredTable(PartitionOperator, QueryableOperator):
    """Serves the queries of a table that stores one entry for each row, under `prefix` and the row's key."""

    def __init__(self, context: OperatorContext, prefix: bytes = b"") -> None:
        self._context = context
        self._prefix = prefix

    @abstractmethod
    def _decoded(self, stored: Sequence[bytes]) -> list[Any]:
        """Return the row of each entry, or None for an entry without a row."""

    def get(self, key: bytes, _window: int) -> Any:
        stored = self._context.store.view.get(self._prefix + key)
        return None if stored is None else self._decoded([stored])[0]

    def rows(self, _window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        end = prefix_end(self._prefix) if stop is None else self._prefix + stop
        entries = self._context.store.view.range(self._prefix + start, end)
        while page := dict(islice(entries, _DECODED_ROWS)):
            rows = zip(page, self._decoded(list(page.values())), strict=True)
            yield from ((key.removeprefix(self._prefix), row) for key, row in rows if row is not None)
