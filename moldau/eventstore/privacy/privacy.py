"""What the rest of the store needs to know about personal fields. It works on stored JSON."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Protocol

from moldau.eventstore.logs.log import EncodedEvent, EventLog, StoredEvent


class Privacy(Protocol):
    """A store without `keys` has none."""

    @property
    def generation(self) -> int:
        """Rises when this process learns that a subject was forgotten: plain copies are outdated then."""

    async def open(self, log: EventLog) -> None: ...

    async def refresh(self) -> None:
        """Learn of subjects that were forgotten more than a few seconds ago. Cheap; call it before using a cache."""

    async def protect(self, stream: str, event: Any, encoded: EncodedEvent) -> EncodedEvent:
        """The event with its personal fields encrypted."""

    async def reveal(self, events: Sequence[StoredEvent], subjects: set[str] | None = None) -> Sequence[StoredEvent]:
        """The events with plain values, or masks for forgotten subjects. Adds the others to `subjects`."""

    async def seal(self, subjects: Collection[str], data: bytes) -> bytes | None:
        """Encrypt derived data so that it needs the keys of all `subjects`. None if one of them is forgotten."""

    async def unseal(self, sealed: bytes) -> tuple[bytes, frozenset[str]] | None:
        """The data and its subjects. None if one of them is forgotten."""

    async def forget(self, subject: str) -> None:
        """Destroy the subject's key, and append a `Forgotten` event. Safe to repeat."""

    async def close(self) -> None: ...
