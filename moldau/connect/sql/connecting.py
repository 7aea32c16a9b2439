"""From an address to a Database. The driver of PostgreSQL is imported when an address asks for it."""

from __future__ import annotations

from moldau.connect.settings import BadSettings
from moldau.connect.sql.address import Address, SQLiteAddress
from moldau.connect.sql.database import Database
from moldau.connect.sql.sqlite import SQLite


def connect(address: Address, *, writes: bool, once: bool = False) -> Database:
    """With `once`, no statement waits for a lock without a limit. Raises ConnectionError."""
    if isinstance(address, SQLiteAddress):
        return SQLite(address, writes=writes)
    try:
        from moldau.connect.sql.postgresql import PostgreSQL
    except ImportError as missing:
        reason = "PostgreSQL needs psycopg: pip install 'moldau[connect]'"
        raise BadSettings({"connection.url": reason}) from missing
    return PostgreSQL(address, writes=writes, once=once)
