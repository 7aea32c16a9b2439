"""The metadata of new events: what the caller passes, on top of what the surrounding `event_context` sets."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from types import MappingProxyType
from typing import Any

import msgspec

from moldau.eventstore.errors import InvalidEvent
from moldau.eventstore.records import CAUSATION_ID, CORRELATION_ID, Recorded

_AMBIENT: ContextVar[Mapping[str, Any]] = ContextVar("moldau_event_metadata", default=MappingProxyType({}))


@contextmanager
def event_context(cause: Recorded | None = None, /, **metadata: Any) -> Iterator[None]:
    """Add `metadata` to the events that are appended inside the block, and record `cause` as their cause."""
    caused = {} if cause is None else {CORRELATION_ID: cause.correlation_id, CAUSATION_ID: cause.event_id}
    token = _AMBIENT.set({**_AMBIENT.get(), **caused, **metadata})
    try:
        yield
    finally:
        _AMBIENT.reset(token)


def encode_metadata(given: Mapping[str, Any] | None) -> bytes:
    """The stored metadata for events that are appended now; empty if there is none. Raises InvalidEvent."""
    ambient = _AMBIENT.get()
    if not given and not ambient:
        return b""
    metadata = {**ambient, **(given or {})}
    try:
        data = msgspec.json.encode(metadata)
        if b"null" in data:  # which is also what NaN and Infinity become
            json.dumps(msgspec.to_builtins(metadata, str_keys=True), allow_nan=False)
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidEvent(f"nothing was appended, because the metadata cannot be stored as JSON: {error}") from None
    return data
