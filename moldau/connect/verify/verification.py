"""Compares source tables with their copies. A copy is a table written by a SQL sink.

Each copy is scanned first. The scan reads the two databases at different moments, so a row that does not match is only
a *suspect*. A suspect is looked up again in both databases for up to `Limits.wait_s`, and its values are converted as
the connectors convert them. If it still does not match, it is reported as a difference.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from typing import NamedTuple

import sqlalchemy as sa

from moldau.connect.cdc.connector import CaptureSource
from moldau.connect.cdc.names import Patterns, TableId
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.sql.database import SqlTable, TableName
from moldau.connect.sql.sink.connector import SqlSink
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.sql.sink.tables import TargetTables
from moldau.connect.verify.clearing import clear_wrong_copies
from moldau.connect.verify.copies import Copy, Feed
from moldau.connect.verify.databases import open_source, open_target
from moldau.connect.verify.ledger import Ledger
from moldau.connect.verify.reader import Incomparable
from moldau.connect.verify.repair import repair_instructions
from moldau.connect.verify.report import Finding, Report, TableReport
from moldau.connect.verify.route import Route
from moldau.connect.verify.scan import Scan
from moldau.connect.verify.suspects import Suspect, Verdict
from moldau.connect.verify.texts import Form, Texts
from moldau.core.base.errors import ConfigError

_PLAIN_TABLE = re.compile(r"([\w-]+)\\?\.([\w-]+)")
_FIRST_PAUSE_S = 0.1
_LONGEST_PAUSE_S = 2.0
_PAGE_BYTES = 24 << 20  # the memory limit for the mismatched rows that are rechecked together
_SUSPECT_BYTES = 2000
_COLUMN_BYTES = 160


@dataclass(frozen=True)
class Limits:
    wait_s: float = 30.0  # how long a row may take to reach the copy
    range_rows: int = 20_000  # the number of rows that one statement covers
    differences: int = 1000  # the limit of reported differences per table; further mismatches are only counted
    tables: Sequence[str] = ()  # regular expressions of source tables; by default all
    ignored_columns: Collection[str] = ()


class Progress(NamedTuple):
    rows: int
    estimated_rows: int
    suspects: int  # the rows that are being checked again


class _Check:
    """The state of one target table's comparison: its report, and the mismatched rows still to be checked."""

    def __init__(self, copy: Copy, report: TableReport) -> None:
        self.copy = copy
        self.report = report
        self.on_servers = False  # whether the scan let the database servers compute the keys and hashes
        self.waiting: Iterator[Texts] = iter(())
        self.watched: dict[Texts, Suspect | None] = {}


