"""Defines the messages between a broker and its tiered storage processes, one JSON object per line."""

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
    """A message to the child process: either a job, or the settings for later jobs."""

    id: int = -1
    job: AnyJob | None = None
    config: RemoteConfig | None = None


class Reply(msgspec.Struct):
    """The outcome of a job. If it failed, `failure` is a key of FAILURES and `result` is the message."""

    id: int
    failure: str
    result: msgspec.Raw


def line_of(message: Request | Reply) -> bytes:
    return msgspec.json.encode(message) + b"\n"
