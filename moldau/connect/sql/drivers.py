"""Opens the database for an address. A driver is imported only when needed."""

from __future__ import annotations

from moldau.connect.settings import BadSettings
from moldau.connect.sql.address import Address, GenericAddress, SQLiteAddress
from moldau.connect.sql.database import Database
from moldau.connect.sql.generic import GenericDatabase
from moldau.connect.sql.mysql.address import MySQLAddress
from moldau.connect.sql.sqlite import SQLite
from moldau.core.base.extras import install_command


def connect(address: Address, *, writes: bool, once: bool = False) -> Database:
    """Connect to the database with the dialect for its address, or raise ConnectionError.

    Raise BadSettings if the driver is not installed. With `once`, MySQL and PostgreSQL limit every wait for a lock.
    """
    if isinstance(address, SQLiteAddress):
        return SQLite(address, writes=writes)
    if isinstance(address, GenericAddress):
        try:
            return GenericDatabase(address)
        except ImportError as missing:
            reason = f"the driver for {address.url.drivername} is not installed: {missing}"
            raise BadSettings({"connection.url": reason}) from missing
    if isinstance(address, MySQLAddress):
        try:
            from moldau.connect.sql.mysql.dialect import MySQL
        except ImportError as missing:
            raise BadSettings({"connection.url": f"MySQL needs PyMySQL: {install_command('mysql')}"}) from missing
        return MySQL(address, writes=writes, once=once)
    try:
        from moldau.connect.sql.postgresql.dialect import PostgreSQL
    except ImportError as missing:
        reason = f"PostgreSQL needs psycopg: {install_command('connect')}"
        raise BadSettings({"connection.url": reason}) from missing
    return PostgreSQL(address, writes=writes, once=once)
