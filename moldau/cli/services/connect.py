"""`moldau connect`: run a Connect worker with connectors from config files."""

from __future__ import annotations

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

import click

from moldau.cli.common.errors import CliError, Exit, describe_error
from moldau.cli.common.login_watch import end_on_tenant_change
from moldau.cli.common.options import deferred_connection_options
from moldau.cli.common.output import message
from moldau.cli.common.part_log import start_part_log
from moldau.cli.services.connect_new import new
from moldau.cli.services.connect_preview import preview, validated_connectors, worker_connection
from moldau.cli.services.connect_verify import verify
from moldau.cli.services.listener_options import listener_options
from moldau.worker.log_setup import set_up_logging
from moldau.worker.shutdown import ShutdownFlag, shutdown_on_signals, signal_handler
from moldau.worker.user_code import describe_user_error

if TYPE_CHECKING:
    from moldau.cli.common.readiness import StartProgress
    from moldau.client.config import Connection
    from moldau.connect.cluster.member import ClusterMember
    from moldau.connect.runtime.connector_file import ConnectorFile
    from moldau.connect.runtime.worker import ConnectWorker
    from moldau.connect.runtime.worker_settings import WorkerSettings
    from moldau.security.redaction import Redactor
    from moldau.worker.listener import ListenerSecurity
    from moldau.worker.rest import RestRoute
    from moldau.worker.rest_server import RestServer

_CONNECTOR_START_S = 30.0  # after this time, a connector that is still starting is reported as a problem


@click.group(commands=[new, preview, verify])
def connect() -> None:
    """Run connectors that copy data into and out of topics."""


@connect.command()
@click.argument("files", nargs=-1, required=True, type=click.Path(exists=True, dir_okay=False), metavar="FILE...")
@click.option("--once", is_flag=True, help="Process the available data, then exit.")
@listener_options
@deferred_connection_options
def run(files: tuple[str, ...], connection: Connection, security: ListenerSecurity, once: bool) -> int:
    """Run the connectors defined in FILE until Ctrl-C or SIGTERM.

    Files are JSON, properties or TOML. A file without connector.class holds worker settings, as in Kafka Connect. The
    REST API listens on 127.0.0.1:8083 unless the worker setting `listeners` changes that. Connectors created through
    this API survive a restart. Workers with `config.storage.topic` form a cluster and share their connectors.

    \b
    Example:
      moldau connect run logs.json -b localhost:9092
    """
    sys.path.insert(0, os.getcwd())  # make the user's own connector classes importable
    from moldau.cli.common.readiness import notify_interrupted, notify_ready, notify_waiting
    from moldau.connect.runtime import config_files
    from moldau.connect.runtime.api.readiness import with_readiness
    from moldau.connect.runtime.api.rest import RestApi
    from moldau.connect.runtime.worker import ConnectWorker
    from moldau.connect.runtime.worker_settings import WorkerSettings
    from moldau.core.base.file_descriptors import raise_open_files_limit
    from moldau.core.base.memory import collect_all_at_exit, keep_freed_memory, reduce_gc_frequency

    start_part_log()
    raise_open_files_limit()
    keep_freed_memory()
    # Arrow's own allocator returns freed memory to the kernel, which slows the Parquet and Iceberg sinks.
    os.environ.setdefault("ARROW_DEFAULT_MEMORY_POOL", "system")
    reduce_gc_frequency()
    collect_all_at_exit()
    contents = {name: Path(name).read_bytes() for name in files}
    configs = config_files.read(contents)
    settings = WorkerSettings(configs.worker)
    if settings.ignored:
        message(f"ignored worker settings: {', '.join(settings.ignored)}")
    validated_connectors(configs.connectors, settings)
    set_up_logging()
    connection = worker_connection(settings, connection)
    end_on_tenant_change(connection)
    if settings.config_topic and not once:
        from moldau.connect.cluster.admission import reason_to_stay_alone

        if reason := reason_to_stay_alone(settings, connection, [config["name"] for config in configs.connectors]):
            message(f"warning: this worker runs alone, and ignores config.storage.topic: {reason}")
            settings = WorkerSettings({**configs.worker, "config.storage.topic": ""})
    is_alone = not once and not settings.config_topic
    kept = _connector_file(settings, connection, contents) if is_alone else None
    worker = ConnectWorker(settings, connection, once=once, file=kept)
    api = RestApi(worker, lambda: worker_id)
    loaded = threading.Event()
    stopping = ShutdownFlag()
    listener = _listener(with_readiness(api.routes(), loaded, stopping), worker, security.over(settings.security))
    worker_id = _worker_id(settings, listener.address)
    cluster = None
    if settings.config_topic and not once:
        from moldau.connect.cluster.herder import ClusterHerder

        api.cluster = herder = ClusterHerder(settings, connection, worker_id, lambda: worker.connectors)
        cluster = herder.member
    with shutdown_on_signals(stopping), _stop_sources_on_signal(worker, cluster):
        try:
            listener.start()
            if cluster is not None:
                cluster.join([config["name"] for config in configs.connectors], stopping.wait)
            for config in configs.connectors:
                worker.create(config)
            worker.restore()
            loaded.set()
            names = ", ".join(worker.views()) or "none yet"
            if cluster is not None:
                names = f"those of group {settings.group}" + "".join(f", {name}" for name in worker.connectors)
            message(f"connectors: {names}; status: {listener.url}/connectors; Ctrl-C stops them")
            deadline = time.monotonic() + _CONNECTOR_START_S
            notify_waiting(lambda: _start_progress(worker, is_overdue=time.monotonic() > deadline))
            notify_ready()
            worker.wait(stopping.wait)
            failures = worker.failures() if once else []
            if once:
                _print_counts(worker)
            redactors = {task.name: task.redactor for _, task in worker.local_tasks()}
        finally:
            if cluster is not None:
                cluster.request_stop()
            late = worker.close() + ([] if cluster is None else cluster.leave())
            listener.close()
    if stopping.was_interrupted:
        notify_interrupted()
    if failures:
        raise _first_failure(failures, redactors)
    return Exit.ERROR if late else Exit.OK


