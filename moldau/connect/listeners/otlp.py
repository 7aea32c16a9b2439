"""Implements `OtlpSource`, which receives OpenTelemetry logs over gRPC, or over HTTP in protobuf or JSON.

Each log record becomes one value with its attributes as fields. The fields of its resource and scope get the prefixes
`resource.` and `scope.`. Extra fields, defined in `moldau.connect.otlp_fields`, let the OTLP sink restore the original
record.
"""

from __future__ import annotations

import math
import time
from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

import msgspec

from moldau.connect.json_numbers import non_finite_text
from moldau.connect.listeners import otlp_json
from moldau.connect.listeners.event_values import EventValues, Items
from moldau.connect.listeners.http_base import HttpListenerSource
from moldau.connect.listeners.http_protocol import BodyFormat, Rejected, Request
from moldau.connect.listeners.limits import DEPTH_MAX, TOO_DEEP, Malformed, TooLarge, ValueBudget
from moldau.connect.listeners.otlp_messages import (
    AnyValue,
    ExportRequest,
    KeyValue,
    LogRecord,
    Scope,
    from_protobuf,
    partial_success_protobuf,
    status_protobuf,
)
from moldau.connect.listeners.server import Handlers
from moldau.connect.listeners.source import listeners_setting
from moldau.connect.otlp_fields import (
    BODY_FORMAT,
    BYTES_PATHS,
    PRECISE_TIME,
    RECORD_ATTRIBUTES,
    body_as_text,
    is_ambiguous,
    paths_of_bytes,
)
from moldau.connect.parsing.parsed_line import ParsedLine, value_of
from moldau.connect.parsing.severity import severity_of_level, severity_of_otlp_number
from moldau.connect.settings import BadSettings, Setting
from moldau.core.base.extras import install_command

_PATH = "/v1/logs"
_PROTOBUF = "application/x-protobuf"
_JSON = "application/json"
_LEVELS = ("TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL")
_NUMBER_NAMES = [f"SEVERITY_NUMBER_{level}{step}" for level in _LEVELS for step in ("", "2", "3", "4")]
_NUMBERS: dict[Any, int] = {
    key: number for number, name in enumerate(_NUMBER_NAMES, 1) for key in (name, number, str(number))
}
_HEXADECIMAL = "0123456789abcdefABCDEF"


class _OtlpLogs(BodyFormat):
    """The request and response formats of OTLP/HTTP for logs."""

    def check_request(self, request: Request) -> None:
        if request.path != _PATH:
            raise Rejected(404, f"this listener receives only logs, at {_PATH}")
        if request.media_type not in (_PROTOBUF, _JSON):
            raise Rejected(415, f"the Content-Type must be {_PROTOBUF} or {_JSON}")

    def items_of(self, request: Request, body: bytes) -> Items:
        """Decode the log records of an OTLP export request, from JSON or Protobuf."""
        is_json = request.media_type == _JSON
        budget = ValueBudget(self.request_bytes, "request.max.bytes")
        export = otlp_json.request_of(body, budget) if is_json else from_protobuf(ExportRequest, body, budget)
        events = _Events(self.values, self.own_fields(request.sender), is_json=is_json)
        return self.values.collect(events.items(export), self.records_bytes)

    def success(self, request: Request, items: Items, /) -> tuple[str, bytes]:
        """Return the media type and body of a successful OTLP response. The body also reports rejected log records."""
        if request.media_type == _JSON:
            partial = {"rejectedLogRecords": str(items.rejected), "errorMessage": items.reason}
            return _JSON, msgspec.json.encode({"partialSuccess": partial} if items.rejected else {})
        return _PROTOBUF, partial_success_protobuf(items.rejected, items.reason) if items.rejected else b""

    def failure(self, request: Request, why: str, /) -> tuple[str, bytes]:
        """Return the content type and the body of an OTLP error response."""
        if request.media_type == _JSON:
            return _JSON, msgspec.json.encode({"message": why})
        return _PROTOBUF, status_protobuf(why)


class OtlpSource(HttpListenerSource):
    """Receives OpenTelemetry logs over OTLP/HTTP and OTLP/gRPC."""

    schemes = ("grpc", "grpcs", "http", "https")
    listeners = listeners_setting("http://127.0.0.1:4318")
    body_format = _OtlpLogs
    calls_max = Setting(
        "grpc.max.calls",
        int,
        32,
        least=1,
        doc="How many gRPC calls are handled at once. Each holds a thread and one request. Further calls wait.",
    )

    def check(self) -> None:
        """Validate the settings, and that grpcio is installed if an address needs it."""
        super().check()
        if self._has_grpc() and find_spec("grpc") is None:
            raise BadSettings({"listeners": f"gRPC needs the extra `otel`: {install_command('otel')}"})

    def _has_grpc(self) -> bool:
        return any(endpoint.is_grpc for endpoint in self._endpoints())

    def _handlers(self) -> Handlers:
        if not self._has_grpc():
            return super()._handlers()
        from moldau.connect.listeners.otlp_grpc import GrpcProtocol

        http = self._protocol()
        grpc = GrpcProtocol(http, self.calls_max, self.request_timeout_ms / 1000)
        return Handlers(http.serve, serve_grpc=grpc.serve, close=grpc.close)


