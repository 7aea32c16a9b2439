"""A broker inside the test process that answers at its control socket, as one that `moldau serve` runs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from moldau.core.server.monitoring.control_socket import ControlSocket
from tests.support.brokers.in_process import InProcessBroker


@contextmanager
def controlled(
    directory: Path, settings: dict[str, str] | None = None
) -> Iterator[tuple[InProcessBroker, ControlSocket]]:
    """The broker, started, and its socket in `directory`."""
    with InProcessBroker(directory, settings) as running:
        broker = running.broker
        control = ControlSocket(lambda: broker.directories.opened, broker.state, broker.coordinators.share.backups)
        loop = broker.env.loop
        asyncio.run_coroutine_threadsafe(control.listen(broker.directories.metadata.path), loop).result(30)
        try:
            yield running, control
        finally:
            running.on_loop(control.close)
