"""Runs the PostgreSQL port in the test's process, with real query processes."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from threading import Thread
from typing import Any

from moldau.client.config import Connection
from moldau.client.net.user_logins import LoginTarget
from moldau.serialization.masks.rules import MaskingRules
from moldau.sql.postgres.backend import Backend
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.postgres.protocol.settings import DEFAULTS
from moldau.sql.postgres.server import PostgresServer
from moldau.sql.service.limits import SqlLimits


@contextmanager
def postgres_port(bootstrap: str, registry: str = "", dialect: str = "duckdb") -> Iterator[str]:
    """Serve a cluster without security, and yield the URL for clients."""
    target = LoginTarget("", Connection(bootstrap, {}), registry)
    backend = Backend(target, SqlLimits(rows_max=1_000_000), MaskingRules())
    with closing(backend), serving(backend, dialect=dialect) as url:
        yield url


@contextmanager
def serving(backend: Any, tls: ssl.SSLContext | None = None, dialect: str = "duckdb", **limits: Any) -> Iterator[str]:
    """Serve a backend on a free port, and yield the URL for clients."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        defaults = DEFAULTS | {"moldau.dialect": dialect}
        server = PostgresServer(listener, backend, tls and (lambda: tls), PortLimits(**limits), defaults)
        thread = Thread(target=server.serve)
        thread.start()
        try:
            yield f"postgresql://ada@127.0.0.1:{listener.getsockname()[1]}/moldau"
        finally:
            server.stop()
            socket.create_connection(listener.getsockname()).close()  # ends the wait for the next client
            thread.join()
