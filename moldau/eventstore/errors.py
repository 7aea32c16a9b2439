"""What can go wrong with a store, for who uses it."""

from __future__ import annotations

from moldau.core.base.errors import MoldauError


class StoreError(MoldauError):
    """The topic cannot be an event store, or an event cannot be used. The text says which, and what to do."""


class Conflict(StoreError):
    """The stream is at another version than was expected: somebody else wrote to it. Nothing was appended."""

    def __init__(self, stream: str, expected: int, actual: int) -> None:
        super().__init__(f"stream {stream!r} is at version {actual}, not {expected}")
        self.stream = stream
        self.expected = expected
        self.actual = actual


class EventsDeleted(StoreError):
    """The events that a reader needs next were deleted from the topic."""


class InvalidEvent(StoreError):
    """An event that could not be read back as it is. Nothing was appended."""


class UnknownEvent(StoreError):
    """An event that the store's `events` and `upcast` do not describe; the text says where it lies."""
