r"""Each event of an HTTP, OTLP or Forward request becomes a value by itself. One event never fails its request.

A sender would drop or resend a rejected request as a whole. So these events are repaired, and counted as
`irregular_events`:

| Event | Result |
|---|---|
| Half a surrogate pair or an unknown escape in JSON | It is escaped in the text: `\ud83d` |
| More than 64 levels of nesting | The deeper levels become one string |
| An invalid time in Forward or OTLP | The time of arrival, with the given value in `timestamp_` |
| A field of the wrong type in OTLP's JSON | An attribute with its text |
| Anything else that cannot be decoded, or is not an object | Its text is the `message` |

NaN, an infinity, a number out of range and a MessagePack key of another type become strings, and are not counted.

An event is **not stored** if it exceeds `queue.max.bytes`, or has more than one value for each 16 bytes of that limit.
It is counted as `rejected_events`, and HTTP and OTLP report it in the response. An event may always have 10,000 values.

The content fails a request only if it is too large or its events cannot be separated, as in a truncated array.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from moldau.connect.listeners.event_counters import EventCounters
from moldau.connect.listeners.limits import DEPTH_MAX, TooLarge, ValueBudget, event_too_large
from moldau.connect.listeners.queue import ITEM_BYTES
from moldau.connect.parsing.common_fields import CommonFields
from moldau.connect.parsing.json_lines import is_deeper, parse_json
from moldau.connect.parsing.json_repair import repaired
from moldau.connect.parsing.parsed_line import LAST_MARK, ParsedLine, value_of
from moldau.connect.parsing.settings import ParserSettings
from moldau.connect.parsing.severity import without_colours

EVENT_COUNTERS = ("irregular_events", "rejected_events")
# Fluent Bit's JSON begins with the time of the event, in one of these formats.
_FLUENT_BIT_DATE = re.compile(r'\{"date":"?([0-9]{10}\.[0-9]++|[0-9T:-]{19}\.[0-9]{6}Z)"?,')
_ENCODE = msgspec.json.Encoder().encode


class Items(NamedTuple):
    """The record values of a request in JSON, and its rejected events with the reason for the last."""

    accepted: list[bytes]
    rejected: int
    reason: str


class EventValues:
    """For one thread. The methods `of_...` return a record value in JSON, or None if the event is rejected.

    `own` are the listener's fields, with `sender`. The setting `parser` applies to lines and to messages.
    """

    def __init__(self, settings: ParserSettings, counts: Counter[str], counters: EventCounters, most: int) -> None:
        self.most_bytes = most  # of an event
        self._counters = counters
        self._parser = settings.value_parser(counts)
        self._has_parser = settings.parser is not None
        times = settings.timestamp_parser(counts)
        self._common, self._repeated_hours = CommonFields(times), times.repeated_hours
        self.read_time = settings.timestamp_parser(counts).read  # for times outside of a record
        self._budget = ValueBudget(most)
        self._rejected, self._reason = 0, ""

    def of_line(self, line: str, own: Mapping[str, Any], received_ms: int) -> bytes | None:
        return self._item(self._parser.value(line, own, received_ms), own)

    def of_json(
        self, text: bytes, own: Mapping[str, Any], received_ms: int, time_ms: int | None = None
    ) -> bytes | None:
        """An object is read as by parser=json, and a string as a line. Any other text is a line as it is."""
        if not self.admits_json(text, own):
            return None
        line = text.decode(errors="backslashreplace")
        if text.startswith(b'"') and (string := self._string(text, own)) is not None:
            return self.of_line(string, own, received_ms)
        if time_ms is None and (date := _FLUENT_BIT_DATE.match(line)) is not None:
            time_ms = self.read_time(date[1])
        self._repeated_hours.line = own, received_ms, time_ms
        event = self._object(line, time_ms)
        if event is None and text.startswith(b"{"):
            valid = repaired(text, DEPTH_MAX).decode(errors="backslashreplace")
            if (event := self._object(valid, time_ms)) is not None:
                line = valid
                self.note_irregular(own, "it has a value that is invalid or nested too deeply, which is kept as text")
        if event is None:
            self.note_irregular(own, "it is not a JSON object, and becomes the message")
            return self._item(self._parser.value(line, own, received_ms, time_ms), own)
        if event.message == line and "date" in event.fields and type(event.fields.get("log")) is str:
            event = event._replace(message=event.fields["log"])  # as in Fluent Bit's MessagePack
        if event.message == line:  # it has no message to parse
            return self._item(value_of(event, own, received_ms, time_ms), own)
        return self.of_event(event, own, received_ms, time_ms)

    def of_event(
        self, event: ParsedLine, own: Mapping[str, Any], received_ms: int, time_ms: int | None = None
    ) -> bytes | None:
        value = value_of(event, own, received_ms, time_ms)
        if self._has_parser:
            timestamp = None if value.pop("timestamp_missing", False) else value["timestamp"]
            del value["timestamp"], value["severity"], value["message"]
            value = self._parser.value(event.message, value, received_ms, timestamp, event.severity)
            if LAST_MARK in event.fields:
                value["message"] = event.message
        return self._item(value, own)

    def collect(self, items: Iterable[bytes | None], most: int) -> Items:
        """The items of a request that is stored as a whole. Raises TooLarge, also if all its events are rejected."""
        accepted, room, self._rejected = [], most, 0
        for item in filter(None, items):
            room -= len(item) + ITEM_BYTES
            if room < 0:
                raise TooLarge(f"its records take more than {most} bytes; send less at once, or raise queue.max.bytes")
            accepted.append(item)
        if self._rejected and not accepted:
            raise TooLarge(self._reason)
        return Items(accepted, self._rejected, self._reason if self._rejected else "")

    def admits_json(self, text: bytes, own: Mapping[str, Any]) -> bool:
        """Rejects an event that has too many values to be decoded."""
        try:
            if not self._budget.covers_json(text):
                ValueBudget(self.most_bytes).spend_on_json(text)
        except TooLarge as error:
            self.reject(own, error)
            return False
        return True

    def note_irregular(self, own: Mapping[str, Any], what: str) -> None:
        self._counters.report("irregular_events", f"an event of {own['sender']} is irregular: {what}")

    def reject(self, own: Mapping[str, Any], error: TooLarge) -> None:
        self._rejected, self._reason = self._rejected + 1, f"an event is rejected: {error}"
        self._counters.report("rejected_events", f"an event of {own['sender']} is rejected: {error}")

    def _object(self, line: str, time_ms: int | None) -> ParsedLine | None:
        event = parse_json(self._common, without_colours(line) if "\x1b" in line else line, time_ms)
        return None if event is None or is_deeper(event.fields, line, DEPTH_MAX) else event

    def _string(self, text: bytes, own: Mapping[str, Any]) -> str | None:
        for is_repaired in (False, True):
            try:
                string = msgspec.json.decode(repaired(text, 0) if is_repaired else text, type=str)
            except ValueError:
                continue
            if is_repaired:
                self.note_irregular(own, "it has a character that is not valid, which is spelled out")
            return string
        return None

    def _item(self, value: dict[str, Any], own: Mapping[str, Any]) -> bytes | None:
        item = _ENCODE(value)
        if len(item) <= self.most_bytes:
            return item
        self.reject(own, event_too_large(self.most_bytes))
        return None
