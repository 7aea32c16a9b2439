"""Runs the web console as a child process if `moldau.console.listener` is set. The child is restarted if it dies.

The console is an ordinary client of the broker; the broker never imports it.
"""

from __future__ import annotations

import logging
import math
import os
import sys
from collections.abc import Sequence

from moldau.core.base.supervision import ChildProcess, ProcessSupervisor, RestartBackoff
from moldau.core.config.broker_config import WILDCARDS, BrokerConfig, ListenerAddress

log = logging.getLogger("moldau.server")

RESTART_DELAY_S = 1.0
RESTART_DELAY_MAX_S = 60.0
# Exit codes after which a restart would not help. The console has printed the cause.
FATAL_EXIT_CODES = frozenset({1, 2})

# Prefer SASL listeners, so that each user of the console acts with their own permissions.
_PREFERRED_PROTOCOLS = ("SASL_PLAINTEXT", "SASL_SSL", "PLAINTEXT", "SSL")


def command(config: BrokerConfig, endpoints: Sequence[ListenerAddress]) -> list[str]:
    """Return the console's command line, for a broker that listens at `endpoints`."""
    chosen = min(endpoints, key=lambda address: _PREFERRED_PROTOCOLS.index(config.protocol(address.name)))
    protocol = config.protocol(chosen.name)
    if protocol.endswith("SSL"):  # use the advertised host name, which the TLS certificate contains
        chosen = config.advertised().get(chosen.name, chosen)
    host = "127.0.0.1" if chosen.host in WILDCARDS else chosen.host
    name = f"[{host}]" if ":" in host else host
    line = [sys.executable, "-m", "moldau", "console", "--listen", config.console_listener]
    line += ["--bootstrap", f"{name}:{chosen.port}", "--with-parent", str(os.getpid())]
    if config.console_config:
        line += ["--command-config", config.console_config]
    return [*line, "-X", f"security.protocol={protocol}"]


class ConsoleProcess(ProcessSupervisor):
    """Runs the console from `start` to `stop`. Both do nothing unless a console listener is configured."""

    def __init__(self, config: BrokerConfig, endpoints: Sequence[ListenerAddress]) -> None:
        super().__init__(RestartBackoff(RESTART_DELAY_S, RESTART_DELAY_MAX_S, stable_s=math.inf))
        self._command = command(config, endpoints) if config.console_listener else []

    async def _run_process(self) -> None:
        try:
            self.process = ChildProcess(self._command) if self._command else None
        except OSError as error:
            self.process = None
            log.error("cannot start the console: %s", error)
        if self.process is not None:
            await self.process.until()

    def _should_restart(self, delay_s: float) -> bool:
        if self.process is None:
            return False
        code = self.process.exit_code
        if code in FATAL_EXIT_CODES:
            log.error("the console exited with code %d and will not be restarted: see its error message", code)
            return False
        log.error("the console exited with code %d: restarting it in %.0f s", code, delay_s)
        return True