def _start_progress(worker: ConnectWorker, *, is_overdue: bool) -> StartProgress:
    """Return which of the worker's connectors are still starting, and which have a problem.

    With `is_overdue`, a connector that is still starting counts as a problem. A connector that listens on a port is
    starting until that port is open.
    """
    from moldau.cli.common.readiness import StartProgress
    from moldau.connect.runtime.tasks import TaskState

    starting: dict[str, str] = {}
    problems: dict[str, str] = {}
    for name, task in worker.local_tasks():
        if (error := task.fatal_error) is not None:
            problems[name] = f"connector {name}{' has failed' * (task.state is TaskState.FAILED)}: {error.message}"
        elif task.state is TaskState.UNASSIGNED:
            (problems if is_overdue else starting)[name] = f"connector {name} is starting"
    return StartProgress("; ".join(starting.values()), "; ".join(problems.values()))


def _print_counts(worker: ConnectWorker) -> None:
    for name, connector in worker.connectors.items():
        written = sum(task.records for task in connector.tasks)
        skipped = sum(task.skipped for task in connector.tasks)
        message(f"{name}: records written {written}, skipped {skipped}")


def _stop_sources_on_signal(worker: ConnectWorker, cluster: ClusterMember | None) -> AbstractContextManager[None]:
    """Return a context in which SIGUSR1 stops the source connectors, and then notifies `moldau up`.

    This lets the rest of a pipeline catch up before a shutdown.
    """
    from moldau.cli.common.readiness import SOURCES_STOPPED, service_manager

    def stop() -> None:
        worker.stop_sources()
        if cluster is not None:
            cluster.stop_sources()
        service_manager().send(SOURCES_STOPPED)

    return signal_handler(lambda *_: threading.Thread(target=stop, daemon=True).start(), [signal.SIGUSR1])


