"""Converts events (tagged msgspec structs) to and from their stored JSON, and upcasts retired event types."""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Union

import msgspec

from moldau.eventstore.errors import InvalidEvent, UnknownEvent
from moldau.eventstore.logs.log import EncodedEvent, StoredEvent
from moldau.worker.user_code import require_sync, sync_result

Upcast = Callable[[dict[str, Any]], msgspec.Struct]

# Python's recursion limit counts the caller's frames too, and a reader's stack may be deeper than the writer's.
_SPARE_DEPTH = 200
# msgspec raises the last two for invalid UTF-8 and for deep nesting.
_UNREADABLE = (msgspec.MsgspecError, UnicodeError, RecursionError)


class EventCodec:
    """The event types of one store. `upcast` maps a retired type's name to a function that converts its fields."""

    def __init__(self, events: Iterable[type[Any]], upcast: Mapping[str, Upcast]) -> None:
        """Raises TypeError or ValueError unless each type has a unique tag."""
        self._names: dict[type, str] = {}
        types = tuple(events)
        if not types:
            raise ValueError("events: at least one event type is required")
        for each in types:
            name = _tag_of(each)
            if name in self._names.values():
                raise ValueError(f"events: two types have the tag {name!r}")
            if name in upcast:
                raise ValueError(
                    f"upcast: {name!r} is the tag of {each.__name__} too. Give the new type its own tag, "
                    "so that old events can be distinguished from new ones"
                )
            self._names[each] = name
        self._tag_field = types[0].__struct_config__.tag_field or "type"
        if any(each.__struct_config__.tag_field != self._tag_field for each in types):
            raise ValueError("events: all types need the same tag_field")
        self._known = frozenset(self._names.values())
        self._upcast = dict(upcast)
        for name, function in self._upcast.items():
            require_sync(function, f"the upcaster of {name!r}")
        union: Any = Union[types]  # noqa: UP007 - built at run time
        self._one = msgspec.json.Decoder(union)
        self._many = msgspec.json.Decoder(list[union])
        self._encode = msgspec.json.Encoder().encode

    def encode(self, event: msgspec.Struct) -> EncodedEvent:
        """Raises TypeError for an event of another store, InvalidEvent for one that could not be read back."""
        return self.round_trip(event)[0]

    def round_trip(self, event: msgspec.Struct) -> tuple[EncodedEvent, Any]:
        """The stored form of an event, and the event that readers will get from it. Raises as `encode`."""
        name = self._names.get(type(event))
        if name is None:
            raise TypeError(f"{type(event).__name__} is not an event type of this store: add it to `events`")
        try:
            data = self._encode(event)
            decoded = self._one.decode(data)
            check_depth(data)
        except RecursionError:
            raise InvalidEvent(f"{type(event).__name__} was not appended: it is nested too deeply") from None
        except _UNREADABLE as error:
            raise InvalidEvent(
                f"{type(event).__name__} was not appended, because it could not be read back: {error}. "
                "Give its fields values of their declared types"
            ) from None
        if b"null" in data and _has_non_finite(msgspec.to_builtins(event)):
            raise InvalidEvent(
                f"{type(event).__name__} was not appended: JSON has no NaN or Infinity, so it would be read back "
                "with None. Use a Decimal or a string for such values"
            )
        return EncodedEvent(name, data), decoded

    def may_be(self, stored: StoredEvent, types: Collection[type]) -> bool:
        """Whether an event that does not decode could be of one of `types`."""
        if stored.type in self._upcast:
            return True
        names = [stored.type] if stored.type else []
        with contextlib.suppress(*_UNREADABLE, KeyError):  # other producers may omit the header
            fields = msgspec.json.decode(stored.data, type=dict[str, msgspec.Raw])
            names.append(msgspec.json.decode(fields[self._tag_field]))
        tags = [each.__struct_config__.tag for each in types if issubclass(each, msgspec.Struct)]
        return not names or any(name in tags for name in names)

    def decode(self, stored: StoredEvent) -> Any:
        """Raises UnknownEvent."""
        upcast = self._upcast.get(stored.type)
        try:
            if upcast is None:
                return self._one.decode(stored.data)
            fields = msgspec.json.decode(stored.data, type=dict[str, Any])
        except _UNREADABLE as error:
            raise UnknownEvent(self._problem(stored, str(error))) from None
        fields.pop(self._tag_field, None)
        return sync_result(upcast(fields), f"the upcaster of {stored.type!r}")

    def decode_many(self, stored: Sequence[StoredEvent]) -> list[Any]:
        """Raises UnknownEvent. One call of the decoder for all events is much faster than one for each."""
        try:
            found: list[Any] = self._many.decode(b"[" + b",".join([event.data for event in stored]) + b"]")
        except _UNREADABLE:
            found = []
        # Joined with others, an empty value or one with two objects can pass for valid JSON.
        return found if len(found) == len(stored) else [self.decode(event) for event in stored]

    def _problem(self, stored: StoredEvent, why: str) -> str:
        where = (
            f"stream {stored.stream!r}, version {stored.version} (partition {stored.partition}, offset {stored.offset})"
        )
        if stored.type not in self._known:
            return f"{where} is of type {stored.type!r}: add its struct to `events`, or a function to `upcast`"
        return f"{where} does not match its type {stored.type!r}: {why}"


def check_depth(data: bytes) -> None:
    """Raises RecursionError for JSON that is nested so deeply that a reader might fail on it."""
    if len(data) > 2 * _SPARE_DEPTH:
        msgspec.json.decode(b"[" * _SPARE_DEPTH + data + b"]" * _SPARE_DEPTH, type=msgspec.Raw)


def _has_non_finite(value: Any) -> bool:
    if isinstance(value, float):
        return not math.isfinite(value)
    if isinstance(value, dict):
        value = list(value.values())
    return isinstance(value, list | tuple) and any(map(_has_non_finite, value))


def _tag_of(event: type[msgspec.Struct]) -> str:
    if not (isinstance(event, type) and issubclass(event, msgspec.Struct)):
        raise TypeError(f"events: {event!r} is not a msgspec.Struct")
    tag = event.__struct_config__.tag
    if not isinstance(tag, str):
        raise TypeError(f"events: {event.__name__} needs a tag to be stored under: {event.__name__}(Struct, tag='...')")
    return tag
