"""`moldau sql`: query the stored records of topics."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from moldau.cli.common.errors import Exit
from moldau.cli.common.option_kinds import repeated_option
from moldau.cli.common.options import connection_options
from moldau.cli.common.platform_defaults import platform_at, platform_use
from moldau.cli.common.platform_socket import RunningPlatform
from moldau.cli.common.profile_files import REGISTRY_VARIABLE
from moldau.cli.common.rest_options import profile_for
from moldau.cli.common.signals import interrupted_by_signals
from moldau.cli.common.sql_files import decode_script, read_script, search_modules_in
from moldau.cli.records.produce_consume import registry_option
from moldau.cli.sql.listen import listen_options, serve

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.client.pipeline.parts import PartAddress
    from moldau.sql import Database

OUTPUTS = ("table", "json", "ndjson", "csv", "parquet", "name")
_BY_SUFFIX = {".json": "json", ".ndjson": "ndjson", ".jsonl": "ndjson", ".csv": "csv", ".parquet": "parquet"}
_COMMENT_LINE = re.compile(r"--(?![\w-]+=).*\n")
_STDIN = "standard input"


class _SqlCommand(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, without mistaking a query that starts with a `--` comment for an option."""
        return super().parse_args(ctx, [f" {text}" if _COMMENT_LINE.match(text) else text for text in args])


