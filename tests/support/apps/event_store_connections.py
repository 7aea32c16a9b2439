"""Connections for tests of the event store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from moldau.client.config import Connection
from moldau.eventstore.logs.log import EventLog

# The types of the contract fixture `run`.
Logs = Callable[[], EventLog]
Case = Callable[[Logs], Awaitable[None]]
Run = Callable[..., None]


def connection_to(port: int) -> Connection:
    return Connection.build(f"127.0.0.1:{port}", "")
