"""Runs a broker as a process: event loop, signals, the `ready` line and the exit code."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any

from moldau.core.base import log_format
from moldau.core.base.errors import ConfigError, StorageError
from moldau.core.base.file_descriptors import raise_open_files_limit
from moldau.core.base.memory import keep_freed_memory, reduce_gc_frequency
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.config.node_config import NodeConfig, parse_node_config
from moldau.core.server.broker import BrokerServer
from moldau.core.server.cluster.departure import LEFT_FILE, left_notice
from moldau.core.server.cluster.log_directories import log_dir_paths
from moldau.core.server.environment import NodeEnvironment
from moldau.core.server.monitoring.control_socket import ControlSocket
from moldau.core.server.process.container_init import is_pid_1, with_init
from moldau.core.server.process.systemd_notify import READY, STOPPING, failed_start, notifier
from moldau.core.server.subprocesses.console_process import ConsoleProcess

EXIT_OK = 0
EXIT_FAILED = 1


POLL_S = 0.1  # poll interval while interrupting a start
CONSOLE_STOP_TIMEOUT_S = 5.0
NOTE_S = 0.5  # how often the broker's epoch and controller address are checked, and reported to the supervisor

log = logging.getLogger("moldau.server")


def serve(settings: Mapping[str, str], report: Callable[[str], None] | None = None) -> int:
    """Run a broker until SIGTERM or SIGINT and return the exit code. `settings` are strings under Kafka's keys.

    If `report` is given, it is called instead of printing the `ready` line. Raise ConfigError or StorageError if the
    broker cannot start. A failed start may have formatted a new directory, but changes nothing else on disk.
    """
    configs = parse_node_config(settings)
    broker = configs.broker
    log_format.set_up(broker.log_format, broker.log_level, sys.stderr, broker.node_id)
    if _has_left(broker):
        return EXIT_OK
    if not broker.shared_endpoints():
        _warn_about_omitted_broker(broker)
    return with_init(lambda: _run(configs, report)) if is_pid_1() else _run(configs, report)


def _has_left(config: BrokerConfig) -> bool:
    """Return whether the node has left its cluster. If so, also log that and notify systemd."""
    _, directory = log_dir_paths(config)
    if not os.path.exists(f"{directory}/{LEFT_FILE}"):
        return False
    notice = left_notice(config.node_id, directory)
    log.warning("%s", notice)
    with contextlib.closing(notifier()) as tell:
        # Report READY anyway, because systemd restarts a service that exits before it is ready.
        tell.send(READY, f"STATUS={notice}")
    return True


def _warn_about_omitted_broker(config: BrokerConfig) -> None:
    """Warn if the data of an earlier `--brokers N` run has partitions of a broker that is not being started."""
    from moldau.core.server.process.multi_broker_config import find_omitted_broker

    omitted = find_omitted_broker(config, 1)
    if omitted is not None:
        log.warning(
            "%s holds %s of broker %d: unless that broker runs separately, start with --brokers %d",
            omitted.path,
            omitted.partition,
            omitted.broker_id,
            omitted.broker_id - config.node_id + 1,
        )


def serve_multi_broker(settings: Mapping[str, str], count: int) -> int:
    """Run `count` brokers of one cluster as child processes, to use several cores.

    Return the exit code. Raise ConfigError if the settings are not suitable.
    """
    # Imported here to keep the startup of a single broker fast.
    from moldau.core.server.process.crash_fencing import fence_crashed_broker
    from moldau.core.server.process.multi_broker_config import (
        check_no_broker_omitted,
        cluster_id_of,
        multi_broker_settings,
    )
    from moldau.core.server.process.supervisor import SupervisedBroker, supervise

    config = parse_node_config(settings).broker
    log_format.set_up(config.log_format, config.log_level, sys.stderr, config.node_id)
    all_settings = multi_broker_settings(settings, count, cluster_id_of(config))
    check_no_broker_omitted(config, count)
    addresses = ", ".join(map(str, config.endpoints()))
    brokers = [
        SupervisedBroker(int(node["node.id"]), partial(serve, node), partial(fence_crashed_broker, node))
        for node in all_settings
    ]
    return supervise(brokers, lambda: _print_ready(config, addresses))


def _print_ready(config: BrokerConfig, addresses: str) -> None:
    """Print the line that scripts wait for, whatever the log level."""
    ready = f"moldau is ready: {addresses}"
    if config.log_format == "json":
        ready = log_format.json_line("INFO", ready, broker=config.node_id)
    print(ready, file=sys.stderr, flush=True)  # noqa: T201 - must not depend on the log level


def _run(configs: NodeConfig, report: Callable[[str], None] | None) -> int:
    """Tune the process's limits, run the broker on a new event loop, and return the exit code."""
    raise_open_files_limit()
    keep_freed_memory()
    with asyncio.Runner(loop_factory=loop_factory(configs.broker.loop)) as runner:
        return runner.run(_serve(configs, report))


