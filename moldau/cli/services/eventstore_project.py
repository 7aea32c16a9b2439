"""`moldau eventstore project`: run a projection."""

from __future__ import annotations

import asyncio
import os
import time
import traceback
from contextlib import ExitStack, closing

import click

from moldau.cli.common.errors import TRACEBACK, CliError, Exit
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import message
from moldau.cli.common.signals import interrupted_by_signals
from moldau.cli.services.eventstore_subscriptions import find_store
from moldau.cli.services.listener_options import listener_options
from moldau.cli.services.user_objects import find_object
from moldau.client.config import Connection, split_address
from moldau.client.pipeline.reports import ProjectionReport
from moldau.core.base.errors import MoldauError
from moldau.eventstore import Progress, Projection
from moldau.eventstore.projections.projection_status import ProjectionStatus
from moldau.worker.failures import LastFailure, caused_by, record_of
from moldau.worker.listener import ListenerSecurity, open_listener
from moldau.worker.tracing import tracer_from_environment

PROGRESS_EVERY_S = 5.0


@click.command()
@click.argument("projection", metavar="MODULE:PROJECTION")
@click.argument("store", metavar="MODULE:STORE")
@click.option("--database", required=True, envvar="MOLDAU_DATABASE", help="The SQLAlchemy URL of the database.")
@click.option("--once", is_flag=True, help="Exit when the view has caught up.")
@click.option("--rebuild", is_flag=True, help="Empty the view's tables and start from the first event.")
@click.option("--revert", is_flag=True, help="Build this superseded version again and switch back to it.")
@click.option("--skip-deleted", is_flag=True, help="Continue if events were deleted before the view read them.")
@click.option("--http", metavar="HOST:PORT", help="Serve the projection's status and metrics at this address.")
@listener_options
@connection_options
def project(
    connection: Connection,
    security: ListenerSecurity,
    projection: str,
    store: str,
    database: str,
    http: str | None,
    **modes: bool,
) -> None:
    """Run a projection that keeps a SQL view up to date.

    MODULE is imported from the current directory. The connection options replace the store's own connection. To resume
    an interrupted rebuild, run the command again without --rebuild. A higher version of the projection is built beside
    the live one and then replaces it.

    \b
    Example:
      moldau eventstore project shop.views:balances shop.events:store --database sqlite:///shop.db
    """
    from moldau.cli.common.readiness import notify_ready

    if not http and (security.certificate or security.login or security.names):
        raise CliError("--certificate, --login and --name need --http HOST:PORT", code=Exit.USAGE)
    host, port = split_address(http) if http else ("", 0)
    last_failure = LastFailure(port, ProjectionReport)
    with last_failure.recording():
        view, events = find_object(projection, Projection), find_store(store, connection)
    status = ProjectionStatus(view.name, events.topic, [str(table.name) for table in view.tables])
    status.last_failure = last_failure
    events.tracer = tracer_from_environment("moldau-eventstore")
    told = _ProgressPrinter()

    async def work() -> None:
        async with events:
            notify_ready()
            following = asyncio.create_task(status.follow_end(events)) if http else None
            try:
                await view.run(events, database, progress=told, status=status, **modes)
            except MoldauError:
                raise
            except Exception as error:  # noqa: BLE001 - raised by the user's handler
                if os.environ.get(TRACEBACK):
                    traceback.print_exception(error)
                where = ", ".join(getattr(error, "__notes__", [f"projection {view.name}"]))
                # The message is stored and served, and SQLAlchemy's errors quote their parameters.
                text = error if events.parts.privacy is None else "(no message: it may quote personal values)"
                failure = CliError(
                    f"{where}: {type(error).__name__}: {text}",
                    hint=f"fix the handler and run again: it resumes at this event. {TRACEBACK}=1 shows more",
                )
                raise caused_by(failure, record_of(error)) from None
            finally:
                if following is not None:
                    following.cancel()

    with ExitStack() as stack:
        if events.tracer is not None:
            stack.callback(events.tracer.close)
        if http:
            exposure = "read the projection's status and errors"
            listener = open_listener(host, port, status.routes(), connection, security, exposure=exposure)
            stack.enter_context(closing(listener)).start()
            message(f"{view.name} reports its status at {listener.url}/status")
        with last_failure.recording(status.report), interrupted_by_signals():
            asyncio.run(work())
        last_failure.forget()
    message(f"{view.name} is up to date")


class _ProgressPrinter:
    """Prints a projection's progress every few seconds."""

    def __init__(self) -> None:
        self._due_s = time.monotonic() + PROGRESS_EVERY_S

    def __call__(self, progress: Progress) -> None:
        if time.monotonic() < self._due_s or progress.done >= progress.total:
            return
        self._due_s = time.monotonic() + PROGRESS_EVERY_S
        left = "" if progress.seconds_left is None else f", {progress.seconds_left:,.0f} s left"
        message(f"{progress.done:,} of {progress.total:,} offsets{left}")
