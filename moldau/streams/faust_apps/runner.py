"""Runs a `faust.App` as `faust worker` would, for `moldau streams run` and `moldau up`.

Moldau's connection settings replace the app's broker and credentials. The runner also serves status and metrics over
HTTP, and sets up tracing if OpenTelemetry is configured.
"""

from __future__ import annotations

import asyncio
import warnings
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from typing import Any

import faust
from aiokafka.abc import AbstractTokenProvider
from faust.auth import OAuthCredentials
from faust.cli.base import prepare_app
from faust.exceptions import AlreadyConfiguredWarning

from moldau.client.config import Connection, split_address
from moldau.client.net.authentication import tls_context
from moldau.client.net.token_tenant import token_tenant
from moldau.client.oidc.saved_login import current_token
from moldau.core.base.errors import ConfigError
from moldau.streams.errors import TaskFailed
from moldau.streams.faust_apps.origins import FaustOrigins
from moldau.streams.faust_apps.status import FaustStatus
from moldau.worker.listener import ListenerSecurity, open_listener
from moldau.worker.log_setup import chosen_format, set_up_logging
from moldau.worker.tracing_setup import tracer_from_environment
from moldau.worker.user_code import describe_user_error

# Prefixes of the accepted client settings. A setting is accepted if Faust has an equivalent, or if every `Connection`
# sets it.
_SUPPORTED = ("bootstrap.servers", "client.id", "log_level", "security.", "sasl.", "ssl.", "enable.ssl.", "https.")


def check_settings(settings: Mapping[str, str]) -> None:
    """Raise ConfigError for a client setting that would have no effect on a Faust app."""
    if unsupported := [key for key in settings if not key.startswith(_SUPPORTED)]:
        raise ConfigError(
            f"{', '.join(unsupported)}: a Faust app takes only security settings; set others in faust.App"
        )


def use_connection(app: Any, connection: Connection) -> None:
    """Point a Faust app at the brokers of `connection`, and use the connection's credentials if it has any.

    Raise ConfigError or LoginFailed if the security settings cannot be used.
    """
    servers = [f"kafka://{server.strip().rpartition('://')[2]}" for server in connection.bootstrap.split(",")]
    # Faust warns if these settings change after a topic was declared, because its transports and producer have copied
    # them. The warning is suppressed, because those copies are updated here too.
    with warnings.catch_warnings(action="ignore", category=AlreadyConfiguredWarning):
        app.conf.broker = app.conf.broker_consumer = app.conf.broker_producer = servers
        app.transport.url = app.producer_transport.url = app.conf.broker
        if credentials := _credentials(connection.settings):
            app.conf.broker_credentials = app.producer.credentials = credentials


def _credentials(settings: Mapping[str, str]) -> Any:
    """Convert Kafka security settings to Faust credentials. Return None for a plaintext connection."""
    protocol = settings.get("security.protocol", "").upper()
    tls = tls_context(settings) if protocol.endswith("SSL") else None
    mechanism = settings.get("sasl.mechanism") or settings.get("sasl.mechanisms")
    if not protocol.startswith("SASL"):
        return None if tls is None else faust.SSLCredentials(tls)
    if mechanism == "OAUTHBEARER":
        return OAuthCredentials(oauth_cb=_TokenProvider(settings), ssl_context=tls)
    user = settings.get("sasl.username")
    password = settings.get("sasl.password")
    return faust.SASLCredentials(username=user, password=password, ssl_context=tls, mechanism=mechanism)


def run_faust_app(
    app: Any,
    module: str,
    connection: Connection | None,
    http: str | None,
    security: ListenerSecurity,
    on_ready: Callable[[], None],
) -> None:
    """Run a Faust app until the process receives SIGTERM or Ctrl-C.

    If `connection` is None, the app's own broker is used. Raise ConfigError for unusable settings, and TaskFailed if
    the app crashes.
    """
    if connection is not None:
        check_settings(connection.settings)
        # Fail early with a clear error. Faust would keep retrying a wrong address or password without naming the cause.
        connection.check()
        use_connection(app, connection)
    elif security.login:
        raise ConfigError(
            "--login checks users at the broker: give its address with -b, and credentials with --command-config"
        )
    status = FaustStatus(app)
    sensors = [status] if connection is None else [status, FaustOrigins(app, connection)]

    class ReportingWorker(faust.Worker):  # type: ignore[misc]
        async def on_startup_finished(self) -> None:
            await super().on_startup_finished()
            status.has_started = True
            on_ready()

    with ExitStack() as stack:
        if tracer := tracer_from_environment(app.conf.id):
            from faust.contrib.opentelemetry import setup_opentelemetry

            stack.callback(tracer.close)
            setup_opentelemetry(app, tracer=tracer.opentelemetry_tracer)
        prepare_app(app, module)
        if http:
            broker = connection or Connection("", {})
            listener = open_listener(
                *split_address(http), status.routes(), broker, security, exposure="read its status"
            )
            stack.callback(listener.close)
            listener.start()
        worker = ReportingWorker(app, sensors=sensors, loglevel="WARNING", quiet=True, redirect_stdouts=False)
        worker.spinner = None
        if chosen_format() and not (app.conf.logging_config or app.conf.loghandlers):
            set_up_logging()
            worker.logging_config = {"version": 1, "incremental": True}  # keeps Faust from replacing the handlers
        try:
            worker.execute_from_commandline()
        except SystemExit as end:
            if end.code:
                reason = worker.crash_reason or end.__context__
                raise TaskFailed(describe_user_error(reason) if reason else f"Faust exited with {end.code}") from None


class _TokenProvider(AbstractTokenProvider):  # type: ignore[misc]
    def __init__(self, settings: Mapping[str, str]) -> None:
        self._settings = settings

    async def token(self) -> str:
        return (await asyncio.to_thread(current_token, self._settings)).text

    def extensions(self) -> dict[str, str]:
        return token_tenant(self._settings).extensions()
