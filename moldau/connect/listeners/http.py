"""HttpSource: JSON and lines of text, POSTed to any path. A request is accepted or rejected as a whole."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from moldau.connect.listeners.event_values import EventValues
from moldau.connect.listeners.http_base import HttpListenerSource
from moldau.connect.listeners.http_protocol import BodyFormat, Rejected, Request
from moldau.connect.listeners.limits import Malformed, ValueBudget, as_items, too_deep
from moldau.connect.listeners.source import listeners_setting

_JSON = "application/json"
_UNDECLARED = ("", "application/x-www-form-urlencoded", "application/octet-stream")  # curl sends the second
_BYTE_ORDER_MARK = b"\xef\xbb\xbf"


class HttpSource(HttpListenerSource):
    """Receives JSON objects and lines of text over HTTP."""

    listeners = listeners_setting("http://127.0.0.1:8088")

    def _format(self) -> BodyFormat:
        return _JsonOrLines(EventValues(self, self.counts), self._own_fields, self.request_bytes, self.queue_bytes)


@dataclass(frozen=True)
class _JsonOrLines:
    values: EventValues
    own_fields: Callable[[str], dict[str, Any]]
    request_bytes: int
    queue_bytes: int

    def check_request(self, request: Request) -> None:
        media_type = request.media_type
        if "json" not in media_type and not media_type.startswith("text/") and media_type not in _UNDECLARED:
            raise Rejected(415, "its Content-Type must be application/json, application/x-ndjson or text/plain")

    def items_of(self, request: Request, body: bytes) -> list[bytes]:
        body = body.removeprefix(_BYTE_ORDER_MARK)
        own, now_ms = self.own_fields(request.sender), time.time_ns() // 1_000_000
        budget = ValueBudget(self.request_bytes)
        budget.spend(body.count(b"\n"))
        if "json" in request.media_type or (request.media_type in _UNDECLARED and _looks_like_json(body)):
            budget.spend_on_json(body)
            return as_items(self._json_values(body, own, now_ms), self.queue_bytes)
        lines = (text for line in body.split(b"\n") if (text := line.rstrip(b"\r").decode(errors="backslashreplace")))
        return as_items((self.values.of_line(line, own, now_ms) for line in lines), self.queue_bytes)

    def success(self, _request: Request, records: int, /) -> tuple[str, bytes]:
        return _JSON, msgspec.json.encode({"accepted": records})

    def failure(self, _request: Request, why: str, /) -> tuple[str, bytes]:
        return _JSON, msgspec.json.encode({"message": why})

    def _json_values(self, body: bytes, own: dict[str, Any], now_ms: int) -> Iterator[dict[str, Any]]:
        for number, record in enumerate(_json_records(body), 1):
            try:
                yield self._value(record, own, now_ms)
            except Malformed as error:
                raise Malformed(f"record {number}: {error}") from None

    def _value(self, record: bytes, own: dict[str, Any], now_ms: int) -> dict[str, Any]:
        if not record.startswith(b'"'):
            return self.values.of_json(record, own, now_ms)
        try:
            line = msgspec.json.decode(record)
        except ValueError as error:
            raise Malformed(f"it is not a valid JSON string: {error}") from None
        return self.values.of_line(line, own, now_ms)


def _looks_like_json(body: bytes) -> bool:
    """A line of text may also begin with "[", as in "[error] ..."."""
    start = body[:256].translate(None, b" \t\r\n")
    return start.startswith((b'{"', b"{}", b"[{", b'["')) or start == b"[]"


def _json_records(body: bytes) -> Iterator[bytes]:
    """The elements of an array, one value, or a value per line. Raises Malformed."""
    try:
        if body.lstrip().startswith(b"["):
            return map(bytes, msgspec.json.decode(body, type=list[msgspec.Raw]))
    except RecursionError:
        raise too_deep() from None
    except ValueError as error:
        raise Malformed(f"it is not valid JSON: {error}") from None
    try:
        return iter([bytes(msgspec.json.decode(body, type=msgspec.Raw)).strip()])
    except (ValueError, RecursionError):
        return filter(None, map(bytes.strip, body.split(b"\n")))
