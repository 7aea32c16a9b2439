"""Settings that configurations for Confluent's JDBC connectors usually have, and that select nothing here.

One that affects values is accepted only with the value that describes what the SQL connectors do. One that only tunes
them is accepted with a warning.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from moldau.connect.settings import Setting

logger = logging.getLogger("moldau.connect")

_RESTARTS = "No effect: a failed task is restarted without limit, after the worker's moldau.restart.delay.ms."


class JdbcSettings:
    """Those of both the source and the sink."""

    name: str
    settings: Mapping[str, Any]

    _timezone = Setting("db.timezone", str, "UTC", allowed=["UTC"], doc="The zone of timestamps without one.")
    _quoting = Setting("quote.sql.identifiers", str, "always", allowed=["always"], doc="When names are quoted.")
    _dialect = Setting(
        "dialect.name",
        str,
        "",
        allowed=["", "PostgreSqlDatabaseDialect", "SqliteDatabaseDialect"],
        doc="The dialect always follows connection.url.",
    )
    _attempts = Setting("connection.attempts", int, None, doc=_RESTARTS)
    _backoff = Setting("connection.backoff.ms", int, None, doc=_RESTARTS)

    def _warn_of_unused_settings(self) -> None:
        for name, instead in _UNUSED.items():
            if self.settings.get(name) is not None:
                logger.warning("%s: %s has no effect; %s", self.name, name, instead)


class JdbcSourceSettings(JdbcSettings):
    _validates = Setting("validate.non.null", str, "false", allowed=["false"], doc="Nullable columns are accepted.")
    _table_types = Setting(
        "table.types", list[str], ["TABLE"], allowed=["TABLE"], doc="To read a view, name it in table.whitelist."
    )


class JdbcSinkSettings(JdbcSettings):
    _batch_size = Setting("batch.size", int, None, doc="No effect: set consumer.override.max.poll.records.")
    _retries = Setting("max.retries", int, None, doc=_RESTARTS)
    _retry_backoff = Setting("retry.backoff.ms", int, None, doc=_RESTARTS)


_UNUSED = {
    "batch.size": "consumer.override.max.poll.records limits the size of a batch",
    **dict.fromkeys(
        ("connection.attempts", "connection.backoff.ms", "max.retries", "retry.backoff.ms"),
        "a failed task is restarted without limit",
    ),
}
