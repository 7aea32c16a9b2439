"""Turns off psycopg's prepared statements on connections that go through a pooler, such as PgBouncer.

A pooler may run each transaction in a different server session. There, a statement's name may be unknown, or may belong
to another client.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any

from sqlalchemy import Engine, event


def detect_poolers(engine: Engine) -> Engine:
    """Make `engine` disable prepared statements on connections through a pooler, and return the engine."""
    if engine.dialect.name == "postgresql" and engine.dialect.driver == "psycopg":
        event.listen(engine.pool, "connect", _prepare_only_if_direct)
    return engine


def _prepare_only_if_direct(connection: Any, record: Any) -> None:
    """Disable prepared statements if the connection goes through a pooler.

    A pooler announces its own process id at login, to route cancel requests. That id differs from the server's.
    """
    driver = record.driver_connection
    with closing(connection.cursor()) as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        if cursor.fetchone()[0] != driver.info.backend_pid:
            driver.prepare_threshold = None
    connection.rollback()
