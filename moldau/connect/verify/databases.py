"""Opens the source and target databases of a comparison. A driver is imported only when it is needed."""

from __future__ import annotations

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.postgresql.settings import PostgresSettings
from moldau.connect.sql.address import GenericAddress, PostgreSQLAddress, SQLiteAddress
from moldau.connect.sql.drivers import connect
from moldau.connect.sql.sink.connector import SqlSink
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.verify.sides import SourceDatabase, TargetDatabase
from moldau.connect.verify.sqlite import SqliteTarget
from moldau.core.base.errors import ConfigError


def open_source(source: CaptureSource) -> SourceDatabase:
    """Open the database of a capture connector for reading."""
    # Values that the connector cannot convert are reported as differences. They must not stop the comparison or fill
    # the log with warnings.
    source.settings = {**source.settings, "event.converting.failure.handling.mode": "skip"}
    if isinstance(source, PostgresSettings):
        from moldau.connect.verify.postgresql import PostgresSourceDatabase

        return PostgresSourceDatabase(source)
    assert isinstance(source, BinlogSettings)
    from moldau.connect.verify.mysql import MySqlSourceDatabase

    return MySqlSourceDatabase(source)


def open_target(sink: SqlSink | DebeziumSqlSink) -> TargetDatabase:
    """Open a SQL sink's database for reading. Raise ConfigError or ConnectionError if that fails."""
    address = sink.target_address()
    if isinstance(address, GenericAddress):
        raise ConfigError("the sink's database must be PostgreSQL, MySQL, MariaDB or SQLite, with its jdbc: URL")
    if isinstance(address, SQLiteAddress):
        return SqliteTarget(connect(address, writes=False))
    # Connect to PostgreSQL as a writer, so that its columns are described as the sink sees them. All transactions are
    # still read-only.
    database = connect(address, writes=isinstance(address, PostgreSQLAddress), once=True)
    if isinstance(address, PostgreSQLAddress):
        from moldau.connect.verify.postgresql import PostgresTarget

        return PostgresTarget(database)
    from moldau.connect.verify.mysql import MySqlTarget

    return MySqlTarget(database)