class Verification:
    """Compares the source tables of a capture connector with the target tables of a SQL sink."""

    def __init__(
        self,
        source: ConnectorConfig,
        sink: ConnectorConfig,
        limits: Limits,
        progress: Callable[[Progress], None] = lambda _: None,
        *,
        now_s: Callable[[], float] = time.monotonic,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        """Prepare the comparison. Raise ConfigError if the connectors are not a capture connector and a SQL sink."""
        capture = source.make()
        writer = sink.make()
        if not isinstance(capture, CaptureSource):
            raise ConfigError(f"{source.name} is not a capture connector of PostgreSQL, MySQL or MariaDB")
        if not isinstance(writer, SqlSink | DebeziumSqlSink):
            raise ConfigError(f"{sink.name} is not a SQL sink")
        self._capture = capture
        self._writer = writer
        self._configs = (source, sink)
        self._limits = limits
        self._selected = Patterns(limits.tables)
        self._progress = progress
        self._now_s = now_s
        self._sleep = sleep
        self._report = Report()
        self._rows = self._estimated_rows = 0

    def clear(self) -> list[str]:
        """End the sink's report of the wrong copies that `run` has found equal, and return their names."""
        return clear_wrong_copies(self._writer, self._report, is_complete=not self._selected)

    def run(self) -> Report:
        """Compare all tables, and return the report.

        Raise ConfigError, ConnectionError or a driver's error if a database cannot be opened.
        """
        with ExitStack() as self._resources:
            self._source = self._resources.enter_context(closing(open_source(self._capture)))
            self._target = open_target(self._writer)
            self._resources.callback(self._target.database.close)
            self._options = self._writer.options_for_copies(self._target.database)
            self._route = Route(*self._configs, self._options, TargetTables(self._target.database, self._options))
            checks = self._plan()
            self._estimated_rows = sum(feed.table.reader.estimated_rows for c in checks for feed in c.copy.feeds)
            while checks:
                for check in checks:
                    self._scan(check)
                self._recheck(checks)
                checks = [check for check in checks if check.on_servers and check.copy.origins_failed]
        return self._report

    def repair(self) -> str:
        """Return instructions for repairing the differences that `run` found."""
        return repair_instructions(self._report, self._capture)

    @contextmanager
    def _reporting(self, report: TableReport) -> Iterator[None]:
        """Catch an error and add it to this table's report, so that the other tables are still compared."""
        drivers = (*self._source.errors, self._target.database.driver_error, sa.exc.DBAPIError)
        errors: tuple[type[Exception], ...] = (Incomparable, ConfigError, *drivers)
        try:
            yield
        except errors as error:
            report.problems.append(str(getattr(error, "orig", error)).partition("\n")[0])

    def _plan(self) -> list[_Check]:
        """Add a report for each selected table of the sink, and return a check for each table that can be compared."""
        feeds = self._feeds()
        deadline_s = self._now_s() + self._limits.wait_s
        checks = []
        for name, of_table in feeds.items():
            report = TableReport([str(feed.table.id) for feed in of_table], str(name))
            if self._selected and not any(map(self._selected.match, report.sources)):
                continue
            self._report.tables.append(report)
            with self._reporting(report):
                if (table := self._awaited(name, of_table, report, deadline_s)) is None:
                    continue
                ignored = self._limits.ignored_columns
                copy = Copy(self._target, table, of_table, self._route, self._options, ignored, feeds.keys() - {name})
                report.skipped_columns = copy.skipped
                report.problems += [
                    f"records lack the column {feed.table.id}.{column} because of its type; set "
                    "include.unknown.datatypes=true, or add it to column.exclude.list"
                    for feed in of_table
                    for column in feed.table.unsupported
                    if column not in ignored
                ]
                checks.append(_Check(copy, report))
        return checks

    def _feeds(self) -> dict[TableName, list[Feed]]:
        """Return the captured tables, grouped by the sink's table that they are written to.

        Tables that are not selected for the comparison are included, because they may share a target with a selected
        table.
        """
        feeds: dict[TableName, list[Feed]] = {}
        tables = list(filter(self._capture.captures, self._source.tables()))
        for table in tables:
            is_selected = not self._selected or self._selected.match(str(table))
            report = TableReport([str(table)])
            with self._reporting(report):
                if (feed := self._feed(table)) is not None:
                    feeds.setdefault(feed.shape.table, []).append(feed)
                elif is_selected:
                    self._report.not_copied.append(str(table))
            if report.problems:
                self._route.reached_topics.add(self._capture.topic(*table))
                self._report.tables += [report] * is_selected
        if not self._selected:
            self._report.tables += self._unmatched_names(tables)
        return feeds

    def _unmatched_names(self, tables: Sequence[TableId]) -> Iterator[TableReport]:
        """Yield a problem report for each configured table or topic that is missing from the source."""
        capture = self._capture
        known = {str(table).lower() for table in tables}
        metadata = capture.topic(capture.transaction_suffix), capture.topic("message"), capture.heartbeat_topic
        topics = {*self._route.reached_topics, *metadata, capture.prefix}  # schema changes go to the topic PREFIX
        advice = "check the source's include and exclude lists and its user's rights, or choose the tables with --table"
        for pattern in (capture.table_include or "").split(","):
            name = _PLAIN_TABLE.fullmatch(pattern.strip())
            if name and capture.captures(table := TableId(name[1], name[2])) and str(table).lower() not in known:
                topics.add(capture.topic(*table))
                yield TableReport([str(table)], problems=[f"the source has no such table to capture; {advice}"])
        for topic in self._route.listed_topics:
            if topic not in topics:
                yield TableReport([], problems=[f"the sink reads {topic}, but no table is written to it; {advice}"])

    def _feed(self, table: TableId) -> Feed | None:
        """Pair a source table with what the sink writes for it. Return None if its rows do not reach the sink."""
        described = self._source.table(table)
        if (shape := self._route.shape(described)) is None:
            return None
        if self._capture.snapshot_select(table) is not None:
            raise Incomparable("its snapshot has its own SELECT, so it is not known which rows the copy should have")
        return Feed(described, shape)

    def _awaited(
        self, name: TableName, feeds: Sequence[Feed], report: TableReport, deadline_s: float
    ) -> SqlTable | None:
        """Return the sink's table, or None if it does not exist.

        The sink creates a table only when it writes the first row. So if the source has rows, wait until the deadline
        before reporting the table as absent.
        """
        while True:
            with self._target.database.snapshot():
                table = self._target.database.find(name)
            if table is not None or not any(list(feed.table.rows((), "1 = 1", 1)) for feed in feeds):
                return table
            if self._now_s() >= deadline_s:
                report.is_absent = True
                return None
            self._sleep(min(_LONGEST_PAUSE_S / 4, self._limits.wait_s))

    def _advance(self, rows: int) -> None:
        """Add to the number of scanned rows, and report the progress."""
        self._rows += rows
        self._progress(Progress(self._rows, self._estimated_rows, 0))

    def _scan(self, check: _Check) -> None:
        """Compare a target table with its source once, and queue the mismatched rows for another lookup."""
        report, check.on_servers, check.waiting = check.report, False, iter(())
        report.findings = []
        report.unchecked = 0
        with self._reporting(report):
            ledger = self._resources.enter_context(closing(Ledger()))
            check.copy.confirm_origins()
            scan = Scan(check.copy, ledger, self._limits.range_rows, self._advance)
            scan.run()
            report.rows, report.unchecked, report.absent_columns = scan.rows, ledger.settle(), check.copy.absent
            report.mapped_columns = check.copy.mapped
            check.on_servers, check.waiting = scan.on_servers, ledger.unmatched()
            if not report.unchecked:
                check.waiting = iter(())
                ledger.close()

    def _recheck(self, checks: Sequence[_Check]) -> None:
        """Look up the mismatched rows repeatedly, until they match or the wait is over.

        The rows of all tables are checked together, as many as memory allows, so that they share one wait.
        """
        while active := [check for check in checks if self._fill(check, sum(c.report.unchecked > 0 for c in checks))]:
            deadline_s = None
            pause_s = _FIRST_PAUSE_S
            while active:
                is_last = not self._limits.wait_s or (deadline_s is not None and self._now_s() >= deadline_s)
                self._progress(Progress(self._rows, self._estimated_rows, sum(c.report.unchecked for c in active)))
                for check in active:
                    self._look(check, is_last)
                deadline_s = self._now_s() + self._limits.wait_s if deadline_s is None else deadline_s
                if active := [check for check in active if check.watched]:
                    self._sleep(max(0.0, min(pause_s, deadline_s - self._now_s())))
                    pause_s = min(1.5 * pause_s, _LONGEST_PAUSE_S)

    def _fill(self, check: _Check, shares: int) -> bool:
        """Take a table's next mismatched rows for rechecking, as many as fit in the table's share of the memory limit.

        Return whether there are any.
        """
        size = 0
        suspect_bytes = _SUSPECT_BYTES + _COLUMN_BYTES * len(check.copy.columns)
        if check.report.differences < self._limits.differences:
            for identity in check.waiting:
                check.watched[identity] = None
                size += suspect_bytes + 4 * sum(map(len, filter(None, identity)))
                if size * shares >= _PAGE_BYTES:
                    break
        return bool(check.watched)

    def _look(self, check: _Check, is_last: bool) -> None:
        """Look up the mismatched rows again in both databases, and forget the rows that now match.

        Report a row that still differs if this is the last lookup, or if the row changes too often.
        """
        copy = check.copy
        report = check.report
        watched = check.watched
        check.watched = {}
        # Take away the queue of unchecked keys, so that an error ends the lookups for this table. The queue is put back
        # below.
        waiting = check.waiting
        check.waiting = iter(())
        with self._reporting(report):
            copy.look_for_absent_columns()
            source, target = copy.look_up(watched.keys(), self._limits.range_rows)
            report.absent_columns = copy.absent
            report.mapped_columns = copy.mapped
            # The scan assumed that a key has the same text in both databases, but the connectors change the key. `run`
            # scans the table again.
            if check.on_servers and copy.origins_failed:
                return
            check.waiting = waiting
            differences = report.differences
            for identity, suspect in watched.items():
                rows = tuple(sorted(source.get(identity, ()))), tuple(sorted(target.get(identity, ())))
                if suspect is None:
                    suspect = Suspect(*rows)
                else:
                    suspect.see(*rows)
                if suspect.matches:
                    report.unchecked -= 1
                elif not is_last and not suspect.is_busy:
                    check.watched[identity] = suspect
                elif suspect.verdict is Verdict.CHANGING or differences < self._limits.differences:
                    differences += suspect.verdict is not Verdict.CHANGING
                    report.unchecked -= 1
                    columns = suspect.columns(copy.columns[copy.width :])
                    report.findings.append(Finding(suspect.verdict, _key(copy, identity), columns))


def _key(copy: Copy, identity: Texts) -> dict[str, int | str | None]:
    """Return the values that identify a row in the report, by column name. Integers become numbers."""
    key: dict[str, int | str | None] = {}
    for name, value in zip(copy.columns, identity, strict=False):
        value = value and value.removeprefix("\0")
        is_integer = name in copy.reader.columns and copy.reader.columns[name].form is Form.INTEGER
        key[name] = int(value) if is_integer and value and Form.INTEGER.accepts(value) else value
    return key
