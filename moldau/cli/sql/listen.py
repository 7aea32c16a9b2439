"""`moldau sql --listen`: serve queries over PostgreSQL's protocol."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.exposure_notes import start_exposure_check, start_rule_check
from moldau.cli.common.masking_options import masking_options, masking_rules
from moldau.cli.common.option_kinds import choice_option, limit_option
from moldau.cli.common.options import F, NumberRange
from moldau.cli.common.output import message
from moldau.cli.common.part_log import start_part_log
from moldau.core.base.defaults import SETS, SETTING_DOC, Part, chosen_set, new_default_advice, supplied_settings
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.service.limits import SqlLimits
from moldau.worker.log_setup import set_up_logging

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.worker.rest import RestRoute

_COUNT = click.IntRange(1)
_DIALECT_ADVICE = (
    "note: queries use DuckDB's dialect, so some results differ from PostgreSQL's. For PostgreSQL's tools, add "
    '`dialect = "postgres"` to [sql], or --dialect postgres. The value "duckdb" hides this note. '
    f"{new_default_advice('dialect')}."
)
_PORT_LIMITS = {
    "connections_max": ("--max-connections", "The most connections in all."),
    "user_connections_max": ("--max-user-connections", "The most connections of one user or tenant."),
    "login_timeout_s": ("--login-timeout", "The seconds in which a client must log in."),
    "message_bytes_max": ("--max-message-bytes", "The size limit for a query or its parameters."),
    "statements_max": ("--max-statements", "The most prepared statements, or cursors, of a connection."),
    "session_bytes_max": ("--max-session-bytes", "The size limit for a connection's statements, or cursors."),
}


def sandbox_option(flag: str) -> Callable[[F], F]:
    text = "Whether Linux confines the SQL query processes; auto does so where possible."
    return choice_option(flag, choices=("auto", "required", "off"), default="auto", help=text)


def listen_options(command: F) -> F:
    """Add --listen and the options of the PostgreSQL port to a command."""
    options: list[Callable[[F], F]] = [
        click.option("--listen", metavar="[HOST:]PORT", help="Serve PostgreSQL's protocol, with the next options."),
        click.option("--certificate", metavar="PATH", help="A PEM file, or a directory with tls.key and tls.crt."),
        click.option("--readiness", metavar="[HOST:]PORT", help="Serve the HTTP route /readyz at this address."),
        masking_options,
        click.option(
            "--dialect",
            type=click.Choice(("postgres", "duckdb")),
            help="With postgres, a query returns PostgreSQL's result or an error. The default is postgres with the "
            "defaults of 0.7, and otherwise duckdb.",
        ),
        click.option("--defaults", type=click.Choice(SETS), help=SETTING_DOC),
        click.option(
            "--postgres-defaults", is_flag=True, help="Truncate integer division, even of sums. Sort NULL as highest."
        ),
        limit_option("--query-timeout", NumberRange(1, 86_400), 60.0, "The seconds after which a query is stopped."),
        limit_option("--memory", click.IntRange(512, 1 << 20), 1024, "The memory of a query process.", metavar="MIB"),
        limit_option("--cache", click.IntRange(0), 128, "The part of that memory for cached views.", metavar="MIB"),
        limit_option("--max-rows", _COUNT, 10_000_000, "A query with a larger result fails.", metavar="N"),
        limit_option("--max-queries", click.IntRange(1, 64), 4, "The number of concurrent queries.", metavar="N"),
        *(
            click.option(flag, field, type=_COUNT, default=getattr(PortLimits(), field), show_default=True, help=text)
            for field, (flag, text) in _PORT_LIMITS.items()
        ),
        sandbox_option("--sandbox"),
    ]
    for option in reversed(options):
        command = option(command)
    return command


def serve(connection: Connection, registry: str, flags: dict[str, Any]) -> None:
    """Serve the PostgreSQL port until SIGTERM or Ctrl-C. `flags` has the values of the `listen_options`."""
    from moldau.cli.common.addresses import join_address
    from moldau.cli.common.readiness import notify_ready
    from moldau.client.errors import Unreachable
    from moldau.client.net.user_logins import LoginTarget
    from moldau.serialization.settings import is_serializer_setting
    from moldau.sql.postgres.backend import Backend
    from moldau.sql.postgres.protocol.settings import DEFAULTS, POSTGRES_DEFAULTS
    from moldau.sql.postgres.readiness import why_not_ready
    from moldau.sql.postgres.server import PostgresServer
    from moldau.worker.certificate import ReloadingCertificate
    from moldau.worker.listener import is_loopback
    from moldau.worker.readiness import readiness_route
    from moldau.worker.rest_server import listen
    from moldau.worker.shutdown import signal_handler

    given = [name for name, value in flags.items() if value is not None]
    flags = flags | supplied_settings(chosen_set(flags["defaults"]), Part.SQL_PORT, given)
    start_part_log()
    set_up_logging()
    host, port = _address(flags["listen"])
    key_password = connection.settings.get("ssl.key.password", "")
    tls = ReloadingCertificate(flags["certificate"], key_password).context if flags["certificate"] else None
    rules = masking_rules(flags["masking"], flags["follow_origins"], chosen_set(flags["defaults"]), Part.SQL_PORT)
    # Remove the operator's registry credentials, so that the port's users cannot query with them. `LoginTarget` removes
    # the operator's broker credentials.
    settings = {key: text for key, text in connection.settings.items() if not is_serializer_setting(key)}
    registry = connection.settings.get("schema.registry.url", registry).partition(",")[0]
    target = LoginTarget("", replace(connection, settings=settings), registry)
    with closing(Backend(target, _query_limits(flags), rules)) as backend:
        with suppress(Unreachable):  # each login repeats these checks, so the cluster may start later
            if backend.needs_password() and tls is None:
                hint = "add --certificate PATH, or `certificate` to [sql]; `moldau cert` creates one"
                raise CliError("the cluster has logins, and passwords need TLS", hint=hint, code=Exit.USAGE)
            if not backend.needs_password() and not is_loopback(host):
                message(f"warning: the cluster has no logins, so anyone who reaches {host} can read all topics")
        try:
            listener = listen(host, port)
        except OSError as error:
            raise CliError(f"cannot listen on {host}:{port}: {error.strerror}; choose another address") from None
        limits = PortLimits(**{field: flags[field] for field in _PORT_LIMITS})
        defaults = POSTGRES_DEFAULTS if flags["postgres_defaults"] else DEFAULTS
        if flags["dialect"]:
            defaults = defaults | {"moldau.dialect": flags["dialect"]}
        else:
            message(_DIALECT_ADVICE)
        server = PostgresServer(listener, backend, tls, limits, defaults)
        readiness = readiness_route(
            partial(why_not_ready, backend, has_certificate=tls is not None), lambda: server.is_stopping
        )
        with (
            listener,
            _serving(readiness, flags["readiness"]),
            signal_handler(lambda *_: server.stop(), (signal.SIGINT, signal.SIGTERM)),
        ):
            message(f"SQL is ready: postgresql://{join_address(host, listener.getsockname()[1])}/moldau")
            notify_ready()
            start_exposure_check(rules, flags["follow_origins"], [target])
            start_rule_check(rules, [target])
            server.serve()


def _address(text: str) -> tuple[str, int]:
    """Parse [HOST:]PORT. The default host is the loopback address."""
    from moldau.client.config import split_address

    return split_address(text if ":" in text else f"127.0.0.1:{text}")


@contextmanager
def _serving(readiness: RestRoute, address: str | None) -> Iterator[None]:
    """Serve the readiness route over HTTP during the block, if there is an address."""
    from moldau.worker.rest_server import RestServer

    if not address:
        yield
        return
    host, port = _address(address)
    try:
        # Any host name is accepted, because the route shows nothing that a web page must not read.
        server = RestServer(host, port, [readiness], names=["*"])
    except OSError as error:
        raise CliError(f"cannot listen on {host}:{port}: {error.strerror}; change --readiness") from None
    with closing(server):
        server.start()
        yield


def _query_limits(flags: dict[str, Any]) -> SqlLimits:
    if 2 * flags["cache"] > flags["memory"]:
        raise click.UsageError("--cache can be at most half of --memory")
    sizes = flags["memory"] << 20, flags["max_rows"], flags["max_queries"]
    return SqlLimits(flags["query_timeout"], *sizes, flags["sandbox"], "--", flags["cache"] << 20)
