"""The connection settings that the SQL source and sink share with Confluent's JDBC connectors."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from datetime import tzinfo
from functools import cached_property

from moldau.connect.settings import Secret, Setting, checking, declared
from moldau.connect.sql.address import Address, parse_address
from moldau.connect.sql.current_schema import CurrentSchemaSettings
from moldau.connect.sql.database import Database
from moldau.connect.sql.drivers import connect
from moldau.connect.time_zones import parse_zone

logger = logging.getLogger("moldau.connect")

_PROPERTY = "connection."
_GENERIC = "GenericDatabaseDialect"
_DIALECTS = ("Db2", "MySql", "Oracle", "PostgreSql", "SapHana", "SqlServer", "Sqlite", "Sybase", "Vertica")


class JdbcSettings(CurrentSchemaSettings):
    """The settings for reaching a database. Undeclared `connection.*` settings are driver properties."""

    url = Setting("connection.url", str, doc="The database: a JDBC URL such as jdbc:mysql://HOST/DB, or SQLAlchemy's.")
    user = Setting("connection.user", str, None, doc="The user who logs in.")
    password = Setting("connection.password", Secret, None, doc="The user's password.")
    timezone_name = Setting(
        "db.timezone", str, "UTC", doc="The time zone for timestamps that have no zone, such as Europe/Prague."
    )
    quoting = Setting(
        "quote.sql.identifiers",
        str,
        "always",
        allowed=["always", "never"],
        doc="With `never`, names are converted as if they were unquoted, for example to lower case in PostgreSQL. "
        "The converted names are still quoted in statements.",
    )
    dialect = Setting(
        "dialect.name",
        str,
        "",
        allowed=["", _GENERIC, *(f"{name}DatabaseDialect" for name in _DIALECTS)],
        doc="Usually not needed, because connection.url selects the dialect. GenericDatabaseDialect forces the "
        "generic dialect for a URL of the form DIALECT+DRIVER://.",
    )
    attempts = Setting("connection.attempts", int, 1, least=1, doc="The connection attempts before the task fails.")
    backoff_ms = Setting("connection.backoff.ms", int, 10_000, least=0, doc="The wait between these attempts, in ms.")

    def __init__(self, name: str, settings: Mapping[str, str]) -> None:
        extra = [key for key in settings.keys() - declared(type(self)).keys() if key.startswith(_PROPERTY)]
        self._properties = {key.removeprefix(_PROPERTY): settings[key] for key in sorted(extra)}
        self.interrupted = threading.Event()  # `interrupt` sets it, to end a wait between attempts
        super().__init__(name, {key: value for key, value in settings.items() if key not in extra})
        _ = self.zone  # Parse the zone now, so that an invalid name raises BadSettings.

    @cached_property
    def zone(self) -> tzinfo:
        with checking("db.timezone"):
            return parse_zone(self.timezone_name)

    def address(self) -> Address:
        """Return the database's address. Raise ValueError if the connection settings are invalid."""
        return parse_address(self.url, self.user, self.password, self._properties, generic=self.dialect == _GENERIC)

    def open_database(self, address: Address, *, writes: bool) -> Database:
        """Connect to the database, with retries. Raise ConnectionError if the last attempt fails."""
        for _ in range(self.attempts - 1):
            try:
                return connect(address, writes=writes, once=self.once)
            except ConnectionError as error:
                logger.warning("%s: %s; trying again in %d ms", self.name, error, self.backoff_ms)
                if self.interrupted.wait(self.backoff_ms / 1000):
                    raise
        return connect(address, writes=writes, once=self.once)