@click.command(cls=_SqlCommand)
@click.argument("query", required=False)
@click.option(
    "-f",
    "--file",
    "files",
    multiple=True,
    type=click.Path(allow_dash=True),
    metavar="FILE",
    help="Statements to run before QUERY; may be repeated.",
)
@click.option(
    "--output",
    type=click.Choice(OUTPUTS),
    default="table",
    envvar="MOLDAU_OUTPUT",
    help="The output format.  [default: table, or by the extension of --to]",
)
@click.option("--to", type=click.Path(dir_okay=False), metavar="FILE", help="Write the result to this file.")
@click.option(
    "--strict", is_flag=True, help="Fail with exit code 6 if a record is unreadable, or deleted during the scan."
)
@click.option(
    "--escape-formulas",
    is_flag=True,
    help="In CSV output, put ' before text that a spreadsheet would run as a formula.",
)
@click.option(
    "--infer-view-types",
    is_flag=True,
    help="Infer the types of materialized views from their values, as for other topics.",
)
@registry_option
@repeated_option(
    "--program",
    "programs",
    metavar="[NAME=]URL",
    help="The HTTP listener of a stream program; may be repeated.  [default: the platform's]",
)
@listen_options
@connection_options
def sql(
    query: str | None,
    files: Sequence[str],
    output: str,
    to: str | None,
    strict: bool,
    escape_formulas: bool,
    infer_view_types: bool,
    url: str | None,
    programs: Sequence[str],
    connection: Connection,
    **port_flags: Any,
) -> int:
    """Query topics with SQL.

    Every topic is a table, and the dialect is DuckDB's. Without QUERY and --file, it reads standard input, or opens a
    shell in a terminal. For a script without a query, it prints the materialized views.

    \b
    Examples:
      moldau sql "SELECT severity, count(*) FROM logs GROUP BY ALL"
      moldau sql "FROM latest('items')" --to items.parquet
      moldau sql --file shop.sql "FROM per_minute"
      moldau sql --listen 127.0.0.1:5432 --dialect postgres
    """
    from moldau.streams.errors import require_sql_extra

    context = click.get_current_context()
    if port_flags["listen"]:
        if query or files or to or strict or escape_formulas or infer_view_types or programs:
            raise click.UsageError(
                "--listen takes no QUERY, --file, --to, --strict, --escape-formulas, --infer-view-types or --program"
            )
        require_sql_extra()
        registry = url or profile_for(context.params["bootstrap"], context.params["profile"]).registry
        serve(connection, registry or _platform_addresses(connection).get("registry", ""), port_flags)
        return Exit.OK
    for option in context.command.params:
        if option.name in port_flags and context.get_parameter_source(option.name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{option.opts[0]} needs --listen")
    if to and context.get_parameter_source("output") is not ParameterSource.COMMANDLINE:
        suffix = Path(to).suffix.lower()
        if suffix not in (*_BY_SUFFIX, "", ".txt"):
            raise click.UsageError(
                f"--to has no format for {suffix}: use {', '.join(_BY_SUFFIX)} or .txt, or add --output. "
                "COPY (QUERY) TO 'FILE' also writes .tsv and compressed files"
            )
        output = _BY_SUFFIX.get(suffix, output)
    if query and query.lower().endswith(".sql") and (os.path.isfile(query) or len(query.split()) == 1):
        files = [*files, query]
        query = None
    is_shell = not query and not files and sys.stdin.isatty()
    if is_shell and (to or output == "parquet"):
        raise click.UsageError("--to and --output parquet need a query; in the shell, write COPY (QUERY) TO 'FILE'")
    if output == "parquet" and not to and sys.stdout.isatty():
        raise click.UsageError("Parquet is binary: add --to FILE, or redirect the output")
    require_sql_extra()
    from moldau.sql.startup import import_quickly

    import_quickly()
    from moldau.cli.sql.runner import ScriptRunner
    from moldau.cli.sql.shell import Shell

    search_modules_in(os.curdir)
    scripts = [] if is_shell else [_script(file) for file in files or ([] if query else ["-"])]
    with _database(connection, url, programs) as database:
        runner = ScriptRunner(database, output, strict=strict, escape_formulas=escape_formulas)
        if is_shell:
            Shell(runner).run()
        else:
            with interrupted_by_signals():
                runner.run_all([*scripts, *([(query, "")] if query else [])], to)
    return Exit.OK


def _script(file: str) -> tuple[str, str]:
    """Read a SQL file, or standard input for "-". Return the text, and a name for it in messages."""
    return (decode_script(sys.stdin.buffer.read(), _STDIN), _STDIN) if file == "-" else (read_script(file), file)


@contextmanager
def _database(connection: Connection, url: str | None, programs: Sequence[str]) -> Iterator[Database]:
    """Yield a SQL database over the cluster's topics, with the schema registry and stream programs to use."""
    from moldau.serialization.settings import SerializerSettings, is_serializer_setting
    from moldau.sql import Database

    serializer = {key: value for key, value in connection.settings.items() if is_serializer_setting(key)}
    client = {key: value for key, value in connection.settings.items() if key not in serializer}
    options = click.get_current_context().params
    with ExitStack() as stack:
        registry = None
        chosen = url or profile_for(options["bootstrap"], options["profile"]).registry
        default = chosen or _platform_addresses(connection).get("registry", "")
        if serializer or (default and not chosen):
            settings = SerializerSettings.parse(serializer, client, {REGISTRY_VARIABLE: default})
            registry = stack.enter_context(closing(settings.clients()[0]))
        elif chosen:
            from moldau.cli.common.registry_access import client_of
            from moldau.cli.records.key_value_formats import registry_login

            registry = stack.enter_context(closing(client_of(registry_login(url))))
        addresses = _programs(programs, connection)
        platform = _platform(connection)
        connection = replace(connection, settings=client)
        yield stack.enter_context(
            Database(
                connection,
                registry,
                programs=addresses,
                infer_view_types=options["infer_view_types"],
                feeds_dir=platform.feeds_dir if platform else "",
            )
        )


def _programs(urls: Sequence[str], connection: Connection) -> list[PartAddress]:
    """Return the addresses of the stream programs from --program, or by default from this folder's platform."""
    sections = _platform_addresses(connection).items()
    if not urls and not sections:  # return early, to avoid the slow imports below
        return []
    from moldau.cli.common.part_options import part_address
    from moldau.client.pipeline.parts import PartAddress

    if urls:
        return [part_address("--program", text) for text in urls]
    return [PartAddress(name.removeprefix("streams."), url) for name, url in sections if name.startswith("streams.")]


def _platform_addresses(connection: Connection) -> Mapping[str, str]:
    platform = _platform(connection)
    return {} if platform is None else platform.addresses


def _platform(connection: Connection) -> RunningPlatform | None:
    return platform_use().platform or platform_at(connection.bootstrap)
