"""Connections for tests of the event store."""

from __future__ import annotations

from moldau.client.config import Connection


def connection_to(port: int) -> Connection:
    return Connection.build(f"127.0.0.1:{port}", "")
