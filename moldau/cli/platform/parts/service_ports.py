"""A service with `listener` counts as ready when that port accepts a TCP connection.

The key does not choose the port: it repeats the one that the command uses. The service does not start while another
program listens there.

Without the key, `up` looks for a local port in the command, after `--port`, `--bind`, `--listen`, `runserver`,
`http.server` or gunicorn's `-b`, or else as `PORT` in `env`. It waits up to 20 seconds for that port, and then
continues with a warning. Any other service counts as ready once its process has started.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Mapping, Sequence

from moldau.client.config import split_address

GUESS_TIMEOUT_S = 20.0  # the port in a command may be that of a server which the command only calls

_CONNECT_TIMEOUT_S = 1.0
_LOCAL = r"(?:127\.0\.0\.1|0\.0\.0\.0|localhost|\[::1?\])?"
_PORT_OPTION = re.compile(
    rf"(?:--port|--bind|--listen|runserver|http\.server|corn\b.* -b)[= ](?:{_LOCAL}:)?([0-9]{{1,5}})(?!\S)"
)
_OTHER_HOST = re.compile(rf"--host[= ](?!{_LOCAL}(?!\S))")


def guess_listener(command: Sequence[str], environment: Mapping[str, str]) -> str:
    """Return the local address that the command or its variable PORT names, or an empty string."""
    line = " ".join(command)
    option = _PORT_OPTION.search(line)
    port = option[1] if option else environment.get("PORT", "")
    return f"localhost:{port}" if port.isdecimal() and 0 < int(port) < 65536 and not _OTHER_HOST.search(line) else ""


def is_listening(address: str) -> bool:
    """Whether HOST:PORT accepts a TCP connection. Nothing is sent."""
    try:
        with socket.create_connection(split_address(address), _CONNECT_TIMEOUT_S) as probe:
            return bool(probe.getsockname() != probe.getpeername())  # a socket can connect to itself
    except (OSError, UnicodeError):
        return False
