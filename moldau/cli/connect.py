"""`moldau connect`: connectors run from files of settings. The worker is `moldau.connect`'s."""

from __future__ import annotations

import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from moldau.cli.errors import CliError, Exit, describe
from moldau.cli.options import client_overrides, connection_options
from moldau.cli.output import message
from moldau.worker.user_code import blamed

if TYPE_CHECKING:
    from moldau.client.config import Connection
    from moldau.connect.config import WorkerSettings
    from moldau.connect.worker import Worker
    from moldau.worker.http import HttpListener


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def connect() -> None:
    """Run connectors, which bring data into topics and out of them."""


@connect.command()
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False), metavar="FILE...")
@click.option("--once", is_flag=True, help="Work through what is there, and end.")
@client_overrides
@connection_options
def run(files: tuple[str, ...], connection: Connection, once: bool) -> int:
    """Run the connectors in FILES (JSON, properties, TOML) until Ctrl-C or SIGTERM.

    A file without connector.class has settings of the worker, as for Kafka Connect. The REST API listens on
    127.0.0.1:8083; `listeners` names another address.

    \b
    Example:
      moldau connect run logs.json -b localhost:9092
    """
    sys.path.insert(0, os.getcwd())  # where connectors of one's own are
    from moldau.connect import config_files
    from moldau.connect.config import WorkerSettings
    from moldau.connect.worker import Worker
    from moldau.core.base.descriptors import allow_many_files
    from moldau.core.base.memory import collect_rarely, keep_freed_memory
    from moldau.worker.stopping import Stopping, stopped_by_signals

    allow_many_files()
    keep_freed_memory()
    collect_rarely()
    found = config_files.read({name: Path(name).read_bytes() for name in files})
    settings = WorkerSettings(found.worker)
    if settings.ignored:
        message(f"without meaning here: {', '.join(settings.ignored)}")
    _check(found.connectors, settings)
    worker = Worker(settings, _connection(settings, connection), once=once)
    listener = _listener(worker)
    stopping = Stopping()
    with stopped_by_signals(stopping):
        try:
            listener.start()
            for each in found.connectors:
                worker.create(each)
            names = ", ".join(worker.connectors) or "none yet"
            message(f"connectors: {names}; status: http://{listener.address}/connectors; Ctrl-C ends them")
            worker.wait(stopping.wait)
            failures = worker.failures() if once else []
        finally:
            late = worker.close()
            listener.close()
    if failures:
        raise _failed(failures)
    return Exit.ERROR if late else Exit.OK


def _failed(failures: list[tuple[str, BaseException]]) -> BaseException:
    """The first one is the command's error; the others are said before it."""
    from moldau.connect.tasks import summary

    for name, other in failures[1:]:
        message(f"{name} failed: {summary(other)}")
    name, error = failures[0]
    # A connector may raise anything: that is no bug of ours.
    return error if describe(error) is not None else CliError(f"{name} failed: {blamed(error)}")


def _check(connectors: list[dict[str, str]], settings: WorkerSettings) -> None:
    """Everything that is wrong with any of them, before one starts. Raises CliError."""
    from moldau.connect import BadSettings
    from moldau.connect.config import check

    wrong = []
    for each in connectors:
        try:
            check(each, settings)
        except BadSettings as bad:
            wrong += [f"connector {each['name']}: {name}: {why}" for name, why in bad.problems.items()]
    if wrong:
        raise CliError("\n       ".join(wrong), code=Exit.USAGE)


def _connection(settings: WorkerSettings, connection: Connection) -> Connection:
    """With what the worker's file says of the cluster. The command line and its profile are stronger."""
    from moldau.client.config import from_java, with_hosts

    try:
        merged = {**from_java(settings.client), **connection.settings}
    except ValueError as error:
        raise CliError(f"the worker's settings: {error}", code=Exit.USAGE) from None
    context = click.get_current_context()
    if "bootstrap.servers" in settings.client and not (context.params["bootstrap"] or context.params["profile"]):
        merged["bootstrap.servers"] = with_hosts(settings.client["bootstrap.servers"])
    return replace(connection, bootstrap=merged["bootstrap.servers"], settings=merged)


def _listener(worker: Worker) -> HttpListener:
    from moldau.connect.rest import RestApi
    from moldau.worker.http import HttpListener

    name = worker.settings.listeners
    parts = urlsplit(name if "//" in name else f"//{name}")
    try:
        if parts.scheme not in ("", "http") or "," in name:
            raise ValueError
        host, port = parts.hostname or "127.0.0.1", parts.port if parts.port is not None else 8083
    except ValueError:
        raise CliError(f"listeners={name} is not http://HOST:PORT", code=Exit.USAGE) from None
    listener: HttpListener
    api = RestApi(worker, lambda: listener.address)
    try:
        listener = HttpListener(host, port, api.routes(), json_depth_max=worker.settings.json_depth_max)
    except OSError as error:
        raise CliError(
            f"the REST API cannot listen on {host}:{port}: {error.strerror or error}",
            hint="set `listeners` in the worker's file, such as listeners=http://127.0.0.1:0",
        ) from None
    return listener
