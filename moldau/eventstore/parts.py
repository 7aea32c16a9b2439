"""The parts of a store that its readers and writers share. Not public."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from moldau.eventstore.errors import ForeignPosition
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.events.split import Split
from moldau.eventstore.logs.log import EncodedEvent, EventLog, StoredEvent
from moldau.eventstore.positions import Position
from moldau.eventstore.records import Recorded
from moldau.worker.tracing import Tracer

if TYPE_CHECKING:
    from moldau.eventstore.privacy.field_encryption import FieldEncryption


@dataclass(slots=True)
class StoreParts:
    topic: str
    log: EventLog
    codec: EventCodec
    privacy: FieldEncryption | None = None
    tracer: Tracer | None = None
    is_open: bool = False
    unreadable: dict[object, str] = field(default_factory=dict)  # why a reader keeps retrying, by reader

    def require_open(self) -> None:
        if not self.is_open:
            raise RuntimeError("the store is not open: use it inside `async with`")

    async def encode(self, stream: str, events: Sequence[Any], metadata: bytes) -> tuple[list[EncodedEvent], list[Any]]:
        """The stored form of new events, and the events that readers will get from it. Raises InvalidEvent."""
        if type(events) in self.codec.names:
            raise TypeError(f"events must be a list: write [{type(events).__name__}(...)]")
        stored, read_back = [], []
        for event in events:
            encoded, decoded = self.codec.round_trip(event)
            if metadata:
                encoded = encoded._replace(metadata=metadata)
            stored.append(encoded if self.privacy is None else await self.privacy.protect(stream, event, encoded))
            read_back.append(decoded)
        return stored, read_back

    async def reveal(self, events: Sequence[StoredEvent], subjects: set[str] | None = None) -> Sequence[StoredEvent]:
        """Prepare events for decoding: decrypt them as `FieldEncryption.reveal` does, and look for renamed fields."""
        if events:
            events = events if self.privacy is None else await self.privacy.reveal(events, subjects)
            self.codec.sample(events)
        return events

    @property
    def generation(self) -> int:
        return 0 if self.privacy is None else self.privacy.keyring.generation

    async def forgot_since(self, generation: int) -> bool:
        """Whether values that were revealed at this `generation` may be outdated."""
        if self.privacy is None:
            return False
        await self.privacy.keyring.refresh()
        return self.privacy.keyring.generation != generation

    def recorded(self, revealed: StoredEvent, position: Position) -> list[Recorded]:
        """The events of a record: one, unless an upcaster splits it. Anchors `position`. Raises UnknownEvent."""
        stream, version, partition, offset, time_ms, _, id, _, metadata = revealed
        event = self.codec.decode(revealed)
        position._record = revealed
        if type(event) is not Split:
            recorded = tuple.__new__(Recorded, (event, stream, version, time_ms, id, position))
            if metadata:
                recorded.stored_metadata = metadata
            return [recorded]
        parts, before = [], position.behind(partition, offset, position.anchors[partition])
        for number, part in enumerate(event):
            is_last = number == len(event) - 1
            recorded = Recorded(part, stream, version, time_ms, id, position if is_last else before)
            recorded.stored_metadata, recorded.part, recorded.is_last_part = metadata, number, is_last
            parts.append(recorded)
        return parts

    async def decode(self, stored: StoredEvent, subjects: set[str]) -> list[Recorded]:
        """Decrypt and decode one record. The subjects of its personal values are added to `subjects`."""
        (revealed,) = await self.reveal([stored], subjects)
        return self.recorded(revealed, self.position_after(stored.stream, stored.offset + 1))

    def position_after(self, stream: str, next_offset: int) -> Position:
        """A position that covers only the stream's partition."""
        log = self.log
        offsets = [0] * log.partitions
        offsets[log.partition_of(stream)] = next_offset
        return Position(tuple(offsets), log.identity)

    def begin(self, after: Position | None) -> Position:
        """Where a reader starts. Raises ForeignPosition."""
        partitions, identity = self.log.partitions, self.log.identity
        if after is None:
            return Position((0,) * partitions, identity)
        if not isinstance(after, Position):
            raise TypeError(f"after must be a Position, not {type(after).__name__}: use Position.parse(text)")
        if len(after.offsets) != partitions:
            raise ForeignPosition(f"position {after} is from another store: this topic has {partitions} partitions")
        if after.topic_id not in ("", identity):
            raise ForeignPosition(
                f"position {after} is from another topic, or {self.topic} was deleted and created again (its id is "
                f"{identity}). Discard the position and what was built from it, and read from the beginning"
            )
        return Position(after.offsets, identity, after.anchors)
