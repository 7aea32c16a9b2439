"""Turns a SQL file into a stream program.

The program is named after its file, without `.sql`, even under `moldau up`. So `run`, `diff` and `reset` work on the
same state whether or not the platform is running.
"""

from __future__ import annotations

import warnings
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import click

from moldau.cli.common.errors import CliError, Exit, usage_errors
from moldau.cli.common.output import message
from moldau.cli.common.sql_files import read_script

if TYPE_CHECKING:
    from moldau.streams import App

_SCHEMA_POLL_S = 1.0


class SchemaMissing(CliError):
    """The program cannot be built until the registry has the schema of one of its tables."""


def program_name(path: str) -> str:
    return Path(path).stem


def load_sql(path: str, settings: Mapping[str, str], *, quiet: bool = False) -> App:
    """Build a stream program from a SQL file, and print its warnings unless `quiet` is set.

    `settings` locate the schema registry. Raise CliError if the file is not a valid program.
    """
    from moldau.streams import App
    from moldau.streams.errors import require_sql_extra
    from moldau.streams.sql.syntax.errors import SqlNote
    from moldau.streams.sql.topics.errors import SchemaUnavailable

    text = read_script(path)
    require_sql_extra()
    with usage_errors(path, hint="rename the file, because its name is used as the program's name"):
        app = App(program_name(path), settings=settings)
    with usage_errors(), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", UserWarning)
        try:
            result = app.sql(text, file=path)
        except SchemaUnavailable as error:
            raise SchemaMissing(str(error)) from None
        if result is not None or not declared_topics(text)[1]:
            problem = "has no materialized view" if result is None else "has a query whose result is written nowhere"
            reason = f"{path} {problem}: write CREATE MATERIALIZED VIEW name AS SELECT ..."
            raise CliError(reason, hint=f"`moldau sql --file {path}` answers a query once", code=Exit.USAGE)
        app.plan()
    for warning in () if quiet else caught:
        message(f"{'note' if warning.category is SqlNote else 'warning'}: {warning.message}")
    return app


def load_when_registered(path: str, settings: Mapping[str, str]) -> App:
    """Build a stream program from a SQL file, waiting until the registry has the schemas of its tables.

    The producer that registers a schema may start later than the program.
    """
    from moldau.cli.common.readiness import notify_problem, notify_ready
    from moldau.worker.shutdown import ShutdownFlag, shutdown_on_signals

    stopping = ShutdownFlag()
    reported = ""
    with shutdown_on_signals(stopping):
        while not stopping.is_requested:
            try:
                app = load_sql(path, settings)
            except SchemaMissing as error:
                if reported != (reported := error.message.partition("\n")[0]):
                    message(f"waiting for a schema: {reported}")
                    notify_problem(reported)
                    notify_ready()
                stopping.wait(_SCHEMA_POLL_S)
            else:
                if not stopping.is_requested:
                    return app
    raise click.exceptions.Exit(Exit.OK)


def declared_topics(text: str) -> tuple[list[str], list[str]]:
    """Return the topics of a script's tables, and the topics of its materialized views. This needs no registry."""
    from moldau.streams.sql.syntax.script import parse_script
    from moldau.streams.sql.syntax.statements import CreateTable, CreateView

    def topic(statement: CreateTable | CreateView) -> str:
        return statement.options["topic"].value if "topic" in statement.options else statement.name

    statements = parse_script(text)
    return (
        [topic(table) for table in statements if isinstance(table, CreateTable)],
        [topic(view) for view in statements if isinstance(view, CreateView) and view.is_materialized],
    )
