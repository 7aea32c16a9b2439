"""The exceptions of the event store."""

from __future__ import annotations

from moldau.core.base.errors import MoldauError


class StoreError(MoldauError):
    """The base class of the event store's errors. It is also raised if the topic cannot be used as a store."""


class Conflict(StoreError):
    """A stream is not at the expected version, usually because another writer appended first. Nothing was appended.

    Attributes:
        stream: The name of the stream.
        expected: The version that the writer expected.
        actual: The version that the stream has.
    """

    def __init__(self, stream: str, expected: int, actual: int) -> None:
        super().__init__(f"stream {stream!r} is at version {actual}, not {expected}")
        self.stream = stream
        self.expected = expected
        self.actual = actual


class EventsDeleted(StoreError):
    """The events that a reader needs next were deleted from the topic."""


class EventsLost(StoreError):
    """Events that a reader has seen are gone, for example after a restore. Data built from them is invalid."""


class StreamDeleted(StoreError):
    """The stream was deleted, so it can be neither loaded nor continued.

    Attributes:
        stream: The name of the stream.
    """

    def __init__(self, stream: str) -> None:
        super().__init__(f"stream {stream!r} was deleted, and its name cannot be used again")
        self.stream = stream


class StreamCorrupt(StoreError):
    """A record does not have the next version of its stream. A client other than an event store wrote it."""


class InvalidEvent(StoreError):
    """An event would change when it is read back, or its metadata is not JSON. Nothing was appended."""


class UnknownEvent(StoreError):
    """A stored event matches neither the store's `events` nor its `upcast`. The message gives its location."""


class KeyMissing(StoreError):
    """An encryption key for personal fields is missing, although it was not erased on purpose."""


class KeysUnavailable(StoreError):
    """The database of encryption keys failed or did not respond. The call can be repeated."""


class SubjectForgotten(InvalidEvent):
    """An event has personal data of a subject (a person) whose data was erased. Nothing was appended."""


class ForeignPosition(StoreError, ValueError):
    """A position is from another topic, or from one that has since been recreated."""


class Superseded(StoreError):
    """Another version of a projection has replaced this one, so this version must not write."""


class ViewTimeout(StoreError, TimeoutError):
    """A projection did not reach a position in time. The write that was waited for is still stored."""
