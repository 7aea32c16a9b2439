"""`moldau connect`: run a Connect worker with connectors from config files."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from moldau.cli.common.errors import CliError, Exit, describe_error
from moldau.cli.common.options import connection_options
from moldau.cli.common.output import message
from moldau.cli.services.listener_options import listener_options
from moldau.worker.user_code import describe_user_error

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.connect.runtime.worker import ConnectWorker
    from moldau.connect.runtime.worker_settings import WorkerSettings
    from moldau.worker.listener import ListenerSecurity
    from moldau.worker.rest_server import RestServer


@click.group()
def connect() -> None:
    """Run connectors that copy data into and out of topics."""


@connect.command()
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False), metavar="FILE...")
@click.option("--once", is_flag=True, help="Process the available data, then exit.")
@listener_options
@connection_options
def run(files: tuple[str, ...], connection: Connection, security: ListenerSecurity, once: bool) -> int:
    """Run the connectors defined in FILE until Ctrl-C or SIGTERM.

    Files are JSON, properties or TOML. A file without connector.class holds worker settings, as in Kafka Connect. The
    REST API listens on 127.0.0.1:8083 unless the worker setting `listeners` changes that.

    \b
    Example:
      moldau connect run logs.json -b localhost:9092
    """
    sys.path.insert(0, os.getcwd())  # for the user's own connector classes
    from moldau.cli.common.readiness import notify_ready
    from moldau.connect.runtime import config_files
    from moldau.connect.runtime.worker import ConnectWorker
    from moldau.connect.runtime.worker_settings import WorkerSettings
    from moldau.core.base.file_descriptors import raise_open_files_limit
    from moldau.core.base.memory import keep_freed_memory, reduce_gc_frequency
    from moldau.worker.shutdown import ShutdownFlag, shutdown_on_signals

    raise_open_files_limit()
    keep_freed_memory()
    reduce_gc_frequency()
    found = config_files.read({name: Path(name).read_bytes() for name in files})
    settings = WorkerSettings(found.worker)
    if settings.ignored:
        message(f"ignored worker settings: {', '.join(settings.ignored)}")
    _check(found.connectors, settings)
    worker = ConnectWorker(settings, _connection(settings, connection), once=once)
    listener = _listener(worker, security.over(settings.security))
    stopping = ShutdownFlag()
    with shutdown_on_signals(stopping), _stop_sources_on_signal(worker):
        try:
            listener.start()
            for each in found.connectors:
                worker.create(each)
            names = ", ".join(worker.connectors) or "none yet"
            message(f"connectors: {names}; status: {listener.url}/connectors; Ctrl-C stops them")
            notify_ready()
            worker.wait(stopping.wait)
            failures = worker.failures() if once else []
        finally:
            late = worker.close()
            listener.close()
    if failures:
        raise _first_failure(failures)
    return Exit.ERROR if late else Exit.OK


@contextmanager
def _stop_sources_on_signal(worker: ConnectWorker) -> Iterator[None]:
    """SIGUSR1 stops the sources, so that the rest of a pipeline can drain. `moldau up` waits for the notification."""
    from moldau.cli.common.readiness import SOURCES_STOPPED, service_manager

    def stop() -> None:
        worker.stop_sources()
        service_manager().send(SOURCES_STOPPED)

    before = signal.signal(signal.SIGUSR1, lambda *_: threading.Thread(target=stop, daemon=True).start())
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, before)


def _first_failure(failures: list[tuple[str, BaseException]]) -> BaseException:
    """Return the first failure as the command's error, after printing the others."""
    from moldau.connect.runtime.tasks import summary

    for name, other in failures[1:]:
        message(f"{name} failed: {summary(other)}")
    name, error = failures[0]
    # A connector may raise anything: do not report that as a bug in Moldau.
    return error if describe_error(error) is not None else CliError(f"{name} failed: {describe_user_error(error)}")


def _check(connectors: list[dict[str, str]], settings: WorkerSettings) -> None:
    """Validate all connectors before any starts. Raises CliError with every problem."""
    from moldau.connect import BadSettings
    from moldau.connect.runtime.config import validate_config

    wrong = []
    for each in connectors:
        try:
            validate_config(each, settings)
        except BadSettings as bad:
            wrong += [f"connector {each['name']}: {name}: {why}" for name, why in bad.problems.items()]
    if wrong:
        raise CliError("\n       ".join(wrong), code=Exit.USAGE)


def _connection(settings: WorkerSettings, connection: Connection) -> Connection:
    """Add the client settings of the worker's file. The command line and the profile take precedence."""
    from moldau.client.config import from_java, with_hosts

    try:
        merged = {**from_java(settings.client), **connection.settings}
    except ValueError as error:
        raise CliError(f"the worker's settings: {error}", code=Exit.USAGE) from None
    context = click.get_current_context()
    if "bootstrap.servers" in settings.client and not (context.params["bootstrap"] or context.params["profile"]):
        merged["bootstrap.servers"] = with_hosts(settings.client["bootstrap.servers"])
    return replace(connection, bootstrap=merged["bootstrap.servers"], settings=merged)


def _listener(worker: ConnectWorker, security: ListenerSecurity) -> RestServer:
    from moldau.connect.runtime.rest import RestApi
    from moldau.worker.listener import open_listener

    name = worker.settings.listeners
    parts = urlsplit(name if "//" in name else f"//{name}")
    try:
        if parts.scheme not in ("", "http", "https") or "," in name:
            raise ValueError
        host, port = parts.hostname or "127.0.0.1", parts.port if parts.port is not None else 8083
    except ValueError:
        raise CliError(f"listeners={name} is not http://HOST:PORT or https://HOST:PORT", code=Exit.USAGE) from None
    if parts.scheme == "https" and not security.certificate:
        raise CliError(
            f"listeners={name} needs a key and a certificate",
            code=Exit.USAGE,
            hint="pass them with --certificate PATH, or set listeners.https.ssl.keystore.location",
        )
    listener: RestServer
    api = RestApi(worker, lambda: listener.address)
    try:
        listener = open_listener(
            host,
            port,
            api.routes(),
            worker.connection,
            security,
            exposure="run code as this worker",
            json_depth_max=worker.settings.json_depth_max,
        )
    except OSError as error:
        raise CliError(
            f"the REST API cannot listen on {host}:{port}: {error.strerror or error}",
            hint="set `listeners` in the worker's file, such as listeners=http://127.0.0.1:0",
        ) from None
    return listener
