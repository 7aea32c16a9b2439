"""The settings of the SQL source, under the names of Confluent's JDBC source."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC

from moldau.connect.records import TOPIC_NAME
from moldau.connect.settings import BadSettings, Secret, Setting, checking, collecting
from moldau.connect.sql.database import Database, QueryText, TableName
from moldau.connect.sql.jdbc_settings import JdbcSettings
from moldau.connect.sql.source.numeric_mapping import BEST_FIT, EAGER_DOUBLE, NONE, PRECISION_ONLY
from moldau.connect.sql.source.pollers import PollerSettings
from moldau.connect.sql.source.selection import ALL_TYPES, TableSelection, column_mapping, mapped_columns, patterns
from moldau.connect.sql.source.time_fields import GRANULARITIES, MILLISECONDS

_ROW_LIMIT = re.compile(r"LIMIT\s+([1-9]\d*)|FETCH\s+(?:FIRST|NEXT)\s+([1-9]\d*)\s+ROWS?\s+ONLY", re.IGNORECASE)
_TIME_SETTINGS = ("timestamp.column.name", "timestamp.columns.mapping")
_NUMBER_SETTINGS = ("incrementing.column.name", "incrementing.column.mapping")
_EXCLUSIVE = (
    _TIME_SETTINGS,
    _NUMBER_SETTINGS,
    ("query", "query.masked", "table.whitelist", "table.include.list"),
    ("query", "query.masked", "table.blacklist", "table.exclude.list"),
    ("query", "query.masked", "timestamp.columns.mapping"),
    ("query", "query.masked", "incrementing.column.mapping"),
)


class SqlSourceSettings(JdbcSettings):
    mode = Setting(
        "mode",
        str,
        allowed=("bulk", "incrementing", "timestamp", "timestamp+incrementing"),
        doc="Whether to read all rows each time, or new rows by an incrementing column, a timestamp, or both.",
    )
    counting = Setting(
        "incrementing.column.name", str, None, doc="The incrementing column; by default, the primary key."
    )
    timestamps = Setting(
        "timestamp.column.name",
        list[str],
        [],
        doc="The column with the modification time. If several are listed, the first non-NULL value is used.",
    )
    counting_by_table = Setting(
        "incrementing.column.mapping",
        list[str],
        [],
        doc="The incrementing column of each table, such as `.*orders:id`. Each table must match exactly one entry.",
    )
    timestamps_by_table = Setting(
        "timestamp.columns.mapping",
        list[str],
        [],
        doc="The time columns of each table, as REGEX:[COLUMN|COLUMN]. Each table must match exactly one entry.",
    )
    validates = Setting(
        "validate.non.null",
        bool,
        False,
        doc="Whether to skip a table whose incrementing or time columns can be NULL. Confluent's default is `true`.",
    )
    initial_ms = Setting(
        "timestamp.initial",
        int,
        None,
        least=-1,
        doc="At the first start, read only rows after this time, in ms since 1970. -1 means the current time.",
    )

    tables = Setting(
        "table.whitelist",
        list[str],
        [],
        doc="The tables and views, as TABLE, SCHEMA.TABLE or CATALOG.SCHEMA.TABLE. Case is ignored with "
        "`quote.sql.identifiers=never`.",
    )
    blacklist = Setting("table.blacklist", list[str], [], doc="The tables not to read, as TABLE or SCHEMA.TABLE.")
    include = Setting(
        "table.include.list",
        list[str],
        [],
        doc="Regular expressions for the SCHEMA.TABLE to read. They search all schemas.",
    )
    exclude = Setting("table.exclude.list", list[str], [], doc="Regular expressions for the SCHEMA.TABLE not to read.")
    schema_pattern = Setting(
        "schema.pattern", str, None, doc="A LIKE pattern for the schemas to read. It has no effect in MySQL."
    )
    catalog_pattern = Setting("catalog.pattern", str, None, doc="A LIKE pattern for the MySQL databases to read.")
    types = Setting(
        "table.types",
        list[str],
        ["TABLE"],
        allowed=ALL_TYPES,
        doc="The kinds of table to read if there is no whitelist. `TABLE` includes partitioned tables.",
    )
    tables_interval_ms = Setting(
        "table.poll.interval.ms",
        int,
        None,
        least=0,
        doc="How often to look for new tables. The default is at every poll with a single task, and every 60 "
        "seconds with several tasks.",
    )
    query_text = Setting("query", str, "", doc="A SELECT to read instead of tables. topic.prefix is its topic.")
    masked_query = Setting(
        "query.masked",
        Secret,
        None,
        doc="Like `query`, but the statement and the database's errors for it are hidden like a password.",
    )
    suffix = Setting(
        "query.suffix",
        str,
        "",
        doc="Text to append to each SELECT. Except in `bulk` mode, `LIMIT n` only limits the batch.",
    )

    prefix = Setting("topic.prefix", str, "", doc="Prepended to a table's name to form its topic's name.")
    interval_ms = Setting(
        "poll.interval.ms", int, 5000, least=0, doc="How long to wait after everything was read, in milliseconds."
    )
    rows = Setting("batch.max.rows", int, 1000, least=1, doc="The maximum number of rows in a batch.")
    delay_ms = Setting(
        "timestamp.delay.interval.ms",
        int,
        0,
        least=0,
        doc="In the timestamp modes, how old a row must be before it is read, in ms.",
    )
    gap_ms = Setting("incrementing.gap.ms", int, 0, least=0, doc="The minimum wait for a missing id, in ms.")
    gaps = Setting(
        "incrementing.gaps.max",
        int,
        2000,
        least=1,
        doc="The maximum number of gaps to wait for. At this limit, reading of new rows pauses.",
    )
    retries = Setting(
        "query.retry.attempts", int, -1, least=-1, doc="Retries of a failed query before the task fails and restarts."
    )
    key = Setting("key.columns", list[str], [], doc="The columns for the record's key; by default, it has none.")
    granularity = Setting(
        "timestamp.granularity",
        str,
        MILLISECONDS,
        allowed=GRANULARITIES,
        doc="Whether timestamps have milliseconds or microseconds, or are numbers or ISO 8601 text.",
    )
    numeric_mapping = Setting(
        "numeric.mapping",
        str,
        None,
        allowed=(NONE, PRECISION_ONLY, BEST_FIT, EAGER_DOUBLE),
        doc="`precision_only` reads `numeric(p,0)` as an integer if p is at most 18. `best_fit` also reads "
        "`numeric(p,s)` as a double if p is at most 15, which loses no digit. `best_fit_eager_double` reads all "
        "decimals with a fraction as doubles, even if that rounds them.",
    )
    maps_precision = Setting("numeric.precision.mapping", bool, False, doc="Means numeric.mapping=precision_only.")
    _isolation = Setting(
        "transaction.isolation.mode",
        str,
        "DEFAULT",
        allowed=("DEFAULT", "READ_COMMITTED", "REPEATABLE_READ", "SERIALIZABLE"),
        doc="No effect: each query reads committed rows from one snapshot.",
    )
    _linger = Setting("poll.linger.ms", int, None, doc="No effect: a batch is returned as soon as it is read.")
    _startup = Setting(
        "table.monitoring.startup.polling.limit.ms", int, None, doc="No effect: tables are listed when a task starts."
    )

    def check(self) -> None:
        """Raise BadSettings if settings are malformed, missing for the mode, or in conflict."""
        problems: dict[str, str] = {}
        parsers: dict[str, Callable[[], object]] = {
            "connection.url": self.address,
            "table.include.list": lambda: patterns(self.include),
            "table.exclude.list": lambda: patterns(self.exclude),
            "timestamp.columns.mapping": lambda: column_mapping(self.timestamps_by_table),
            "incrementing.column.mapping": lambda: column_mapping(self.counting_by_table),
        }
        for name, parse in parsers.items():
            with collecting(problems), checking(name):
                parse()
        for names in _EXCLUSIVE:
            first, *others = [name for name in names if self.settings[name]] or [""]
            problems |= dict.fromkeys(others, f"it cannot be combined with {first}")
        if any("|" in entry.rpartition(":")[2] for entry in self.counting_by_table):
            problems["incrementing.column.mapping"] = "a table can have only one incrementing column"
        if "timestamp" in self.mode and not self.timestamps and not self.timestamps_by_table:
            problems["timestamp.column.name"] = f"mode={self.mode} needs it"
        if "timestamp" in self.mode and self.zone is not UTC and self.url.removeprefix("jdbc:").startswith("sqlite:"):
            problems["db.timezone"] = "polling SQLite by time needs times in UTC"
        if self.query and "incrementing" in self.mode and not self.counting:
            problems["incrementing.column.name"] = "it is required, because a query has no primary key"
        if self.query and not self.prefix:
            problems["topic.prefix"] = "it is required, because it is the name of the query's topic"
        if self.prefix and not TOPIC_NAME.fullmatch(self.prefix):
            problems["topic.prefix"] = "topic names may contain only letters, digits, '.', '_' and '-'"
        if problems:
            raise BadSettings(problems)

    def unused_settings(self) -> list[str]:
        """Return the names of the settings that are set but have no effect in this mode."""
        names = [] if "timestamp" in self.mode else [*_TIME_SETTINGS, "timestamp.initial"]
        names += () if "incrementing" in self.mode else _NUMBER_SETTINGS
        return [name for name in names if self.settings[name]]

    @property
    def query(self) -> QueryText | None:
        text = (self.masked_query.value if self.masked_query else self.query_text).rstrip("; \t\r\n")
        if text and self.mode == "bulk":
            text += f"\n{self.suffix}".rstrip("; \n")
        return QueryText(None, text) if text else None

    def selection(self) -> TableSelection:
        lists = self.tables, self.blacklist, patterns(self.include), patterns(self.exclude)
        return TableSelection(*lists, self.schema_pattern, self.catalog_pattern, self.types, self.quoting == "never")

    def poller_settings(self, database: Database, name: TableName) -> PollerSettings:
        """Return the polling settings for a table.

        Raise ValueError if a column mapping has no entry for the table, or several.
        """
        counting = self.counting
        timestamps = self.timestamps
        if self.counting_by_table and "incrementing" in self.mode:
            [counting] = mapped_columns(column_mapping(self.counting_by_table), database, name)
        if self.timestamps_by_table and "timestamp" in self.mode:
            timestamps = mapped_columns(column_mapping(self.timestamps_by_table), database, name)
        rows = self.rows
        suffix = self.suffix.strip("; ")
        if self.mode == "bulk":
            suffix = "" if self.query else suffix
        # Polling queries already have a LIMIT clause, so use the suffix's limit as the batch size.
        elif limit := _ROW_LIMIT.fullmatch(suffix):
            rows = min(rows, int(limit[1] or limit[2]))
            suffix = ""
        return PollerSettings(
            self.mode,
            counting,
            timestamps,
            self.key,
            rows,
            self.delay_ms,
            self.gap_ms,
            self.gaps,
            self.once,
            granularity=self.granularity,
            numeric_mapping=self.numeric_mapping or (PRECISION_ONLY if self.maps_precision else NONE),
            zone=self.zone,
            initial_ms=self.initial_ms,
            suffix=suffix,
            validates=self.validates and not self.query,
        )
