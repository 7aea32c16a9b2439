"""Turns off psycopg's prepared statements on connections that go through a pooler, such as PgBouncer.

A pooler may run each transaction in another server session, where a statement's name is unknown or another client's.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any

from sqlalchemy import Engine, event


def detect_poolers(engine: Engine) -> Engine:
    """Check each new connection of `engine`, and return the engine."""
    if engine.dialect.name == "postgresql" and engine.dialect.driver == "psycopg":
        event.listen(engine.pool, "connect", _prepare_only_if_direct)
    return engine


def _prepare_only_if_direct(connection: Any, record: Any) -> None:
    """A pooler announces an invented process id at login, because it must route cancel requests itself."""
    driver = record.driver_connection
    with closing(connection.cursor()) as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        if cursor.fetchone()[0] != driver.info.backend_pid:
            driver.prepare_threshold = None
    connection.rollback()
