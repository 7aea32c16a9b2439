"""Event sourcing on a Kafka topic: versioned event streams, aggregate state, and SQL views.

The public API is `__all__`; see `docs/eventstore.md`.
"""

from __future__ import annotations

from moldau.client.errors import Unreachable
from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import (
    Conflict,
    EventsDeleted,
    InvalidEvent,
    KeyMissing,
    KeysUnavailable,
    StoreError,
    SubjectForgotten,
    UnknownEvent,
)
from moldau.eventstore.events.metadata import event_context
from moldau.eventstore.events.personal import Forgotten, Personal
from moldau.eventstore.logs.memory_log import MemoryLog
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.projection import Progress, Projection
from moldau.eventstore.records import Appended, Batch, Committed, Recorded
from moldau.eventstore.store import Store
from moldau.eventstore.writing.transaction import Transaction

__all__ = [
    "Appended",
    "Batch",
    "Committed",
    "Conflict",
    "Decider",
    "EventsDeleted",
    "Forgotten",
    "InvalidEvent",
    "KeyMissing",
    "KeysUnavailable",
    "MemoryLog",
    "Personal",
    "Position",
    "Progress",
    "Projection",
    "Recorded",
    "Store",
    "StoreError",
    "SubjectForgotten",
    "Transaction",
    "UnknownEvent",
    "Unreachable",
    "event_context",
]
