"""Reports ready, stopping and watchdog states to systemd. See sd_notify(3) and systemd.service(5).

States are sent as datagrams to NOTIFY_SOCKET, if it is set. A datagram that cannot be sent is dropped.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import MutableMapping

log = logging.getLogger("moldau.server")

READY = "READY=1"
STOPPING = "STOPPING=1"
ALIVE = "WATCHDOG=1"

_VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")


class SystemdNotifier:
    """Sends states to systemd. `interval_s` is how often to send ALIVE, or None without a watchdog."""

    def __init__(self, address: str = "", interval_s: float | None = None) -> None:
        self.interval_s = interval_s
        self._socket: socket.socket | None = None
        if address.startswith(("/", "@")):
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
            try:
                self._socket.connect("\0" + address[1:] if address[0] == "@" else address)
            except OSError as error:
                log.warning("cannot connect to the service manager at %s: %s", address, error.strerror)
                self.close()

    @classmethod
    def from_environment(cls, environment: MutableMapping[str, str], pid: int) -> SystemdNotifier:
        """Create a notifier from systemd's variables, and remove them so that children do not inherit them."""
        address, microseconds, watched_pid = (environment.pop(name, "") for name in _VARIABLES)
        wanted = microseconds.isdigit() and int(microseconds) > 0 and watched_pid in ("", str(pid))
        # Half the watchdog timeout, as the manual recommends.
        return cls(address, int(microseconds) / 2_000_000 if wanted else None)

    @property
    def is_connected(self) -> bool:
        return self._socket is not None

    def send(self, *states: str) -> None:
        """Send READY, STOPPING, ALIVE or `STATUS=text`."""
        if self._socket is not None:
            try:
                self._socket.send("\n".join(states).encode(errors="backslashreplace"))
            except OSError as error:
                log.info("cannot send %s to the service manager: %s", states[0], error.strerror)

    def keep_alive(self, loop: asyncio.AbstractEventLoop) -> None:
        """Send ALIVE periodically for as long as the loop runs."""
        if self._socket is not None and self.interval_s is not None:
            self.send(ALIVE)
            loop.call_later(self.interval_s, self.keep_alive, loop)

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def failed_start(error: BaseException) -> tuple[str, str]:
    """Return the systemd states for a failed start: the underlying errno (or 0) and the error message."""
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__
    number = cause.errno if isinstance(cause, OSError) else None
    return f"ERRNO={number or 0}", f"STATUS={' '.join(str(error).split())}"


def notifier() -> SystemdNotifier:
    return SystemdNotifier.from_environment(os.environ, os.getpid())
