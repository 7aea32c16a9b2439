"""`moldau connect verify`: compare the tables of a capture connector with their copy."""

from __future__ import annotations

import json
import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.errors import TRACEBACK, CliError, Exit, usage_errors
from moldau.cli.common.option_kinds import limit_option, repeated_option
from moldau.cli.common.output import emit_object, message, table
from moldau.cli.services.connect_files import connector_option, files_argument, read_connectors
from moldau.cli.services.connect_preview import validated_connectors
from moldau.core.base.errors import ConfigError

if TYPE_CHECKING:
    from moldau.connect.runtime.config import ConnectorConfig
    from moldau.connect.runtime.worker_settings import WorkerSettings
    from moldau.connect.verify.report import Report, TableReport
    from moldau.connect.verify.verification import Progress

_FILE = click.Path(exists=True, dir_okay=False)
_COUNTS = ("missing", "extra", "different", "changing")
_BAR_WIDTH = 30
_REDRAW_S = 0.1
_PRINT_S = 10.0
_LONGEST_VALUE = 80


@click.command()
@files_argument
@connector_option
@click.option("--worker", "worker_file", type=_FILE, help="The worker's file, if it defines config providers.")
@repeated_option("--table", "tables", metavar="REGEX", help="Only these source tables, as SCHEMA.TABLE.")
@repeated_option("--ignore-column", "ignored", metavar="NAME", help="A column of the target table to ignore.")
@limit_option("--wait", click.FloatRange(0), 30.0, "Seconds that a change may take to reach the target.")
@limit_option("--max-differences", click.IntRange(1), 1000, "Keys to list for each table.")
@limit_option("--range-rows", click.IntRange(1), 20_000, "Rows in one checksum.")
@click.option("--clear", is_flag=True, help="End the sink's report of a wrong copy for each table that is equal.")
@click.option(
    "-o",
    "--output",
    type=click.Choice(["table", "json", "ndjson"]),
    default="table",
    envvar="MOLDAU_OUTPUT",
    show_default=True,
    help="The output format.",
)
def verify(
    files: tuple[str, ...],
    names: tuple[str, ...],
    worker_file: str | None,
    tables: tuple[str, ...],
    ignored: tuple[str, ...],
    wait: float,
    max_differences: int,
    range_rows: int,
    clear: bool,
    output: str,
) -> int:
    """Compare the tables of a capture connector with their copy, and print the keys that differ.

    FILE is a platform file, by default platform.toml, or the files of `moldau connect run`. The files define a
    PostgreSQL, MySQL or MariaDB capture connector, and a SQL sink. Without --clear, the command only reads. It needs no
    broker, and may run while changes continue. It exits with 1 if rows differ, and with 6 if something could not be
    compared.

    \b
    Example:
      moldau connect verify capture.json replica.json
    """
    settings, source, sink = _connectors((*files, worker_file) if worker_file else files, names)
    from moldau.connect.runtime.tasks import summary
    from moldau.connect.verify.report import Result
    from moldau.connect.verify.verification import Limits, Verification

    def redact(text: str) -> str:
        for config in (source, sink):
            text = settings.redactor(config.given, {}).without_known(text)
        return text

    with closing(_ProgressBar()) as progress:
        with usage_errors(caught=(ConfigError, ValueError)):
            limits = Limits(wait, range_rows, max_differences, tables, ignored)
            verification = Verification(source, sink, limits, progress)
        try:
            report = verification.run()
            cleared = verification.clear() if clear else []
        except Exception as error:  # noqa: BLE001 - an error must not exit with 1, which means "different"
            if os.environ.get(TRACEBACK):
                sys.excepthook(type(error), error, error.__traceback__)
            raise CliError(
                f"the databases could not be compared: {redact(summary(error))}", code=Exit.CHECK_FAILED
            ) from None
    if not report.tables:
        unread = f"; the sink reads no topic for {', '.join(report.not_copied[:5])}" if report.not_copied else ""
        raise CliError(
            f"nothing was compared: no {'selected ' * bool(tables)}table of {source.name} reaches {sink.name}{unread}",
            hint="check --table, the source's include lists and its user's rights, and the sink's topics",
            code=Exit.CHECK_FAILED,
        )
    for checked in report.tables:
        checked.problems = list(map(redact, checked.problems))
    emit_object(output, report.as_json(), lambda: _lines(report))
    if cleared:
        message(f"{sink.name} no longer reports these copies as wrong: {', '.join(cleared)}")
    if report.result is Result.DIFFERENT:
        message(f"hint: {verification.repair()}")
        return Exit.ERROR
    return Exit.CHECK_FAILED if report.result is Result.NOT_COMPARED else Exit.OK


