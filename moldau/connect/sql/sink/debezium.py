"""The `DebeziumJdbcSink` connector: the SQL sink with the settings and defaults of Debezium's JDBC sink.

Unlike `JdbcSink`, it always treats Debezium's change events as inserts, updates and deletes. Deletes and truncates are
skipped unless the settings enable them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import lru_cache

from moldau.connect.settings import BadSettings, Secret, Setting, checking, collecting
from moldau.connect.sql.address import Address, parse_address
from moldau.connect.sql.database import Database
from moldau.connect.sql.drivers import connect
from moldau.connect.sql.sink.base import BaseSqlSink
from moldau.connect.sql.sink.options import SettingNames, SinkOptions
from moldau.connect.time_zones import parse_zone

logger = logging.getLogger("moldau.connect")

_CONFLUENTS = "No effect, as in Debezium: it is a setting of Confluent's sink."
_INSTEAD = {
    "auto.create": "schema.evolution",
    "auto.evolve": "schema.evolution",
    "pk.mode": "primary.key.mode",
    "pk.fields": "primary.key.fields",
}
_POOL = "No effect: each task has one connection."
_FIELD_CACHE = 10_000
_TABLE_NAMING = (
    "io.debezium.sink.naming.DefaultCollectionNamingStrategy",
    "io.debezium.connector.jdbc.naming.DefaultTableNamingStrategy",
)
_COLUMN_NAMING = "io.debezium.connector.jdbc.naming.DefaultColumnNamingStrategy"
_DIALECTS = "org.hibernate.dialect."
# Earlier names of settings, which Debezium still reads.
_FORMER_NAMES = {"collection.name.format": "table.name.format", "use.time.zone": "database.time_zone"}


class DebeziumSqlSink(BaseSqlSink):
    """Applies Debezium's change events to tables, and writes other records as rows."""

    url = Setting("connection.url", str, doc="The database, such as jdbc:postgresql://HOST/DATABASE.")
    user = Setting("connection.username", str, None, doc="The user who logs in.")
    password = Setting("connection.password", Secret, None, doc="The user's password.")
    pk_mode = Setting(
        "primary.key.mode",
        str,
        "none",
        allowed=("none", "kafka", "record_key", "record_value"),
        doc="Where the columns of the primary key come from.",
    )
    pk_fields = Setting(
        "primary.key.fields",
        list[str],
        [],
        doc="The columns of the primary key; by default, all fields of the key or value.",
    )
    truncates = Setting(
        "truncate.enabled", bool, None, doc="Whether a truncate event empties its table. The default is false."
    )
    evolution = Setting(
        "schema.evolution",
        str,
        "none",
        allowed=("none", "basic"),
        doc="`basic` creates missing tables and columns, and follows migrations.",
    )
    _format = Setting(
        "collection.name.format",
        str,
        None,
        doc="The table, or SCHEMA.TABLE, with ${topic} or ${source.FIELD}; by default, ${topic}.",
    )
    _former_format = Setting("table.name.format", str, None, doc="The former name of collection.name.format.")
    quotes = Setting(
        "quote.identifiers", bool, False, doc="Whether the names of new tables and columns keep their case."
    )
    _zone = Setting("use.time.zone", str, None, doc="The zone for timestamps that have none; by default, UTC.")
    _former_zone = Setting("database.time_zone", str, None, doc="The former name of use.time.zone.")
    included = Setting("field.include.list", list[str], [], doc="The fields to write, as FIELD or TOPIC:FIELD.")
    excluded = Setting(
        "field.exclude.list",
        list[str],
        [],
        doc="The fields not to write, as FIELD or TOPIC:FIELD. The key is always written.",
    )
    batch_size = Setting("batch.size", int, 500, least=0, doc="The most rows in one INSERT statement.")
    retries = Setting("flush.max.retries", int, 5, least=0, doc="The maximum retries of a batch after a deadlock.")
    retry_backoff_ms = Setting("flush.retry.delay.ms", int, 1000, least=0, doc="The wait before a batch is retried.")
    _reduces = Setting(
        "use.reduction.buffer", bool, False, doc="No effect: changes are merged wherever the result is the same."
    )
    _restarts = Setting("connection.restart.on.errors", bool, False, doc="No effect: a failed task is restarted.")
    _pool_min = Setting("connection.pool.min_size", int, None, doc=_POOL)
    _pool_max = Setting("connection.pool.max_size", int, None, doc=_POOL)
    _pool_step = Setting("connection.pool.acquire_increment", int, None, doc=_POOL)
    _pool_timeout = Setting("connection.pool.timeout", int, None, doc=_POOL)
    _provider = Setting("connection.provider", str, None, doc=_POOL)
    _unnests = Setting("dialect.postgres.unnest.insert.enabled", bool, False, doc="No effect: batches use COPY.")
    _postgis = Setting("dialect.postgres.postgis.schema", str, None, doc="No effect: no PostGIS function is called.")
    _identity = Setting(
        "dialect.sqlserver.identity.insert", str, "false", allowed=["false"], doc="IDENTITY_INSERT is not supported."
    )
    _dialect = Setting("hibernate.dialect", str, None, doc="No effect: the dialect follows connection.url.")
    _naming = Setting("collection.naming.strategy", str, None, allowed=_TABLE_NAMING, doc="Only Debezium's default.")
    _former_naming = Setting("table.naming.strategy", str, None, allowed=_TABLE_NAMING, doc="Only Debezium's default.")
    _column_naming = Setting("column.naming.strategy", str, None, allowed=[_COLUMN_NAMING], doc="Only the default.")
    _auto_create = Setting("auto.create", bool, None, doc=_CONFLUENTS)
    _auto_evolve = Setting("auto.evolve", bool, None, doc=_CONFLUENTS)
    _confluent_pk_mode = Setting("pk.mode", str, None, doc=_CONFLUENTS)
    _confluent_pk_fields = Setting("pk.fields", str, None, doc=_CONFLUENTS)

    def check(self) -> None:
        problems: dict[str, str] = {}
        try:
            self.address()
        except ValueError as error:
            problems["connection.url"] = str(error).replace("connection.user", "connection.username")
        for name, former in _FORMER_NAMES.items():
            if len({self.settings[name], self.settings[former]} - {None}) > 1:
                problems[former] = f"it is the former name of {name}, and their values differ: remove one of them"
        if self.included and self.excluded:
            problems["field.exclude.list"] = "it cannot be combined with field.include.list"
        if self._dialect is not None and not self._dialect.startswith(_DIALECTS):
            problems["hibernate.dialect"] = "a dialect class of your own is not supported"
        with collecting(problems), checking(self._given_name("use.time.zone")):
            problems |= self._option_problems(self._sink_options())
        if problems:
            raise BadSettings(problems)

    def start(self) -> None:
        for name, instead in _INSTEAD.items():
            if self.settings[name] is not None:
                logger.warning("%s: %s has no effect in Debezium's sink; use %s", self.name, name, instead)
        super().start()

    def _given_name(self, name: str) -> str:
        """Return the name under which the user has given a setting: its current name or its former one."""
        former = _FORMER_NAMES[name]
        return former if self.settings[name] is None and self.settings[former] is not None else name

    def address(self) -> Address:
        return parse_address(self.url, self.user, self.password)

    def _open_database(self, address: Address) -> Database:
        return connect(address, writes=True, once=self.once)

    def _sink_options(self) -> SinkOptions:
        format_name = self._given_name("collection.name.format")
        evolves = "schema.evolution=basic"
        return SinkOptions(
            table_format="${topic}" if self.settings[format_name] is None else self.settings[format_name],
            insert_mode=self.insert_mode,
            pk_mode=self.pk_mode,
            pk_fields=self.pk_fields,
            deletes=self.deletes,
            truncates=bool(self.truncates),
            creates=self.evolution == "basic",
            evolves=self.evolution == "basic",
            requires_log_columns=self.requires_log_columns,
            placeholder=self.placeholder,
            retries=self.retries,
            retry_backoff_ms=self.retry_backoff_ms,
            statement_rows=max(self.batch_size, 1),
            names=SettingNames(
                format_name,
                pk_mode="primary.key.mode",
                pk_fields="primary.key.fields",
                creates=evolves,
                evolves=evolves,
                fields="field.include.list",
            ),
            listed_fields={entry.rpartition(":")[2] for entry in self.included},
            is_written=_field_filter(self.included, self.excluded),
            skips_disabled=True,
            topic_dot="_",
            quotes=self.quotes,
            zone=parse_zone(self._zone or self._former_zone or "UTC"),
            given=self._given_options(
                pk_mode="primary.key.mode", creates="schema.evolution", evolves="schema.evolution"
            ),
        )


def _field_filter(included: Sequence[str], excluded: Sequence[str]) -> Callable[[str, str], bool] | None:
    """Return a test of whether a topic's field is written, or None if both lists are empty."""
    entries = [entry.rpartition(":") for entry in included or excluded]

    @lru_cache(_FIELD_CACHE)
    def is_written(topic: str, field: str) -> bool:
        listed = {name for of_topic, _, name in entries if of_topic in ("", topic)}
        # If no entry applies to this topic, all of its fields are written.
        return (field in listed) is bool(included) if listed else True

    return is_written if entries else None