class _Events:
    """Converts the log records of one OTLP request to record values."""

    def __init__(self, values: EventValues, own: dict[str, Any], *, is_json: bool) -> None:
        self._values = values
        self._own = own
        self._is_json = is_json
        self._has_bytes = False  # whether any value so far had the type bytes
        self._budget = ValueBudget(values.most_bytes)

    def items(self, request: ExportRequest) -> Iterator[bytes | None]:
        """Yield the JSON record value of each log record in a request, or None if the value is too large.

        A log record that is too large to decode is rejected, and nothing is yielded for it.
        """
        now_ms = time.time_ns() // 1_000_000
        for of_resource in request.resource_logs or ():
            resource = self._attributes(of_resource.resource.attributes if of_resource.resource else None, "resource.")
            for of_scope in of_resource.scope_logs or ():
                if not of_scope.log_records:
                    continue
                shared = resource | self._scope_fields(of_scope.scope or Scope())
                for record in map(self._record, map(bytes, of_scope.log_records)):
                    if record is not None:
                        yield self._values.of_event(self._event(record, shared), self._own, now_ms)

    def _record(self, data: bytes) -> LogRecord | None:
        """Decode one log record, keeping invalid parts as text. Return None if it is rejected for its size."""
        try:
            if self._is_json:
                return otlp_json.record_of(data) if self._values.admits_json(data, self._own) else None
            self._budget.renew()
            return from_protobuf(LogRecord, data, self._budget)
        except TooLarge as error:
            self._values.reject(self._own, error)
            return None
        except Malformed as error:
            self._values.note_irregular(self._own, f"{error}; the unreadable data is kept as text")
        record = otlp_json.salvaged(LogRecord, data) if self._is_json else None
        return record or LogRecord(body=AnyValue(bytes_value=data))

    def _scope_fields(self, scope: Scope) -> dict[str, Any]:
        named = {name: text for name, text in (("scope.name", scope.name), ("scope.version", scope.version)) if text}
        return _joined(named, self._attributes(scope.attributes, "scope."))

    def _event(self, record: LogRecord, shared: dict[str, Any]) -> ParsedLine:
        """Convert an OTLP log record to a parsed line. `shared` has the fields of its resource and scope."""
        number = _NUMBERS.get(record.severity_number)
        stated = {
            "severity_number": number,
            "severity_text": record.severity_text,
            "event_name": record.event_name,
            "trace_id": _id(record.trace_id),
            "span_id": _id(record.span_id),
            "trace_flags": (record.flags or 0) & 0xFF,
        }
        nanoseconds = record.time_unix_nano or record.observed_time_unix_nano or 0
        if not 0 <= nanoseconds < 1 << 64:
            self._values.note_irregular(self._own, "its time is not valid, and is kept in the field timestamp_")
            stated["timestamp_"] = str(nanoseconds)
            nanoseconds = 0
        # Senders use a binary body for a line whose encoding they do not know.
        raw = record.body.bytes_value if record.body else None
        if raw is None:
            body = self._plain(record.body, 0)
        else:
            body, stated[BODY_FORMAT] = body_as_text(raw)
        if nanoseconds % 1_000_000 and nanoseconds < 1 << 63:
            stated[PRECISE_TIME] = nanoseconds
        if not (body is None or isinstance(body, str)):
            stated[BODY_FORMAT] = "json"
        fields = {name: value for name, value in stated.items() if value} | shared
        attributes = self._attributes(record.attributes)
        if ambiguous := list(filter(is_ambiguous, attributes)):
            fields[RECORD_ATTRIBUTES] = ambiguous
        may_have_bytes = self._has_bytes or BYTES_PATHS in attributes
        event = ParsedLine(
            nanoseconds // 1_000_000 or None,
            severity_of_otlp_number(number) or severity_of_level(record.severity_text),
            body if isinstance(body, str) else _body_text(body),
            _joined(fields | {BYTES_PATHS: None} if may_have_bytes else fields, attributes),
        )
        if may_have_bytes:
            event.fields[BYTES_PATHS] = list(paths_of_bytes(value_of(event, self._own, 0) | {"message": body}))
            if not event.fields[BYTES_PATHS] and BYTES_PATHS not in attributes:
                del event.fields[BYTES_PATHS]
        return event

    def _attributes(self, pairs: list[KeyValue] | None, prefix: str = "", depth: int = 0) -> dict[str, Any]:
        return {prefix + (pair.key or ""): self._plain(pair.value, depth) for pair in pairs or ()}

    def _plain(self, value: AnyValue | None, depth: int) -> Any:
        """Convert an OTLP AnyValue to a Python value. Values that are nested too deeply become JSON text."""
        if value is None:
            return None
        if value.string_value is not None:
            return value.string_value
        if depth > DEPTH_MAX:
            self._values.note_irregular(self._own, TOO_DEEP)
            return msgspec.json.encode(value).decode()
        if value.array_value is not None:
            return [self._plain(item, depth + 1) for item in value.array_value.values or ()]
        if value.kvlist_value is not None:
            return self._attributes(value.kvlist_value.values, "", depth + 1)
        if value.bytes_value is not None:
            self._has_bytes = True
            return bytes(value.bytes_value)  # encoded as base64 when the value is written as JSON
        if value.double_value is not None:
            return value.double_value if math.isfinite(value.double_value) else non_finite_text(value.double_value)
        return value.bool_value if value.int_value is None else value.int_value


def _joined(fields: dict[str, Any], attributes: dict[str, Any]) -> dict[str, Any]:
    """Merge attributes into a copy of `fields`. An attribute whose name is taken gets the suffix "_"."""
    return fields | {f"{name}_" if name in fields else name: value for name, value in attributes.items()}


def _id(text: str | None) -> str | None:
    """Normalize a trace or span id to lowercase, or return None if it is empty or all zeros.

    An id that is not hexadecimal is returned unchanged.
    """
    if not text or not text.strip("0"):
        return None
    return text if text.strip(_HEXADECIMAL) else text.lower()


def _body_text(body: object) -> str:
    """Return the message for a log body that is not a string: its JSON, or "" if there is no body."""
    return "" if body is None else msgspec.json.encode(body).decode()
