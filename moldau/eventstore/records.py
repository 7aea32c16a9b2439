"""What a store's methods return."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import UTC, datetime
from typing import Any, NamedTuple

import msgspec

from moldau.eventstore.errors import UnknownEvent
from moldau.eventstore.positions import Position

CORRELATION_ID = "correlation_id"
CAUSATION_ID = "causation_id"


class Appended(NamedTuple):
    """The result of an append: the stream's new version and the position after the events.

    A reader of all events that has reached that position has seen them.
    """

    version: int
    position: Position


class Committed(NamedTuple):
    """The result of a transaction: the new version of each stream that it changed, and the position after its events.

    `value` is what its function returned. If its id was known, it is `repeated` and has no value.
    """

    versions: Mapping[str, int]
    position: Position
    value: Any = None
    repeated: bool = False


class _RecordedFields(NamedTuple):
    event: Any
    stream: str
    version: int
    time_ms: int
    id: str
    position: Position


class Recorded(_RecordedFields):
    """An event with its metadata. `metadata` is not a field of the tuple, so it unpacks into six values.

    `position` is the position after it. From `read_all` and `subscribe`, reading can resume there; from `read` it
    covers only the stream's partition.
    """

    stored_metadata: bytes = b""

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self.time_ms / 1000, UTC)

    @property
    def event_id(self) -> str:
        """Identifies this event in its store. `id` is shared by the events of one append."""
        return f"{self.stream}@{self.version}"

    @property
    def metadata(self) -> dict[str, Any]:
        """An event that no other event caused has the id of its append as correlation and causation id."""
        own = self.id or self.event_id
        try:
            stored = msgspec.json.decode(self.stored_metadata or b"{}", type=dict[str, Any])
        except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:  # written by another producer
            raise UnknownEvent(f"the metadata of event {self.event_id} is not a JSON object: {error}") from None
        return {CORRELATION_ID: own, CAUSATION_ID: own, **stored}

    @property
    def correlation_id(self) -> str:
        """Shared by all events that follow from the same first command."""
        return str(self.metadata[CORRELATION_ID])

    @property
    def causation_id(self) -> str:
        """The `event_id` of the event that caused this one, or the id of its command."""
        return str(self.metadata[CAUSATION_ID])


class Batch(NamedTuple):
    """The events of one fetch and the position after them. The position can advance without events.

    `traces`: the `traceparent` values of the appends, if they were traced.
    """

    events: list[Recorded]
    position: Position
    traces: Collection[str] = ()
