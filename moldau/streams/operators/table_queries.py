"""What an operator that holds a table offers to queries. They come from other threads, and see the last commit."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Protocol, runtime_checkable

from moldau.streams.state.keyed_store import KeyedView

_PAGE_ENTRIES = 10_000


@runtime_checkable
class QueryableOperator(Protocol):
    """`key` is a record key. A table without windows has the one window 0. Rows are values of the step's type."""

    def windows(self) -> list[int]: ...

    def closed_before(self) -> int | None:
        """The windows that start earlier have a result. None if its input is idle and has never had a time."""

    def get(self, key: bytes, window: int) -> Any:
        """None if there is no such row."""

    def rows(self, window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        """Keys with `start <= key < stop` and their rows, in the order of the keys' bytes."""


class CommittedStore:
    """A `KeyedView` with the `get` and `range` of a `KeyedStore`."""

    def __init__(self, view: KeyedView) -> None:
        self._view = view
        self.get = view.get

    def range(self, start: bytes, stop: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        while True:
            page = self._view.range(start, stop, most=_PAGE_ENTRIES)
            yield from page
            if len(page) < _PAGE_ENTRIES:
                return
            start = page[-1][0] + b"\0"
