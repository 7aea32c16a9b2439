"""Decodes the MessagePack log entries of Fluentd, Fluent Bit and Docker.

An entry has one of these forms:

    [time, record]
    [[time, metadata], record]      Fluent Bit 2.1 and later
    [[-1, metadata], attributes]    begins a Fluent Bit group, whose events share a resource and a scope
    [[-2, metadata], {}]            ends the group

Group markers are not stored. Instead, each event gets its group's fields, such as `resource.service.name`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec

from moldau.connect.listeners.event_values import EventValues
from moldau.connect.listeners.limits import TOO_DEEP, Malformed, TooLarge
from moldau.connect.listeners.message_pack import Extension, Reader
from moldau.connect.parsing.parsed_line import renamed
from moldau.connect.parsing.severity import severity_of_otlp_number

_EVENT_TIME = struct.Struct(">II")  # seconds and nanoseconds
_SECONDS_MAX = 10**11  # This is in the year 5138. Larger timestamps are assumed not to be in seconds.
_MILLISECONDS_MAX = 1000 * _SECONDS_MAX
_GROUP_STARTS = (-1, (1 << 32) - 1, (1 << 64) - 1)  # the time -1, in signed and unsigned encodings
_GROUP_ENDS = (-2, (1 << 32) - 2, (1 << 64) - 2)
_GROUP_MARKERS = (*_GROUP_STARTS, *_GROUP_ENDS)
_OTLP_FIELDS = ("severity_number", "severity_text", "event_name", "trace_id", "span_id", "trace_flags")
_OTLP_ID_BYTES = {"trace_id": 16, "span_id": 8}


class FluentEvent(NamedTuple):
    """A decoded Fluent event. `own` has the fields from outside the record, such as the sender and the tag."""

    time_ms: int | None
    own: dict[str, Any]
    record: dict[str, Any]


class FluentEvents:
    """Reads the entries of one sender, in their order."""

    def __init__(self, values: EventValues) -> None:
        self._values = values
        self._group: dict[str, Any] = {}

    def of_entries(self, reader: Reader, own: dict[str, Any], count: int | None = None) -> Iterator[FluentEvent]:
        """Yield the events in the next `count` entries, or in all remaining entries if `count` is None."""
        self._group = {}
        while reader.has_more if count is None else (count := count - 1) >= 0:
            if (event := self.next_event(reader, own)) is not None:
                yield event

    def next_event(self, reader: Reader, own: dict[str, Any], *, is_bare: bool = False) -> FluentEvent | None:
        """Read one Fluent entry and return its event, or None for a group marker or a rejected event.

        A malformed entry is kept as text. With `is_bare`, the time and the record are not enclosed in an array.
        """
        try:
            entry = reader.next_value(bare_size=2 if is_bare else None)
        except (TooLarge, Malformed) as error:
            return self._unreadable(reader, own, error)
        if reader.was_too_deep:
            self._values.note_irregular(own, TOO_DEEP)
        if type(entry) is not list or len(entry) != 2:
            self._values.note_irregular(own, "an entry is not a pair of a time and a record")
            entry = [None, entry]
        moment, record = entry
        metadata = None
        if type(moment) is list and len(moment) == 2:
            moment, metadata = moment
        if type(record) is not dict:
            self._values.note_irregular(own, "a record is not a map, so it is used as the message")
            record = {"message": record if type(record) is str else msgspec.json.encode(record).decode()}
        seconds = moment
        nanoseconds = 0
        if type(moment) is Extension and moment.code == 0 and len(moment.data) == _EVENT_TIME.size:
            seconds, nanoseconds = _EVENT_TIME.unpack(moment.data)
        if seconds in _GROUP_MARKERS and self._take_group_marker(seconds, metadata, record):
            return None
        if self._group or metadata:
            own = self._add_group_and_metadata(reader, own, record, metadata)
        # A time of 0 means that the time of arrival should be used.
        if type(seconds) in (int, float) and 0 <= seconds < _SECONDS_MAX:
            return FluentEvent(round(seconds * 1000) + nanoseconds // 1_000_000 or None, own, record)
        return self._with_unusual_time(moment, own, record)

    def _unreadable(self, reader: Reader, own: dict[str, Any], error: TooLarge | Malformed) -> FluentEvent | None:
        """Reject an entry that is too large. For a malformed entry, return the rest of the request as text."""
        if isinstance(error, TooLarge):
            self._values.reject(own, error)
            return None
        self._values.note_irregular(own, f"the rest of its request is kept as text, because {error}")
        return FluentEvent(None, own, {"message": reader.rest_as_text()})

    def _take_group_marker(self, seconds: Any, metadata: Any, record: dict[str, Any]) -> bool:
        """Begin or end a group if the entry is a group marker, and return whether it is one."""
        if seconds in _GROUP_STARTS and (metadata is not None or record.keys() <= {"resource", "scope"}):
            self._group = {name: _with_attributes_inline(part) for name, part in record.items()}
            return True
        if seconds in _GROUP_ENDS and not record:
            self._group = {}
            return True
        return False

    def _add_group_and_metadata(
        self, reader: Reader, own: dict[str, Any], record: dict[str, Any], metadata: Any
    ) -> dict[str, Any]:
        """Add the group's fields and the metadata's OTLP fields to `record`. Return `own` with the metadata."""
        if self._group:
            record |= renamed(self._group, record)
        if not metadata:
            return own
        if type(metadata) is dict and type(otlp := metadata.get("otlp")) is dict:
            _add_otlp_fields(record, otlp, reader)
        return own | {"metadata": metadata}

    def _with_unusual_time(self, moment: Any, own: dict[str, Any], record: dict[str, Any]) -> FluentEvent:
        """Return the event for an entry whose time is not in seconds. An invalid time is kept in `timestamp_`."""
        time_ms = None if moment is None else self._values.read_time(str(moment))
        if moment is not None and (time_ms is None or time_ms >= _MILLISECONDS_MAX):
            self._values.note_irregular(own, "its time is not valid, and is kept in the field timestamp_")
            time_ms = None
            own = own | {"timestamp_": msgspec.json.encode(moment).decode().strip('"')}
        return FluentEvent(time_ms, own, record)

    def item(self, event: FluentEvent, received_ms: int) -> bytes | None:
        """Return an event's record value as JSON, or None if the event is rejected."""
        time_ms, own, record = event
        if "message" not in record and isinstance(record.get("log"), str):  # Docker, and Fluent Bit's tail input
            record["message"] = record.pop("log")
        return self._values.of_json(msgspec.json.encode(record), own, received_ms, time_ms)


def _with_attributes_inline(part: Any) -> Any:
    """Return a group's resource or scope with the entries of its `attributes` moved up one level.

    The fields then get the same names as in the OTLP listener and sink.
    """
    if type(part) is not dict or type(part.get("attributes")) is not dict:
        return part
    others = {name: value for name, value in part.items() if name != "attributes"}
    return others | renamed(part["attributes"], others)


def _add_otlp_fields(record: dict[str, Any], otlp: dict[str, Any], reader: Reader) -> None:
    """Copy the OpenTelemetry fields in Fluent Bit's metadata into a record, keeping its existing fields.

    Binary trace and span ids are converted to hexadecimal.
    """
    for name, size in _OTLP_ID_BYTES.items():
        if type(otlp.get(name)) is str and len(binary := reader.undecoded(otlp[name])) == size:
            otlp[name] = binary.hex() if any(binary) else ""
    parts = {"severity": severity_of_otlp_number(otlp.get("severity_number"))}
    parts |= {name: otlp.get(name) for name in _OTLP_FIELDS}
    record.update({name: value for name, value in parts.items() if value and name not in record})