def loop_factory(name: str) -> Callable[[], asyncio.AbstractEventLoop]:
    """Return a factory for the event loop that `moldau.event.loop` selects. `auto` prefers uvloop."""
    if name in ("auto", "uvloop"):
        try:
            import uvloop
        except ImportError:
            if name == "uvloop":
                raise ConfigError("moldau.event.loop is uvloop, which is not installed: pip install uvloop") from None
        else:
            return uvloop.new_event_loop
    return asyncio.new_event_loop


async def _serve(configs: NodeConfig, report: Callable[[str], None] | None) -> int:
    """Start the broker, serve until a stop signal or a failure, shut down, and return the exit code."""
    systemd = notifier()
    broker = BrokerServer(NodeEnvironment(configs))
    stop = asyncio.Event()
    broker.on_left = stop.set
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    if not os.isatty(0):  # in a terminal, SIGHUP still ends the broker
        loop.add_signal_handler(signal.SIGHUP, broker.reload)
    try:
        if not await _started(broker, stop):
            log.info("stopped before it was ready")
            return EXIT_OK
    except Exception as error:
        systemd.send(*failed_start(error))
        raise
    reduce_gc_frequency()
    control = ControlSocket(lambda: broker.directories.opened, broker.state, broker.coordinators.share.backups)
    await control.listen(broker.directories.metadata.path)
    addresses = ", ".join(str(endpoint) for endpoint in broker.endpoints)
    if report is None:
        _print_ready(configs.broker, addresses)
    else:
        log.info("serving %s", addresses)
        _refresh_crash_note(broker, report, None)
    systemd.send(READY, f"STATUS=serving {addresses}")
    systemd.keep_alive(loop)
    console = ConsoleProcess(configs.broker, broker.endpoints)
    console.start()
    failed = await _first(stop.wait(), broker.failed.wait())
    if failed:
        log.error("stopping: %s", broker.failure)
    else:
        log.info("stopping")
    systemd.send(STOPPING, "STATUS=stopping")
    control.close()
    await console.stop(CONSOLE_STOP_TIMEOUT_S)
    clean = await broker.stop()
    systemd.close()
    return EXIT_OK if clean and not failed else EXIT_FAILED


def _refresh_crash_note(broker: BrokerServer, report: Callable[[str], None], last: str | None) -> None:
    """Report this broker's epoch and the controller's address to the supervisor whenever they change.

    The supervisor needs them to fence the broker after a crash.
    """
    from moldau.core.server.process.crash_fencing import crash_note

    note = crash_note(broker.member.lifecycle.epoch, broker.member.other_controller)
    if note != last:
        report(note)
    asyncio.get_running_loop().call_later(NOTE_S, _refresh_crash_note, broker, report, note)


async def _started(broker: BrokerServer, stop: asyncio.Event) -> bool:
    """Start the broker, and return False if `stop` is set while it waits for other nodes.

    Raise StorageError if the node fails during that wait.
    """
    starting = asyncio.ensure_future(broker.start())
    stopped = asyncio.ensure_future(stop.wait())
    failed = asyncio.ensure_future(broker.failed.wait())
    await asyncio.wait([starting, stopped, failed], return_when=asyncio.FIRST_COMPLETED)
    while not starting.done() and not broker.joining:
        await asyncio.wait([starting], timeout=POLL_S)
    stopped.cancel()
    failed.cancel()
    if starting.done():
        starting.result()
        return True
    starting.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await starting
    if broker.failed.is_set():
        raise StorageError(broker.failure)
    return False


async def _first(stop: Coroutine[Any, Any, Any], failed: Coroutine[Any, Any, Any]) -> bool:
    """Wait until `stop` or `failed` finishes, and return whether `failed` did."""
    tasks = [asyncio.ensure_future(stop), asyncio.ensure_future(failed)]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    outcome = tasks[1].done()
    for task in tasks:
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
    return outcome
