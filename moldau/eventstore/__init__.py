"""Event sourcing on a Kafka topic: versioned event streams, aggregate state, and SQL views.

The public API is `__all__`; see `docs/eventstore.md`.
"""

from __future__ import annotations

from moldau.client.errors import Unreachable
from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import Conflict, EventsDeleted, InvalidEvent, StoreError, UnknownEvent
from moldau.eventstore.memory_log import MemoryLog
from moldau.eventstore.positions import Position
from moldau.eventstore.projection import Progress, Projection
from moldau.eventstore.store import Appended, Batch, Recorded, Store

__all__ = [
    "Appended",
    "Batch",
    "Conflict",
    "Decider",
    "EventsDeleted",
    "InvalidEvent",
    "MemoryLog",
    "Position",
    "Progress",
    "Projection",
    "Recorded",
    "Store",
    "StoreError",
    "UnknownEvent",
    "Unreachable",
]
