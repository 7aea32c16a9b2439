"""Defines the extra fields ("markers") added by the OTLP listener. The OTLP sink uses them to rebuild a log record.

The listener flattens each record, which loses information. For example, the field `resource.type` could be an attribute
of the record or of its resource. One marker therefore lists the record's ambiguous attributes. Others say which strings
were originally bytes or JSON.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

GRPC_EXPORT_METHOD = "/opentelemetry.proto.collector.logs.v1.LogsService/Export"

RECORD_ATTRIBUTES = "otlp_attributes"
PRECISE_TIME = "time_unix_nano"  # this field is present only if the time is more precise than `timestamp`
BODY_FORMAT = "otlp_body"  # how a non-string body is stored in `message`: "json", "bytes" or "escaped_bytes"
BYTES_PATHS = "otlp_bytes"  # the JSON pointers of the values that are bytes in base64
_PARTS = {"severity_number", "severity_text", "event_name", "trace_id", "span_id", "trace_flags"}
_PARTS |= {RECORD_ATTRIBUTES, PRECISE_TIME, BODY_FORMAT, BYTES_PATHS}
_UTF_8 = "bytes"
_ESCAPED = "escaped_bytes"
_ESCAPE = re.compile(rb"\\x(5c|[89a-f][0-9a-f])")


def is_ambiguous(name: str) -> bool:
    """Return whether an attribute's name could be mistaken for a resource, scope or standard OTLP field."""
    return name.startswith(("resource.", "scope.")) or name.rstrip("_") in _PARTS


def take_record_attributes(fields: dict[str, Any]) -> dict[str, Any]:
    """Remove the fields listed in `otlp_attributes`, and return them under their original names.

    The field `otlp_attributes` is removed too.
    """
    listed = fields.get(RECORD_ATTRIBUTES)
    if type(listed) is not list or not all(type(name) is str for name in listed):
        return {}
    del fields[RECORD_ATTRIBUTES]
    names = set(listed)
    # The listener stores an attribute as `name_` if another field is already called `name`.
    places = {name: f"{name}_" if f"{name}_" in fields and f"{name}_" not in names else name for name in listed}
    return {name: fields.pop(place) for name, place in places.items() if place in fields}


def body_as_text(body: bytes) -> tuple[str, str]:
    """Decode a binary log body without loss. Return the text, and the name of the format that was used."""
    with suppress(UnicodeDecodeError):
        return body.decode(), _UTF_8
    return _ESCAPE.sub(rb"\\x5cx\1", body).decode(errors="backslashreplace"), _ESCAPED


def body_as_bytes(text: Any, body_format: Any) -> bytes | None:
    """Restore the binary log body that `body_as_text` decoded. Return None if the body was not binary."""
    if type(text) is not str or body_format not in (_UTF_8, _ESCAPED):
        return None
    body = text.encode(errors="backslashreplace")
    return body if body_format == _UTF_8 else _ESCAPE.sub(lambda escape: bytes([int(escape[1], 16)]), body)


def paths_of_bytes(value: Any, path: str = "") -> Iterator[str]:
    """Yield the JSON pointer of each bytes object in a value."""
    if type(value) is bytes:
        yield path
    elif type(value) in (dict, list):
        for name, child in value.items() if type(value) is dict else enumerate(value):
            yield from paths_of_bytes(child, _child_path(path, name))


def with_bytes(fields: dict[str, Any]) -> dict[str, Any]:
    """Convert the values that were originally bytes from base64 back to bytes, and return the fields.

    The field `otlp_bytes` lists the paths of these values, and is itself removed. A value that is no longer valid
    base64, for example because it was masked, stays a string.
    """
    listed = fields.get(BYTES_PATHS)
    if type(listed) is not list or not all(type(path) is str for path in listed):
        return fields
    paths = set(listed)

    def restored(value: Any, path: str) -> Any:
        if type(value) is dict:
            return {name: restored(child, _child_path(path, name)) for name, child in value.items()}
        if type(value) is list:
            return [restored(child, _child_path(path, index)) for index, child in enumerate(value)]
        with suppress(ValueError):
            return base64.b64decode(value, validate=True) if type(value) is str and path in paths else value
        return value

    return {name: restored(value, _child_path("", name)) for name, value in fields.items() if name != BYTES_PATHS}


def _child_path(path: str, name: object) -> str:
    """Append a name to a JSON pointer, with the necessary escapes."""
    return f"{path}/{str(name).replace('~', '~0').replace('/', '~1')}"