def _connectors(
    files: tuple[str, ...], names: tuple[str, ...]
) -> tuple[WorkerSettings, ConnectorConfig, ConnectorConfig]:
    """Return the worker's settings, the source and the sink. Raise CliError without exactly one of each."""
    from moldau.connect.runtime.worker_settings import WorkerSettings

    with usage_errors(caught=(ConfigError, OSError)):
        worker, connectors = read_connectors(files, names)
        settings = WorkerSettings(worker)
        configs = validated_connectors(connectors, settings)
    sources, sinks = ([config for config in configs if config.is_source is kind] for kind in (True, False))
    if len(sources) != 1 or len(sinks) != 1:
        counts = f"{len(sources)} and {len(sinks)}"
        problem = f"the files must define one source and one sink, but they have {counts}"
        hint = "select both with --connector NAME" if sources and sinks else ""
        raise CliError(problem, hint=hint, code=Exit.USAGE)
    return settings, sources[0], sinks[0]


def _lines(report: Report) -> Iterator[str]:
    """Yield the text output of `connect verify`: the differing keys, a summary for each table, and notes."""
    keys = [
        {"table": checked.target, "row": verdict.value, "key": _key_text(key), "columns": columns}
        for checked in report.tables
        for verdict, key, columns in checked.findings
    ]
    if keys:
        yield from table(("table", "row", "key", "columns"), keys)
        yield ""
    rows = [{**checked.as_json(), "source": checked.sources} for checked in report.tables]
    yield from table(("source", "target", "rows", *_COUNTS, "result"), rows)
    notes = [note for checked in report.tables for note in _notes(checked)]
    if report.not_copied:
        notes.append(f"not compared, because the sink gets no records of these tables: {', '.join(report.not_copied)}")
    yield from ["", *notes] if notes else ()


def _notes(checked: TableReport) -> Iterator[str]:
    """Yield notes about the missing, skipped and converted parts of a table."""
    name = checked.target or ", ".join(checked.sources)
    for problem in checked.problems:
        yield f"{name}: not compared: {problem}" if name else f"not compared: {problem}"
    if checked.is_absent:
        yield f"{name}: the table does not exist, but the source has rows for it"
    if checked.absent_columns:
        yield f"{name}: the table lacks these columns, which count as NULL: {', '.join(checked.absent_columns)}"
    for column, why in checked.skipped_columns.items():
        yield f"{name}: the column {column} is not compared: {why}"
    for column, how in checked.mapped_columns.items():
        yield f"{name}: the column {column} is compared after a conversion: {how}"
    if checked.unchecked and not checked.problems:
        yield f"{name}: {checked.unchecked:,} more keys may differ; raise --max-differences to check and list them"


def _key_text(key: Mapping[str, Any]) -> str:
    def value_text(value: Any) -> str:
        text = "NULL" if value is None else json.dumps(value, ensure_ascii=False)
        return text if len(text) <= _LONGEST_VALUE else f"{text[: _LONGEST_VALUE - 1]}…"

    return " ".join(f"{column}={value_text(value)}" for column, value in key.items())


class _ProgressBar:
    """Shows progress on standard error: as a bar on a terminal, and otherwise as a line every few seconds."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._due_s = time.monotonic() + (0 if self._is_terminal else _PRINT_S)

    def __call__(self, progress: Progress) -> None:
        """Show how many rows `moldau connect verify` has compared, if an update is due."""
        if time.monotonic() < self._due_s:
            return
        self._due_s = time.monotonic() + (_REDRAW_S if self._is_terminal else _PRINT_S)
        total = progress.rows if progress.suspects else max(progress.rows, progress.estimated_rows)
        text = f"{progress.rows:,} of about {total:,} rows"
        if progress.suspects:
            text = f"{total:,} rows; checking {progress.suspects:,} again"
        if not self._is_terminal:
            message(text)
            return
        done = _BAR_WIDTH * progress.rows // max(total, 1)
        click.echo(f"\r[{'#' * done:-<{_BAR_WIDTH}}] {text}\033[K", err=True, nl=False)

    def close(self) -> None:
        if self._is_terminal:
            click.echo("\r\033[K", err=True, nl=False)
