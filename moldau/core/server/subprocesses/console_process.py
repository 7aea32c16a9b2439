"""Runs the web console as a child process if `moldau.console.listener` is set, and restarts it if it dies.

The console is an ordinary client of the broker; the broker never imports it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import sys
from collections.abc import Sequence

from moldau.core.server.config.broker_config import WILDCARDS, BrokerConfig, ListenerAddress

log = logging.getLogger("moldau.server")

AGAIN_FIRST_S, AGAIN_MOST_S = 1.0, 60.0
STOP_TIMEOUT_S = 5.0
# Exit codes after which a restart would not help. The console has printed the cause.
FATAL_EXIT_CODES = frozenset({1, 2})

# Prefer SASL listeners, so that each user of the console acts with their own permissions.
_PREFERRED_PROTOCOLS = ("SASL_PLAINTEXT", "SASL_SSL", "PLAINTEXT", "SSL")


def command(config: BrokerConfig, endpoints: Sequence[ListenerAddress]) -> list[str]:
    """The console's command line, for a broker that listens at `endpoints`."""
    chosen = min(endpoints, key=lambda each: _PREFERRED_PROTOCOLS.index(config.protocol(each.name)))
    protocol = config.protocol(chosen.name)
    if protocol.endswith("SSL"):  # its certificate has the advertised name
        chosen = config.advertised().get(chosen.name, chosen)
    host = "127.0.0.1" if chosen.host in WILDCARDS else chosen.host
    name = f"[{host}]" if ":" in host else host
    line = [sys.executable, "-m", "moldau", "console", "--listen", config.console_listener]
    line += ["--bootstrap", f"{name}:{chosen.port}", "--with-parent", str(os.getpid())]
    if config.console_config:
        line += ["--command-config", config.console_config]
    return [*line, "-X", f"security.protocol={protocol}"]


class ConsoleProcess:
    """Runs the console from `start` to `stop`. Both do nothing unless a console listener is configured."""

    def __init__(self, config: BrokerConfig, endpoints: Sequence[ListenerAddress]) -> None:
        self._command = command(config, endpoints) if config.console_listener else []
        self._task: asyncio.Task[None] | None = None
        self._process: asyncio.subprocess.Process | None = None

    def start(self) -> None:
        """Does not wait until the console is ready."""
        if self._command:
            self._task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Terminate the console and wait for it to exit."""
        if self._task is None:
            return
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task
        process = self._process
        if process is None or process.returncode is not None:
            return
        with contextlib.suppress(ProcessLookupError):
            process.send_signal(signal.SIGTERM)
        try:
            await asyncio.wait_for(process.wait(), STOP_TIMEOUT_S)
        except TimeoutError:
            process.kill()
            await process.wait()

    async def _run(self) -> None:
        wait_s = AGAIN_FIRST_S
        while True:
            self._process = await asyncio.create_subprocess_exec(*self._command, stdin=asyncio.subprocess.DEVNULL)
            code = await self._process.wait()
            if code in FATAL_EXIT_CODES:
                log.error("the console exited with code %d and will not be restarted: see its error message", code)
                return
            log.error("the console exited with code %d: restarting it in %.0f s", code, wait_s)
            await asyncio.sleep(wait_s)
            wait_s = min(2 * wait_s, AGAIN_MOST_S)
