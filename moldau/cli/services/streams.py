"""`moldau streams`: run, describe, compare and reset stream programs."""

from __future__ import annotations

import sys
from contextlib import closing
from dataclasses import replace
from threading import Event
from typing import TYPE_CHECKING

import click

from moldau.cli.common.errors import CliError, Exit, describe_error
from moldau.cli.common.option_kinds import choice_option
from moldau.cli.common.options import DEFAULT_BOOTSTRAP, deferred_connection_options, without_foreign_profile
from moldau.cli.common.output import confirm, emit_rows, message
from moldau.cli.common.part_log import start_part_log
from moldau.cli.common.sql_files import is_sql_file
from moldau.cli.services.faust_apps import is_faust_app, run_faust
from moldau.cli.services.listener_options import listener_options
from moldau.cli.services.program_connection import program_connection
from moldau.cli.services.stream_commands import edit_commands
from moldau.cli.services.user_objects import find_object
from moldau.cli.sql.programs import load_sql, load_when_registered

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.streams import App
    from moldau.worker.listener import ListenerSecurity

_PROCESSES_MAX = 256


@click.group()
def streams() -> None:
    """Run, describe and reset stream programs. PROGRAM is a .sql file, or MODULE:NAME of an App."""


@streams.command()
@click.argument("program")
@click.option(
    "--http", metavar="HOST:PORT", help="The address for state queries.  [default: 127.0.0.1:8084, or a free port]"
)
@click.option("--once", is_flag=True, help="Process the available records, then exit.")
@click.option(
    "--processes",
    type=click.IntRange(1, _PROCESSES_MAX),
    default=1,
    metavar="N",
    help="How many worker processes to run, to use N cores.  [default: 1]",
)
@click.option("--rebuild", is_flag=True, help="First recompute the state and table outputs that an edit affects.")
@click.option("--rebuild-all", is_flag=True, help="Rebuild all steps, for a change that is not in the program's code.")
@click.option("--keep-state", is_flag=True, help="Keep the stored state after an edit. `diff` shows what that loses.")
@click.option("--section", hidden=True, default="", help="The program's section name in platform.toml.")
@click.option("--watched", hidden=True, is_flag=True, help="Set when started by `moldau up --watch`.")
@listener_options
@deferred_connection_options
def run(
    program: str,
    connection: Connection,
    security: ListenerSecurity,
    http: str | None,
    once: bool,
    processes: int,
    rebuild: bool,
    rebuild_all: bool,
    keep_state: bool,
    section: str,
    watched: bool,
) -> int:
    """Run a program until Ctrl-C or SIGTERM.

    Several instances, on any machines, share the partitions. PROGRAM may also be a faust.App.

    If the program reads its own output, --once exits only when input pauses.

    \b
    Examples:
      moldau streams run pages:app -b localhost:9092
      moldau streams run shop.sql
    """
    from moldau.client.config import split_address
    from moldau.client.pipeline.reports import ProgramReport
    from moldau.core.base.memory import exempt_from_gc
    from moldau.streams.errors import require_streams_extra
    from moldau.worker.failures import LastFailure
    from moldau.worker.unguarded_run import importing_user_code
    from moldau.worker.user_code import describe_failure, user_failure

    start_part_log()
    rebuild = rebuild or rebuild_all
    if rebuild and keep_state:
        raise click.UsageError("--rebuild and --keep-state exclude each other")
    with LastFailure(split_address(http)[1] if http else 0, ProgramReport).recording():
        with importing_user_code(may_run=not (rebuild or keep_state)) as imported:
            is_faust = is_faust_app(program)
        http = imported.http if http is None else http
        if is_faust:
            if rebuild or keep_state:
                raise click.UsageError("--rebuild and --keep-state do not apply to a faust.App")
            if processes > 1:
                raise click.UsageError(
                    "--processes does not apply to a faust.App: start the command once for each worker"
                )
            return run_faust(program, connection, http, security, once=once)
        app, connection = load_connected(program, connection, waits=not once)
        require_streams_extra()
        plan = app.plan()
    with exempt_from_gc():
        from moldau.cli.common.readiness import notify_interrupted, notify_ready_when, notify_until_running
        from moldau.streams.editing.decision import OnEdit
        from moldau.streams.runtime.edits.edit_guard import EditPolicy
        from moldau.streams.runtime.process import run as run_app
        from moldau.streams.runtime.process_pool import ProcessPool

    message(f"{app.name} runs on {connection.bootstrap}; Ctrl-C stops it")
    child = [sys.executable, "-P", "-m", "moldau.cli.services.stream_child", program]
    pool = ProcessPool(child, processes) if processes > 1 else None
    mode = OnEdit.REBUILD_ALL if rebuild_all else OnEdit.of(rebuild=rebuild, keep_state=keep_state)
    edits = EditPolicy(OnEdit.WATCH if watched and mode is OnEdit.STOP else mode, edit_commands(section))
    # Set when a rebuild or a missing input delays the start. Readiness is then reported early, so that the supervisor's
    # start timeout does not expire.
    delayed = Event()
    notify_ready_when(lambda: delayed.is_set() or (app.is_running and (pool is None or pool.is_ready)))
    try:
        if run_app(
            plan,
            app.attach,
            connection,
            http,
            once=once,
            security=security,
            pool=pool,
            edits=edits,
            delayed=delayed,
            observe=notify_until_running,
        ):
            notify_interrupted()
    except Exception as error:
        # An exception from the user's code, such as a lifespan function, is not a bug in Moldau.
        if describe_error(error) is None and user_failure(error):
            raise CliError(describe_failure(error)) from error
        raise
    return Exit.OK


