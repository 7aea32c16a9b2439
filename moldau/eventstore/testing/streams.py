"""Names the stream of events and commands in a scenario."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from moldau.eventstore.writing.arguments import text_of

DEFAULT_STREAM = "stream-1"


@dataclass(frozen=True, repr=False)
class InStream:
    """Events or commands of a scenario, together with the name of their stream.

    Do not create it directly: use `stream`.
    """

    name: str
    items: tuple[Any, ...]

    def __repr__(self) -> str:
        return f"stream({', '.join(map(repr, (self.name, *self.items)))})"


def stream(name: str | UUID, *items: Any) -> InStream:
    """Assign events or commands in a scenario to a stream. Other events belong to the stream "stream-1".

    Args:
        name: The name of the stream.
        *items: Its events, or the commands that are expected for it.

    Returns:
        An argument for `given`, or for a scenario's `when` or `then`.
    """
    return InStream(text_of(name, "stream"), items)


def with_streams(items: Iterable[Any], default: str = DEFAULT_STREAM) -> list[tuple[str, Any]]:
    """Return a `(stream name, item)` pair for each item. Items outside `stream(...)` get the default name."""
    groups = (item if isinstance(item, InStream) else InStream(default, (item,)) for item in items)
    return [(group.name, item) for group in groups for item in group.items]