def _first_failure(failures: list[tuple[str, BaseException]], redactors: Mapping[str, Redactor]) -> BaseException:
    """Return the first failure as the command's error, after printing the others."""
    from moldau.connect.runtime.tasks import summary

    for name, other in failures[1:]:
        message(f"{name} failed: {redactors[name].without_known(summary(other))}")
    name, error = failures[0]
    redact = redactors[name].without_known
    # Blame the connector for an unknown exception, instead of reporting a bug in Moldau.
    if (known := describe_error(error)) is None:
        return CliError(f"{name} failed: {redact(describe_user_error(error))}")
    text = redact(known.message)
    return error if text == known.message else CliError(text, hint=known.hint, code=known.code)


def _connector_file(
    settings: WorkerSettings, connection: Connection, files: Mapping[str, bytes]
) -> ConnectorFile | None:
    """Load the file in which a standalone worker stores the connectors created through its REST API.

    Return None if that file is disabled. Raise ConfigError if it is invalid.
    """
    from moldau.connect.runtime import config_files
    from moldau.connect.runtime.connector_file import NO_FILE, SETTING, ConnectorFile, default_path
    from moldau.connect.runtime.views import StorageUnavailable

    if settings.connectors_file == NO_FILE:
        return None
    # The default file name depends on the path of the worker's settings file. Ignore settings that come from a pipe,
    # because a pipe has a different path in each run.
    worker_files = (name for name in files if os.path.isfile(name) and config_files.read({name: files[name]}).worker)
    worker = {
        "location": os.path.abspath(next(worker_files, ".")),
        "listeners": settings.listeners,
        "group.id": settings.group,
        "bootstrap.servers": ",".join(sorted(server.strip() for server in connection.bootstrap.split(","))),
    }
    # The default file name normally depends on the tenant too. Older releases computed the name without a tenant. If a
    # file with that older name exists, keep using it.
    if connection.tenant and not os.path.exists(default_path(worker, os.environ)):
        worker["tenant"] = connection.tenant
    chosen = os.path.expanduser(settings.connectors_file)
    path = Path(chosen).absolute() if chosen else default_path(worker, os.environ)
    file = ConnectorFile(path, worker, is_optional=not chosen)
    try:
        file.load()
    except StorageUnavailable as error:
        if chosen:
            raise CliError(str(error)) from None
        message(f"warning: {error}")
    if not chosen and not os.path.exists(file.path):
        for path, difference in file.similar_files():
            message(f"another worker (with {difference}) has stored connectors; to run them here, set {SETTING}={path}")
    return file


def _worker_id(settings: WorkerSettings, address: str) -> str:
    """Return the worker's id as HOST:PORT. In a cluster, the host name replaces a wildcard, to keep ids unique."""
    host, _, port = address.rpartition(":")
    if settings.config_topic and host in ("0.0.0.0", "[::]"):
        host = socket.gethostname()
    return f"{settings.advertised_host or host}:{settings.advertised_port or port}"


def _listener(routes: list[RestRoute], worker: ConnectWorker, security: ListenerSecurity) -> RestServer:
    """Open the server for the worker's REST API, at the address in the setting `listeners`."""
    from moldau.worker.listener import open_listener

    name = worker.settings.listeners
    parts = urlsplit(name if "//" in name else f"//{name}")
    try:
        if parts.scheme not in ("", "http", "https") or "," in name:
            raise ValueError
        host = parts.hostname or "127.0.0.1"
        port = parts.port if parts.port is not None else 8083
    except ValueError:
        raise CliError(f"listeners={name} is not http://HOST:PORT or https://HOST:PORT", code=Exit.USAGE) from None
    if parts.scheme == "https" and not security.certificate:
        hint = "pass them with --certificate PATH, or set listeners.https.ssl.keystore.location"
        raise CliError(f"listeners={name} needs a key and a certificate", hint=hint, code=Exit.USAGE)
    try:
        exposure = "run code as this worker"
        depth_max = worker.settings.json_depth_max
        return open_listener(
            host, port, routes, worker.connection, security, exposure=exposure, json_depth_max=depth_max
        )
    except OSError as error:
        raise CliError(
            f"the REST API cannot listen on {host}:{port}: {error.strerror or error}",
            hint="set `listeners` in the worker's file, such as listeners=http://127.0.0.1:0",
        ) from None
