"""Chooses the ports of a platform's servers in advance. Each server can then be given the addresses of the others."""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import tempfile
from typing import BinaryIO

from moldau.cli.common.addresses import join_address
from moldau.core.base.unix_sockets import has_abstract_addresses

LOOPBACK = "127.0.0.1"

_ATTEMPTS = 100  # how often to search for a range of consecutive free ports
_CONNECT_TIMEOUT_S = 0.2
_PORT_MAX = 65535


class PortUnavailable(Exception):
    """An address cannot be listened on. The message says why."""


class PortReservations:
    """Reserves ports for the servers that `moldau up` runs.

    A server that asks for the same address again, as after a reload, keeps its port.
    """

    def __init__(self) -> None:
        self._ports: dict[tuple[str, str, int | None], int] = {}
        self._claims: list[socket.socket | BinaryIO] = []

    def reserve(self, owner: str, host: str, port: int | None, default: int = 0, following: int = 0) -> int:
        """Reserve a port for `owner` and return it. Raise PortUnavailable if that is not possible.

        If `port` is 0, any free port is used. If it is None, `default` is tried first. In these two cases, `following`
        is the number of consecutive ports to reserve after the chosen port.
        """
        key = (owner, host, port)
        if key not in self._ports:
            owned = {reserved for (name, _, _), reserved in self._ports.items() if name == owner}
            # Do not probe a port that this owner has already reserved. Its running process would make the port look
            # taken.
            self._ports[key] = port if port and port in owned else self._choose(host, port, default, following)
        return self._ports[key]

    def close(self) -> None:
        for claim in self._claims:
            claim.close()

    def _choose(self, host: str, port: int | None, default: int, following: int) -> int:
        """Reserve the requested port, the default port or a free port, and return it."""
        try:
            if port is None and default not in self._ports.values():
                try:
                    return self._bind_row(host, default, following)
                except OSError as error:
                    if error.errno != errno.EADDRINUSE:
                        raise
            return self._bind_row(host, port, 0) if port else self._bind_row(host, 0, following)
        except OSError as error:
            address = join_address(host, port or default)
            if error.errno == errno.EADDRINUSE:
                reason = f"{address} is in use; stop the program that listens there, or choose another port"
                raise PortUnavailable(reason) from None
            raise PortUnavailable(f"cannot listen on {address}: {error.strerror}") from None

    def _bind_row(self, host: str, port: int, following: int) -> int:
        """Reserve a port and the `following` ports after it, and return the first. Port 0 selects any free range."""
        attempts = 1 if port else _ATTEMPTS
        held = len(self._claims)
        while True:
            try:
                first = self._bind(host, port)
                if first + following > _PORT_MAX:
                    raise OSError(errno.EADDRINUSE, "too few ports follow")
                for next_port in range(first + 1, first + 1 + following):
                    self._bind(host, next_port)
            except OSError as error:
                while len(self._claims) > held:
                    self._claims.pop().close()
                attempts -= 1
                if error.errno != errno.EADDRINUSE or not attempts:
                    raise
            else:
                return first

    def _bind(self, host: str, port: int) -> int:
        """Reserve one port and return its number. Raise OSError if it is in use or reserved by another platform."""
        probe = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        self._claims.append(probe)  # `_bind_row` closes the new claims if a step below fails
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((host, port))
        bound_port: int = probe.getsockname()[1]
        # On Linux, keep the test socket bound but not listening. The server can still bind the port, but the kernel
        # does not give the port to an outgoing connection while the server restarts. On other systems, close the socket
        # and use a lock file.
        if not has_abstract_addresses():
            with probe:
                address = probe.getsockname()[0]
            _check_no_listener(address, bound_port)
            self._claims.append(_claim_with_file(address, bound_port))
            return bound_port
        # Keep another `moldau up` from choosing the same port. To claim the port, bind an abstract Unix socket that is
        # named after the address.
        claim = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._claims.append(claim)
        claim.bind(f"\0moldau-up-{join_address(probe.getsockname()[0], bound_port)}")
        return bound_port


def _check_no_listener(host: str, port: int) -> None:
    """Raise OSError if a program accepts connections on the port.

    On macOS, binding one address succeeds even if a program such as Docker listens on all addresses.
    """
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as client:
        client.settimeout(_CONNECT_TIMEOUT_S)
        # Ignore a TCP self-connection, which happens if the kernel picks `port` as the client's source port.
        if client.connect_ex((reachable_host(host), port)) == 0 and client.getsockname()[1] != port:
            raise OSError(errno.EADDRINUSE, "another program listens there")


def _claim_with_file(host: str, port: int) -> BinaryIO:
    """Lock and return a file that keeps this user's other `moldau up` processes from choosing the port.

    Closing the file releases the port. Raise OSError if another platform holds the lock.
    """
    path = os.path.join(tempfile.gettempdir(), f"moldau-up-{os.getuid()}-{host}-{port}")
    claim = os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "rb")
    try:
        fcntl.flock(claim, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        claim.close()
        raise OSError(errno.EADDRINUSE, "it is reserved") from None
    return claim


def reachable_host(host: str) -> str:
    """Return the host at which this machine reaches a listener. A wildcard becomes the loopback address."""
    return {"": LOOPBACK, "0.0.0.0": LOOPBACK, "::": "::1"}.get(host, host)