@streams.command()
@click.argument("program")
@choice_option("--output", choices=["text", "list", "mermaid", "dot"], default="text", help="The kind of drawing.")
@deferred_connection_options
def describe(program: str, output: str, connection: Connection) -> int:
    """Draw a program's topology.

    It needs no broker. A SQL file whose columns come from the schema registry needs that registry.
    """
    from moldau.streams.dsl.drawing import DRAWINGS

    app = load_connected(program, connection)[0] if is_sql_file(program) else load(program)
    click.echo(DRAWINGS[output](app.plan()))
    return Exit.OK


@streams.command()
@click.argument("program")
@deferred_connection_options
def diff(program: str, connection: Connection) -> int:
    """Show whether an edited program starts, what --rebuild computes, and what --keep-state loses.

    It changes nothing, so you can run it while the program's earlier version is running.
    """
    from moldau.streams.errors import require_streams_extra

    app, connection = load_connected(program, connection)
    require_streams_extra()
    from moldau.client.admin.admin_client import Admin
    from moldau.streams.editing.errors import with_commands
    from moldau.streams.runtime.edits.edit_guard import EditGuard, EditPolicy
    from moldau.streams.runtime.edits.stored_joins import with_stored_joins
    from moldau.streams.runtime.output_topics import check_outputs
    from moldau.streams.runtime.worker_context import ProgramContext
    from moldau.worker.shutdown import ShutdownFlag

    context = ProgramContext(with_stored_joins(app.plan(), connection), connection, ShutdownFlag(), once=True)
    with closing(context.registry):
        cluster = Admin(context.connection)
        check_outputs(cluster, context.plan)
        report = EditGuard(context, EditPolicy()).report(cluster)
    columns = ("step", "action", "reason")
    emit_rows("table", columns, [dict(zip(columns, row, strict=True)) for row in report.rows])
    for note in report.notes:
        click.echo(with_commands(note, edit_commands()))
    return Exit.OK


@streams.command()
@click.argument("program")
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
@deferred_connection_options
def reset(program: str, connection: Connection, yes: bool) -> int:
    """Delete a program's state and committed offsets.

    Its next run starts where auto.offset.reset says, by default at the beginning of the input topics.
    """
    app, connection = load_connected(program, connection)
    from moldau.client.admin.admin_client import Admin
    from moldau.core.base.files import OsFiles
    from moldau.streams.runtime import internal_topics
    from moldau.streams.runtime.config import split_settings
    from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
    from moldau.streams.runtime.view_declarations import publish_views
    from moldau.streams.state import state_dir

    options, connection = split_settings(connection)
    confirm(f"Delete the state and committed offsets of {app.name} on {connection.bootstrap}?", yes=yes)
    cluster = Admin(connection)
    manifest = ManifestTopic(app.name, connection, cluster).read()
    earlier = [] if manifest is None else sorted({*manifest.topics, *manifest.retired})
    for name in internal_topics.reset(cluster, app.plan(), earlier):
        message(f"deleted {name}")
    if state_dir.remove(directory := options.directory(app.name, tenant=connection.tenant), OsFiles()):
        message(f"deleted the snapshots in {directory}")
    publish_views(connection, cluster, app.name, views=(), outputs=())
    return Exit.OK


def load_connected(program: str, chosen: Connection, *, waits: bool = False) -> tuple[App, Connection]:
    """Load a stream program, and return its App and its connection.

    For a SQL program, the connection is set up first, because loading needs the schema registry. With `waits`, loading
    waits for missing schemas. A Python program is loaded before connecting, because its code may name the cluster.
    """
    if is_sql_file(program):
        connection = program_connection(chosen, None, {}) or chosen
        return (load_when_registered if waits else load_sql)(program, connection.settings), connection
    app = load(program)
    return app, app_connection(app, chosen)


def app_connection(app: App, chosen: Connection) -> Connection:
    """Merge the program's connection settings with the command line's, which take precedence."""
    from moldau.client.config import from_java

    in_code = from_java(app.settings)
    if connection := program_connection(chosen, app.bootstrap_servers, in_code):
        return connection
    servers = chosen.bootstrap
    if servers == DEFAULT_BOOTSTRAP and click.get_current_context().params.get("bootstrap") is None:
        chosen = without_foreign_profile(chosen, app.bootstrap_servers or servers, in_code)
        servers = chosen.bootstrap
    settings = {**in_code, **chosen.settings, "bootstrap.servers": servers}
    return replace(chosen, bootstrap=servers, settings=settings)


def load(program: str) -> App:
    """Import the App that MODULE:NAME names. Raise CliError if there is none."""
    from moldau.streams import App

    return find_object(program, App)
