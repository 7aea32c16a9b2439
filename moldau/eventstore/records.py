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
    """The result of `Store.append` or `Store.handle`.

    Attributes:
        version: The stream's version after the write.
        position: The position after the events. A reader of all events that has reached it has seen them.
    """

    version: int
    position: Position


class Committed(NamedTuple):
    """The result of `Store.atomically`.

    Attributes:
        versions: The new version of each stream that the transaction changed.
        position: The position after its events.
        value: The result of the transaction's function, or None if `repeated` is true.
        repeated: Whether a transaction with this id had been committed before.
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
    """A stored event, with its place in the store and its metadata.

    As a tuple, it unpacks into the six attributes below.

    Attributes:
        event: The decoded event.
        stream: The name of its stream.
        version: Its version in that stream, starting at 1.
        time_ms: When it was appended, in epoch milliseconds by the writer's clock.
        id: The id of the append, command or transaction that wrote it. It is generated if the caller gave none.
        position: The position after the event. If it came from `read_all` or `subscribe`, reading can resume there. If
            it came from `read`, it covers only the stream's partition.
    """

    stored_metadata: bytes = b""

    @property
    def time(self) -> datetime:
        """When the event was appended, as a `datetime` in UTC."""
        return datetime.fromtimestamp(self.time_ms / 1000, UTC)

    @property
    def event_id(self) -> str:
        """The text STREAM@VERSION, which identifies the event in its store. It suits as an idempotency key."""
        return f"{self.stream}@{self.version}"

    @property
    def metadata(self) -> dict[str, Any]:
        """The event's metadata, including `correlation_id` and `causation_id`.

        If no other event caused this one, both are the id of its append.

        Raises:
            UnknownEvent: Another producer stored metadata that is not a JSON object.
        """
        own = self.id or self.event_id
        try:
            stored = msgspec.json.decode(self.stored_metadata or b"{}", type=dict[str, Any])
        except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:  # written by another producer
            raise UnknownEvent(f"the metadata of event {self.event_id} is not a JSON object: {error}") from None
        return {CORRELATION_ID: own, CAUSATION_ID: own, **stored}

    @property
    def correlation_id(self) -> str:
        """The id that is shared by all events that follow from the same first command."""
        return str(self.metadata[CORRELATION_ID])

    @property
    def causation_id(self) -> str:
        """The `event_id` of the event that caused this one, or else the id of its own append or command."""
        return str(self.metadata[CAUSATION_ID])


class Batch(NamedTuple):
    """The events of one fetch, as `Store.batches` yields them.

    Attributes:
        events: The events. The list may be empty, because the position can advance without events.
        position: The position after them, from which reading can resume.
        traces: The `traceparent` values of the appends that were traced.
    """

    events: list[Recorded]
    position: Position
    traces: Collection[str] = ()
