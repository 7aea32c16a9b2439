"""Compares the addresses of brokers by their text. It never resolves a name or opens a connection."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address

from moldau.client.config import DEFAULT_HOST, split_address
from moldau.client.errors import InvalidAddress

_LOCAL_HOSTS = ("127.0.0.1", "::1")


def server_list(servers: str) -> list[str]:
    """Split a comma-separated list of servers, without spaces and empty entries."""
    return [server.strip() for server in servers.split(",") if server.strip()]


def shared_servers(servers: str, others: str) -> list[str]:
    """Return the entries of the list `servers` that are also in the list `others`, in any spelling."""
    known = set(map(_canonical, server_list(others)))
    return [server for server in server_list(servers) if _canonical(server) in known]


def _canonical(server: str) -> str:
    """Return the same text for all spellings of an address. An invalid address equals only itself."""
    # librdkafka also separates servers by spaces, and ends an address at a slash. Such an entry could hide a server.
    if len(server.split()) > 1 or "/" in server.replace("://", "", 1):
        return server
    try:
        host, port = split_address(server)
    except InvalidAddress:
        return server
    with suppress(ValueError):
        host = str(ip_address(host))
    return f"{DEFAULT_HOST if host in _LOCAL_HOSTS else host.lower()}:{port}"
