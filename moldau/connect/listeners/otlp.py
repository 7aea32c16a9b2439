"""OtlpSource: OpenTelemetry logs over OTLP/HTTP, in protobuf or JSON, with the specification's responses."""

from __future__ import annotations

import base64
import math
import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from moldau.connect.json_numbers import non_finite_text
from moldau.connect.listeners import otlp_messages
from moldau.connect.listeners.event_values import EventValues
from moldau.connect.listeners.http_base import HttpListenerSource
from moldau.connect.listeners.http_protocol import BodyFormat, Rejected, Request
from moldau.connect.listeners.limits import DEPTH_MAX, Malformed, ValueBudget, as_items, too_deep
from moldau.connect.listeners.otlp_messages import AnyValue, ExportRequest, KeyValue, LogRecord, Scope
from moldau.connect.listeners.source import listeners_setting
from moldau.connect.parsing.parsed_line import ParsedLine
from moldau.connect.parsing.severity import CRITICAL, DEBUG, ERROR, INFO, WARNING, severity_of_level

_PATH = "/v1/logs"
_PROTOBUF, _JSON = "application/x-protobuf", "application/json"
_LEVELS = {"TRACE": DEBUG, "DEBUG": DEBUG, "INFO": INFO, "WARN": WARNING, "ERROR": ERROR, "FATAL": CRITICAL}
_NUMBER_NAMES = [f"SEVERITY_NUMBER_{level}{step}" for level in _LEVELS for step in ("", "2", "3", "4")]
_NUMBERS: dict[Any, int] = {
    key: number for number, name in enumerate(_NUMBER_NAMES, 1) for key in (name, number, str(number))
}
_SEVERITIES = {number: list(_LEVELS.values())[(number - 1) // 4] for number in _NUMBERS.values()}
_HEXADECIMAL = re.compile(r"[0-9a-fA-F]*")


class OtlpSource(HttpListenerSource):
    """Receives OpenTelemetry logs over OTLP/HTTP."""

    listeners = listeners_setting("http://127.0.0.1:4318")

    def _format(self) -> BodyFormat:
        return _OtlpLogs(EventValues(self, self.counts), self._own_fields, self.request_bytes, self.queue_bytes)


@dataclass(frozen=True)
class _OtlpLogs:
    values: EventValues
    own_fields: Callable[[str], dict[str, Any]]
    request_bytes: int
    queue_bytes: int

    def check_request(self, request: Request) -> None:
        if request.path != _PATH:
            raise Rejected(404, f"this listener receives only logs, at {_PATH}")
        if request.media_type not in (_PROTOBUF, _JSON):
            raise Rejected(415, f"its Content-Type must be {_PROTOBUF} or {_JSON}")

    def items_of(self, request: Request, body: bytes) -> list[bytes]:
        decode = otlp_messages.from_json if request.media_type == _JSON else otlp_messages.from_protobuf
        own, now_ms = self.own_fields(request.sender), time.time_ns() // 1_000_000
        events = _events(decode(body, ValueBudget(self.request_bytes)))
        return as_items((self.values.of_event(event, own, now_ms) for event in events), self.queue_bytes)

    def success(self, request: Request, _records: int, /) -> tuple[str, bytes]:
        """An ExportLogsServiceResponse without `partial_success`."""
        return (_JSON, b"{}") if request.media_type == _JSON else (_PROTOBUF, b"")

    def failure(self, request: Request, why: str, /) -> tuple[str, bytes]:
        if request.media_type == _JSON:
            return _JSON, msgspec.json.encode({"message": why})
        return _PROTOBUF, otlp_messages.status_protobuf(why)


def _events(request: ExportRequest) -> Iterator[ParsedLine]:
    for of_resource in request.resource_logs or ():
        resource = _attributes(of_resource.resource.attributes if of_resource.resource else None, "resource.")
        for of_scope in of_resource.scope_logs or ():
            if of_scope.log_records:
                shared = resource | _scope_fields(of_scope.scope or Scope())
                yield from (_event(record, shared) for record in of_scope.log_records)


def _scope_fields(scope: Scope) -> dict[str, Any]:
    named = {name: text for name, text in (("scope.name", scope.name), ("scope.version", scope.version)) if text}
    return _joined(named, _attributes(scope.attributes, "scope."))


def _event(record: LogRecord, shared: dict[str, Any]) -> ParsedLine:
    number = _NUMBERS.get(record.severity_number)
    stated = {
        "severity_number": number,
        "severity_text": record.severity_text,
        "event_name": record.event_name,
        "trace_id": _id(record.trace_id),
        "span_id": _id(record.span_id),
        "trace_flags": (record.flags or 0) & 0xFF,
    }
    fields = _joined({name: value for name, value in stated.items() if value} | shared, _attributes(record.attributes))
    raw = record.body.bytes_value if record.body else None  # a line whose encoding the sender did not know
    body = _plain(record.body, 0) if raw is None else raw.decode(errors="backslashreplace")
    nanoseconds = record.time_unix_nano or record.observed_time_unix_nano or 0
    if not 0 <= nanoseconds < 1 << 64:
        raise Malformed("it has a time that is not an unsigned 64-bit number")
    return ParsedLine(
        nanoseconds // 1_000_000 or None,
        _SEVERITIES[number] if number else severity_of_level(record.severity_text),
        body if isinstance(body, str) else "" if body is None else msgspec.json.encode(body).decode(),
        fields,
    )


def _joined(fields: dict[str, Any], attributes: dict[str, Any]) -> dict[str, Any]:
    """An attribute whose name is taken gets a "_" suffix."""
    return fields | {f"{name}_" if name in fields else name: value for name, value in attributes.items()}


def _id(text: str | None) -> str | None:
    """Zeros mean that there is none."""
    if text and not _HEXADECIMAL.fullmatch(text):
        raise Malformed("its traceId and spanId must be hexadecimal, not base64")
    return text.lower() if text and text.strip("0") else None


def _attributes(pairs: list[KeyValue] | None, prefix: str = "", depth: int = 0) -> dict[str, Any]:
    return {prefix + (pair.key or ""): _plain(pair.value, depth) for pair in pairs or ()}


def _plain(value: AnyValue | None, depth: int) -> Any:
    if value is None:
        return None
    if value.string_value is not None:
        return value.string_value
    if depth > DEPTH_MAX:
        raise too_deep()
    if value.array_value is not None:
        return [_plain(each, depth + 1) for each in value.array_value.values or ()]
    if value.kvlist_value is not None:
        return _attributes(value.kvlist_value.values, "", depth + 1)
    if value.bytes_value is not None:
        return base64.b64encode(value.bytes_value).decode()
    if value.double_value is not None:
        return value.double_value if math.isfinite(value.double_value) else non_finite_text(value.double_value)
    return value.bool_value if value.int_value is None else value.int_value
