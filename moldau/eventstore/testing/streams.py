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
    name: str
    items: tuple[Any, ...]

    def __repr__(self) -> str:
        return f"stream({', '.join(map(repr, (self.name, *self.items)))})"


def stream(name: str | UUID, *items: Any) -> InStream:
    """Events of this stream, or commands for it. Other events belong to `stream-1`."""
    return InStream(text_of(name, "stream"), items)


def with_streams(items: Iterable[Any], default: str = DEFAULT_STREAM) -> list[tuple[str, Any]]:
    groups = (each if isinstance(each, InStream) else InStream(default, (each,)) for each in items)
    return [(group.name, item) for group in groups for item in group.items]
