"""Checks the stream names, ids and versions that callers pass."""

from __future__ import annotations

import hashlib
import os
from uuid import UUID

from moldau.core.protocol.event_records import ID_BYTES_MAX, RECEIPT_PREFIX
from moldau.eventstore.errors import Conflict
from moldau.eventstore.events.personal import FORGOTTEN_TYPE

_VERSION_LIMIT = 10**17
_RESERVED = (RECEIPT_PREFIX, f"{FORGOTTEN_TYPE}.")


def text_of(name: object, role: str) -> str:
    """Convert a str or UUID argument to a str. `role` names the argument in the TypeError for other types."""
    if isinstance(name, str):
        return name
    if isinstance(name, UUID):
        return str(name)
    raise TypeError(f"{role} must be a str or a UUID, not {type(name).__name__}")


def writable_stream(name: object) -> str:
    stream = text_of(name, "stream")
    if not stream:
        raise ValueError("append: the stream name is empty")
    if stream.startswith(_RESERVED):
        raise ValueError(f"append: stream names that start with {' or '.join(map(repr, _RESERVED))} are reserved")
    return stream


def checked_id(id: object) -> str:
    """Validate a write's id and return its stored form: "" for None, or a hash if the id is too long."""
    if id is None:
        return ""
    text = text_of(id, "id")
    if not text:
        raise ValueError("append: the id is empty")
    if len(encoded := text.encode()) > ID_BYTES_MAX:
        return f"#{hashlib.sha256(encoded).hexdigest()}"[:ID_BYTES_MAX]
    return text


def check_append(count: int, expected: int | None) -> None:
    if not count:
        raise ValueError("append: at least one event is required")
    check_expected(expected, "append")


def check_expected(expected: object, method: str) -> None:
    """Raise ValueError unless `expected` is a version or None. The message begins with `method`."""
    if expected is not None and (type(expected) is not int or not 0 <= expected < _VERSION_LIMIT):
        raise ValueError(f"{method}: `expected` must be a version of 0 or more, or None, not {expected!r}")


def require_version(stream: str, expected: int | None, actual: int) -> None:
    """Raise Conflict if the caller expects a version, and the stream has another one."""
    if expected is not None and expected != actual:
        raise Conflict(stream, expected, actual)


def new_id() -> str:
    return os.urandom(16).hex()
