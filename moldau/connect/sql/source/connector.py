"""The JdbcSource connector: polls tables for new rows."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator

from moldau.connect.connector import SourceConnector
from moldau.connect.records import TOPIC_NAME, Positions, SourceBatch
from moldau.connect.settings import BadSettings, Secret, Setting
from moldau.connect.sql.address import parse_address
from moldau.connect.sql.database import Database, SqlTable, TableName
from moldau.connect.sql.drivers import connect
from moldau.connect.sql.jdbc_settings import JdbcSourceSettings
from moldau.connect.sql.source.numeric_mapping import BEST_FIT, NONE, PRECISION_ONLY
from moldau.connect.sql.source.pollers import (
    MICROSECONDS,
    MICROSECONDS_TEXT,
    MILLISECONDS,
    PollerSettings,
    TablePoller,
    poller,
)

logger = logging.getLogger("moldau.connect")

_WAITING_MS = 50  # between checks of open transactions
_LEAST_MS = 10


class SqlSource(JdbcSourceSettings, SourceConnector):
    """Reads tables of PostgreSQL or SQLite."""

    url = Setting("connection.url", str, doc="The database: jdbc:postgresql://HOST/DATABASE or jdbc:sqlite:PATH.")
    user = Setting("connection.user", str, None, doc="The user who logs in.")
    password = Setting("connection.password", Secret, None, doc="The user's password.")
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
        doc="The modification time column; of several, the first that is not NULL.",
    )
    tables = Setting("table.whitelist", list[str], [], doc="The tables, as TABLE or SCHEMA.TABLE; by default, all.")
    prefix = Setting("topic.prefix", str, doc="Prepended to a table's name to form its topic's name.")
    interval_ms = Setting(
        "poll.interval.ms", int, 5000, least=0, doc="How long to wait after everything was read, in milliseconds."
    )
    rows = Setting("batch.max.rows", int, 1000, least=1, doc="The maximum number of rows in a batch.")
    delay_ms = Setting(
        "timestamp.delay.interval.ms", int, 0, least=0, doc="How old a row must be to be read by its time, in ms."
    )
    gap_ms = Setting("incrementing.gap.ms", int, 0, least=0, doc="The minimum wait for a skipped number, in ms.")
    gaps = Setting("incrementing.gaps.max", int, 2000, least=1, doc="The maximum number of gaps to wait for.")
    key = Setting("key.columns", list[str], [], doc="The columns for the record's key; by default, it has none.")
    granularity = Setting(
        "timestamp.granularity",
        str,
        MILLISECONDS,
        allowed=(MILLISECONDS, MICROSECONDS, MICROSECONDS_TEXT),
        doc="Whether times and timestamps have milliseconds or microseconds, or are ISO 8601 text.",
    )
    numeric_mapping = Setting(
        "numeric.mapping",
        str,
        NONE,
        allowed=(NONE, PRECISION_ONLY, BEST_FIT),
        doc="Whether decimal columns become integers, or also doubles, where that is exact.",
    )
    _database: Database | None = None

    def check(self) -> None:
        problems: dict[str, str] = {}
        try:
            parse_address(self.url, self.user, self.password)
        except ValueError as error:
            problems["connection.url"] = str(error)
        if "timestamp" in self.mode and not self.timestamps:
            problems["timestamp.column.name"] = f"mode={self.mode} needs it"
        if "timestamp" not in self.mode and self.timestamps:
            problems["timestamp.column.name"] = f"mode={self.mode} does not use it"
        if "incrementing" not in self.mode and self.counting:
            problems["incrementing.column.name"] = f"mode={self.mode} does not use it"
        if self.prefix and not TOPIC_NAME.fullmatch(self.prefix):
            problems["topic.prefix"] = "topic names may contain only letters, digits, '.', '_' and '-'"
        if problems:
            raise BadSettings(problems)

    def start(self, positions: Positions) -> None:
        self._warn_of_unused_settings()
        self._database = connect(parse_address(self.url, self.user, self.password), writes=False, once=self.once)
        self._positions = positions
        self._pollers: dict[TableName, TablePoller] = {}
        self._names: dict[str, TableName] = {}  # the tables of table.whitelist
        self._unusable: dict[TableName, tuple[object, ValueError]] = {}  # with their shape: they may be altered
        self._warned: set[tuple[TableName, str]] = set()
        self._batches = self._rounds()
        self._due_s = time.monotonic()

    def interrupt(self) -> None:
        if self._database is not None:
            self._database.interrupt()

    def stop(self) -> None:
        if self._database is not None:
            self._database.close()

    def poll(self, wait_s: float) -> SourceBatch | None:
        until_s = time.monotonic() + wait_s
        while True:
            now_s = time.monotonic()
            if now_s < self._due_s:
                time.sleep(max(0.0, min(self._due_s, until_s) - now_s))
                if until_s < self._due_s:
                    return None
            batch = next(self._batches)
            if batch is not None:
                return batch
            is_waiting = any(each.is_waiting for each in self._pollers.values())
            pause_ms = min(self.interval_ms, _WAITING_MS) if is_waiting else self.interval_ms
            self._due_s = time.monotonic() + max(pause_ms, _LEAST_MS if wait_s else 0) / 1000
            if time.monotonic() >= until_s or (self.once and not is_waiting):
                if self.once and is_waiting:
                    logger.warning("%s: some rows wait for open transactions; the next run reads them", self.name)
                return None

    def _rounds(self) -> Iterator[SourceBatch | None]:
        """A batch from each table in turn, and None after an empty round."""
        quiet: dict[TablePoller, float] = {}  # idle tables, and when to poll them again
        while True:
            found = False
            for name, each in self._current().items():
                if time.monotonic() < quiet.get(each, 0.0) and not self.once:
                    continue  # otherwise each batch of one table would cost a query of all others
                while (batch := each.read()) is not None:
                    found = True
                    self._report_truncated(name, each)
                    yield batch
                    if not each.stays:
                        break
                if batch is None and not each.is_waiting:
                    quiet[each] = time.monotonic() + self.interval_ms / 1000
            if not found or self.mode == "bulk":
                quiet.clear()
                yield None

    def _report_truncated(self, name: TableName, poller: TablePoller) -> None:
        for column, count in poller.truncated.items():
            self.counts["truncated_times"] += count
            if (name, column) not in self._warned:
                self._warned.add((name, column))
                logger.warning(
                    "%s: %s.%s has microseconds, and Kafka Connect's times keep only milliseconds; "
                    "set timestamp.granularity=%s to keep them",
                    *(self.name, name, column, MICROSECONDS if self.fixed_schemas else MICROSECONDS_TEXT),
                )
        poller.truncated.clear()

    def _current(self) -> dict[TableName, TablePoller]:
        """The readable tables. Raises ValueError if none is."""
        assert self._database is not None
        with self._database.transaction():
            for text in self.tables:
                if text not in self._names:
                    self._names[text] = self._named(text)
            names = list(self._names.values()) if self.tables else self._database.tables()
            for name in names:
                if name not in self._pollers:
                    self._add(name)
        if names and not any(name in self._pollers for name in names):
            raise self._unusable[names[0]][1]
        return {name: self._pollers[name] for name in names if name in self._pollers}

    def _named(self, text: str) -> TableName:
        """A name with a dot is SCHEMA.TABLE, unless a table has exactly that name."""
        assert self._database is not None
        plain = TableName(None, text)
        schema, dot, table = text.partition(".")
        if not dot or not self._database.has_schemas or self._database.find(plain) is not None:
            return plain
        return TableName(schema, table)

    def _add(self, name: TableName) -> None:
        """A table that does not fit the settings is skipped until it is altered, so that the others are read."""
        assert self._database is not None
        if name in self._unusable and self._unusable[name][0] == self._database.shape(name):
            return
        table = self._database.find(name)
        if table is None:
            raise ValueError(f"the table {name} in table.whitelist does not exist")
        try:
            self._pollers[name] = self._poller(table)
        except ValueError as error:
            if name not in self._unusable:
                self.counts["skipped_tables"] += 1
                logger.warning("%s does not read the table %s: %s", self.name, name, error)
            self._unusable[name] = table.shape, error

    def _poller(self, table: SqlTable) -> TablePoller:
        assert self._database is not None
        topic = self.prefix + table.name.table
        if not TOPIC_NAME.fullmatch(topic):
            raise ValueError(f"{topic!r} is not a valid topic name: read the table through a view with another name")
        asked = PollerSettings(
            self.mode, self.counting, self.timestamps, self.key, self.rows, self.delay_ms, self.gap_ms, self.gaps
        )._replace(
            once=self.once,
            granularity=self.granularity,
            fixed_schemas=self.fixed_schemas,
            numeric_mapping=self.numeric_mapping,
        )
        partitions = [self._database.partition(table.name), *self._database.former_partitions(table.name)]
        stored = next(filter(None, map(self._positions.get, partitions)), None)
        return poller(self._database, table, topic, asked, stored)
