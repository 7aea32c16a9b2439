"""The lines between a broker and a child process of tiered storage: one JSON object each."""

from __future__ import annotations

import msgspec

from moldau.core.base.errors import ConfigError
from moldau.core.log.remote.config import RemoteConfig
from moldau.core.log.remote.jobs import AnyJob
from moldau.core.log.remote.object_store import Conflict, DamagedObject, NotOwner, RemoteError, Superseded
from moldau.core.log.segments.damage import DamagedSegment

FAILURES: dict[str, type[Exception]] = {
    kind.__name__: kind
    for kind in (Conflict, DamagedObject, NotOwner, Superseded, DamagedSegment, ConfigError, RemoteError)
}


class Request(msgspec.Struct):
    """A job, or the settings for the following ones."""

    id: int = -1
    job: AnyJob | None = None
    config: RemoteConfig | None = None


class Reply(msgspec.Struct):
    """`failure` is a key of FAILURES, and then `result` is its message."""

    id: int
    failure: str
    result: msgspec.Raw


def line_of(message: Request | Reply) -> bytes:
    return msgspec.json.encode(message) + b"\n"
