"""Runs a program as a process: the worker, signal handling, and the HTTP listener for queries."""

from __future__ import annotations

import errno
import logging
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from moldau.client.config import Connection, split_address
from moldau.client.group_state import CLASSIC, describe_group
from moldau.core.base.memory import keep_freed_memory
from moldau.streams.engine import Engine
from moldau.streams.peers import Peers, reachable
from moldau.streams.plan import Plan
from moldau.streams.purging import Purging
from moldau.streams.queries import counted, http_routes
from moldau.streams.worker import Worker
from moldau.worker.stopping import Stopping, stopped_by_signals

if TYPE_CHECKING:
    from moldau.worker.http_server import HttpListener

logger = logging.getLogger("moldau.streams")

HTTP_ADDRESS = "127.0.0.1:8084"


def run(
    plan: Plan,
    attach: Callable[[Callable[[], Engine | None]], None],
    connection: Connection,
    http: str | None = None,
    *,
    once: bool = False,
) -> None:
    """Implements `App.run`; `attach` is `App.attach`. Raises OSError if the `http` address cannot be bound."""
    keep_freed_memory()  # else a sixth of the CPU goes into mapping memory for each batch again
    stopping = Stopping()
    worker = Worker(plan, connection, stopping, once=once)
    attach(lambda: worker.engine)
    listener = None if http == "" else _listener(plan.app, worker, http)
    if listener is not None:
        if not worker.options.application_server:
            worker.options = replace(worker.options, application_server=reachable(listener.address))
        listener.start()
        logger.info("%s answers queries at http://%s/", plan.app, listener.address)
    purging = Purging(worker.connection, worker.purgeable_offsets, worker.options.purge_interval_ms)
    purging.start()
    try:
        with stopped_by_signals(stopping):
            worker.run()
    finally:
        purging.close()
        if listener is not None:
            listener.close()


def _listener(app: str, worker: Worker, http: str | None) -> HttpListener:
    from moldau.worker.http_server import HttpListener

    peers = Peers(lambda: describe_group(worker.connection, app, CLASSIC).members, lambda: worker.member)
    routes = http_routes(lambda: worker.engine, counted(lambda: worker.engine, app), peers)
    host, port = split_address(http or HTTP_ADDRESS)
    try:
        return HttpListener(host, port, routes)
    except OSError as error:
        if http is not None or error.errno != errno.EADDRINUSE:
            raise
        return HttpListener(host, 0, routes)  # another process of the program has the default port
