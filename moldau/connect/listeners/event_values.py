"""Record values from what HTTP, OTLP and Forward senders send: lines of text, and objects."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from moldau.connect.listeners.limits import DEPTH_MAX, Malformed, too_deep
from moldau.connect.parsing.parsed_line import ParsedLine, value_of
from moldau.connect.parsing.parsers import LineParsers, is_deeper
from moldau.connect.parsing.settings import ParserSettings


class EventValues:
    """For one thread. `own` are the listener's fields. The setting `parser` applies to lines and to messages."""

    def __init__(self, settings: ParserSettings, counts: Counter[str]) -> None:
        self._parser = settings.value_parser(counts)
        self._has_parser = settings.parser is not None
        self._json = LineParsers(settings.timestamp_parser()).get("json")

    def of_line(self, line: str, own: Mapping[str, Any], received_ms: int) -> dict[str, Any]:
        return self._parser.value(line, own, received_ms)

    def of_json(
        self, text: bytes, own: Mapping[str, Any], received_ms: int, time_ms: int | None = None
    ) -> dict[str, Any]:
        """An object is read as by parser=json. Raises Malformed."""
        line = text.decode(errors="backslashreplace")
        event = self._json(line)
        if event is None:
            raise Malformed("it is not a valid JSON object, or is nested too deeply")
        if is_deeper(event.fields, line, DEPTH_MAX):
            raise too_deep()
        if event.message == line:  # it has no message to parse
            return value_of(event, own, received_ms, time_ms)
        return self.of_event(event, own, received_ms, time_ms)

    def of_event(
        self, event: ParsedLine, own: Mapping[str, Any], received_ms: int, time_ms: int | None = None
    ) -> dict[str, Any]:
        value = value_of(event, own, received_ms, time_ms)
        if not self._has_parser:
            return value
        timestamp = None if value.pop("timestamp_missing", False) else value["timestamp"]
        del value["timestamp"], value["severity"], value["message"]
        return self._parser.value(event.message, value, received_ms, timestamp, event.severity)
