"""Event sourcing on a Kafka topic: streams of events with versions, the states they make, views in SQL.

All that is public stands in `__all__`; `docs/eventstore.md` shows it whole.
"""

from __future__ import annotations

from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import Conflict, EventsDeleted, InvalidEvent, StoreError, UnknownEvent
from moldau.eventstore.memory import MemoryLog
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
]
