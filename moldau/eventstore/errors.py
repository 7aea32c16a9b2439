"""The exceptions of the event store."""

from __future__ import annotations

from moldau.core.base.errors import MoldauError


class StoreError(MoldauError):
    """The topic cannot be used as an event store, or an event is unusable."""


class Conflict(StoreError):
    """The stream is not at the expected version, because another writer appended first. Nothing was appended."""

    def __init__(self, stream: str, expected: int, actual: int) -> None:
        super().__init__(f"stream {stream!r} is at version {actual}, not {expected}")
        self.stream = stream
        self.expected = expected
        self.actual = actual


class EventsDeleted(StoreError):
    """The events that a reader needs next were deleted from the topic."""


class StreamCorrupt(StoreError):
    """A client other than an event store wrote a record that does not continue its stream."""


class InvalidEvent(StoreError):
    """An event that could not be read back as it is. Nothing was appended."""


class UnknownEvent(StoreError):
    """An event that matches neither `events` nor `upcast`. The message gives its location."""


class KeyMissing(StoreError):
    """A key that personal fields need is not available, although its subject was not forgotten."""


class KeysUnavailable(StoreError):
    """The key database failed or did not respond. The call can be repeated."""


class SubjectForgotten(InvalidEvent):
    """An event has a personal value of a subject that was forgotten. Nothing was appended."""


class ForeignPosition(StoreError, ValueError):
    """A position is from another topic, or from one that has since been recreated."""


class Superseded(StoreError):
    """Another version of the view is live, so this version must not write."""


class ViewTimeout(StoreError, TimeoutError):
    """A view did not reach a position in time. The write itself is stored."""
