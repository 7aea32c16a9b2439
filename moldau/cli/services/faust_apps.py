"""`moldau streams run` for a `faust.App`. Faust is imported only if the user's module has imported it."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.login_watch import end_on_tenant_change
from moldau.cli.common.options import DEFAULT_BOOTSTRAP
from moldau.cli.common.output import message
from moldau.cli.common.sql_files import is_sql_file
from moldau.cli.services.program_connection import program_connection
from moldau.cli.services.user_objects import find_object

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.worker.listener import ListenerSecurity


def is_faust_app(program: str) -> bool:
    """Import the program MODULE:NAME, and return whether it is a Faust app. Raise CliError if the import fails."""
    if is_sql_file(program):
        return False
    app = find_object(program, object)
    return "faust" in sys.modules and isinstance(app, sys.modules["faust"].App)


def check_faust(program: str, settings: Mapping[str, str], *, once: bool) -> tuple[list[str], str]:
    """Return a Faust app's input topics and its id.

    Raise CliError or ConfigError if the app cannot run with these options.
    """
    from moldau.streams.faust_apps.runner import check_settings
    from moldau.streams.faust_apps.status import input_topics

    if once:
        raise CliError(f"{program} is a Faust app, which cannot stop at the end of its input (--once)", code=Exit.USAGE)
    check_settings(settings)
    app: Any = find_object(program, object)
    return [topic for agent in app.agents.values() for topic in input_topics(agent)], app.conf.id


def run_faust(program: str, connection: Connection, http: str | None, security: ListenerSecurity, *, once: bool) -> int:
    """Run a Faust app until it is stopped, on the selected cluster or else on the broker in its code."""
    from moldau.cli.common.readiness import notify_ready
    from moldau.streams.faust_apps.runner import run_faust_app

    _, name = check_faust(program, connection.settings, once=once)
    app: Any = find_object(program, object)
    is_chosen = connection.bootstrap != DEFAULT_BOOTSTRAP or click.get_current_context().params.get("bootstrap")
    if on_platform := program_connection(connection, ",".join(f"{url.host}:{url.port}" for url in app.conf.broker), {}):
        connection = on_platform
        is_chosen = True
    if not is_chosen and "security.protocol" in connection.settings:
        raise CliError(
            "overriding the app's security settings also needs the broker's address: add -b", code=Exit.USAGE
        )
    message(f"{name} runs on {connection.bootstrap if is_chosen else 'its own broker'}; Ctrl-C stops it")
    end_on_tenant_change(connection)
    run_faust_app(
        app,
        module=program.partition(":")[0],
        connection=connection if is_chosen else None,
        http=http,
        security=security,
        on_ready=notify_ready,
    )
    return Exit.OK
