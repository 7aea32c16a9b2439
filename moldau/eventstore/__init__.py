"""Event sourcing on a Kafka topic: versioned event streams, aggregate state, and SQL views.

Start with `Store`, or with `SyncStore` in synchronous code.

Example:
    The examples of this package assume that its names, and those of `moldau.eventstore.testing`, are imported. They
    use these definitions:

    >>> import asyncio
    >>> import msgspec
    >>> class Deposit(msgspec.Struct):  # a command
    ...     amount: int
    >>> class Deposited(msgspec.Struct, frozen=True, tag="deposited"):  # an event
    ...     amount: int
    >>> def decide(command, balance):
    ...     if balance + command.amount < 0:
    ...         raise ValueError("insufficient funds")
    ...     return [Deposited(command.amount)]
    >>> def evolve(balance, event):
    ...     return balance + event.amount
    >>> accounts = Decider(lambda: 0, decide, evolve)
"""

from __future__ import annotations

from moldau.client.errors import Unreachable
from moldau.client.events.produce_errors import ProduceError
from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import (
    Conflict,
    EventsDeleted,
    EventsLost,
    ForeignPosition,
    InvalidEvent,
    KeyMissing,
    KeysUnavailable,
    StoreError,
    StreamCorrupt,
    StreamDeleted,
    SubjectForgotten,
    Superseded,
    UnknownEvent,
    ViewTimeout,
)
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.events.metadata import event_context
from moldau.eventstore.events.personal import Forgotten, Personal
from moldau.eventstore.events.value_codecs import register_codec
from moldau.eventstore.logs.memory_log import MemoryLog
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.current_states.state_projection import StateProjection
from moldau.eventstore.projections.parked_event import ParkedEvent
from moldau.eventstore.projections.progress import Progress
from moldau.eventstore.projections.projection import Projection
from moldau.eventstore.projections.view_connection import AsyncViewConnection
from moldau.eventstore.records import Appended, Batch, Committed, Deletion, Recorded
from moldau.eventstore.states.snapshots import Snapshots
from moldau.eventstore.store import Store
from moldau.eventstore.subscriptions.parking import Parked
from moldau.eventstore.subscriptions.processes.manager import ProcessManager
from moldau.eventstore.subscriptions.processes.process import Process, Rejection, Sent
from moldau.eventstore.subscriptions.subscription import Subscription
from moldau.eventstore.sync_store import Background, SyncStore, SyncTransaction
from moldau.eventstore.writing.importing import Imported, PastEvent
from moldau.eventstore.writing.transaction import Transaction

__all__ = [
    "Appended",
    "AsyncViewConnection",
    "Background",
    "Batch",
    "Committed",
    "Conflict",
    "Decider",
    "Deleted",
    "Deletion",
    "EventsDeleted",
    "EventsLost",
    "ForeignPosition",
    "Forgotten",
    "Imported",
    "InvalidEvent",
    "KeyMissing",
    "KeysUnavailable",
    "MemoryLog",
    "Parked",
    "ParkedEvent",
    "PastEvent",
    "Personal",
    "Position",
    "Process",
    "ProcessManager",
    "ProduceError",
    "Progress",
    "Projection",
    "Recorded",
    "Rejection",
    "Sent",
    "Snapshots",
    "StateProjection",
    "Store",
    "StoreError",
    "StreamCorrupt",
    "StreamDeleted",
    "SubjectForgotten",
    "Subscription",
    "Superseded",
    "SyncStore",
    "SyncTransaction",
    "Transaction",
    "UnknownEvent",
    "Unreachable",
    "ViewTimeout",
    "event_context",
    "register_codec",
]
