"""An event that a projection has set aside."""

from __future__ import annotations

from typing import NamedTuple


class ParkedEvent(NamedTuple):
    """An event that was set aside after a projection's handler failed. See `Projection.parked`.

    Attributes:
        topic: The topic of its store.
        stream: The name of its stream.
        version: Its version in that stream.
        partition: Its partition.
        offset: Its offset.
        type: The stored name of its type.
        error: The class of the last exception. The message is not stored, because it may quote personal values.
        attempts: The number of failures, including failed replays.
        time_ms: When it was last parked, in epoch milliseconds.
        requested: "replay" or "discard" if that was requested and is not yet done, or else "".
        held: The number of later events of its stream that wait for it.
    """

    topic: str
    stream: str
    version: int
    partition: int
    offset: int
    type: str
    error: str
    attempts: int
    time_ms: int
    requested: str
    held: int
