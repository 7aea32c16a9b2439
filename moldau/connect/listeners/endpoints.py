"""Parses the addresses in the setting `listeners`, and binds sockets to them."""

from __future__ import annotations

import errno
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple
from urllib.parse import urlsplit

from moldau.core.base.errors import ConfigError

_BACKLOG = 1024
_HINTS = {
    errno.EADDRINUSE: "; stop the program that uses the port, or choose another in `listeners`",
    errno.EACCES: "; a port below 1024 needs the capability CAP_NET_BIND_SERVICE",
}


class Endpoint(NamedTuple):
    """One address in the setting `listeners`."""

    scheme: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.scheme}://{f'[{self.host}]' if ':' in self.host else self.host}:{self.port}"

    @property
    def is_tls(self) -> bool:
        return self.scheme in ("tls", "https", "grpcs")

    @property
    def is_grpc(self) -> bool:
        return self.scheme in ("grpc", "grpcs")

    @property
    def is_udp(self) -> bool:
        return self.scheme == "udp"


def parse_endpoint(text: str, schemes: Sequence[str]) -> Endpoint:
    """Parse `SCHEME://HOST:PORT`, where the host defaults to 127.0.0.1. Raise ValueError if it is invalid."""
    with suppress(ValueError):
        url = urlsplit(text)
        has_more = url.path not in ("", "/") or url.query or url.fragment or url.username is not None
        if url.scheme in schemes and url.port and not has_more:
            return Endpoint(url.scheme, url.hostname or "127.0.0.1", url.port)
    raise ValueError(f"{text!r} is not of the form SCHEME://HOST:PORT, where SCHEME is one of {', '.join(schemes)}")


def bind(endpoint: Endpoint) -> socket.socket:
    """Return a non-blocking socket that listens on an endpoint. Raise ConfigError if that fails."""
    family = socket.AF_INET6 if ":" in endpoint.host else socket.AF_INET
    bound = None
    try:
        bound = socket.socket(family, socket.SOCK_DGRAM if endpoint.is_udp else socket.SOCK_STREAM)
        if family == socket.AF_INET6:  # Accept only IPv6, so that [::] and 0.0.0.0 can use the same port.
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if not endpoint.is_udp:  # with UDP, SO_REUSEADDR would let two programs share the port unnoticed
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind((endpoint.host, endpoint.port))
        if not endpoint.is_udp:
            bound.listen(_BACKLOG)
    except OSError as error:
        if bound is not None:
            bound.close()
        hint = _HINTS.get(error.errno or 0, "")
        raise ConfigError(f"cannot listen on {endpoint}: {error.strerror}{hint}") from None
    bound.setblocking(False)
    return bound
