"""Forwards queries between a program's processes, so that any of them can serve a whole table.

A process advertises its HTTP address after the last "@" of its consumer's client id. Any Kafka broker returns that id
in the group's description, and forgets it when the member leaves.

    client.id  moldau@10.0.0.5:8084, or moldau@https://pages-0.example:8084

Anyone who may join the group can advertise an address, so processes never send each other a password. The process that
receives a query checks the user's permission, and signs its own requests; see `query_key`. Whoever can read the signing
key can therefore read every table of the program.
"""

from __future__ import annotations

import socket
import ssl
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from threading import Lock
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from moldau.client.config import split_address
from moldau.client.errors import InvalidAddress
from moldau.client.model import MemberDescription
from moldau.client.net.http_client import trusting
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.core.net.http_client import HttpClient, HttpFailure
from moldau.streams.runtime.queries.query_key import QueryKey
from moldau.worker.rest import RestError, RestRequest

_TIMEOUT_S = 10.0
_KNOWN_S = 1.0  # how long the list of group members is cached
_RESPONSE_MAX = 64 << 20

_ANYWHERE = ("0.0.0.0", "::")
_HTTPS = "https://"
_SIGNATURE = "Moldau-Query-Signature"


class QueryResponse(msgspec.Struct):
    """One process's part of a query result.

    `member` is the process's group member id. The windows that start before `closed_before` have closed.
    """

    member: str
    partitions: list[int]
    windows: list[int]
    closed_before: int
    rows: list[dict[str, Any]]


_response_decoder = msgspec.json.Decoder(QueryResponse)


def client_id_with_address(client_id: str, address: str) -> str:
    """Return a client id that advertises `address`. The address is empty if the process serves no queries."""
    return f"{client_id}@{address}"


def advertised_address(address: str) -> str:
    """Return the address to advertise for a listener. A wildcard host is replaced by this machine's name."""
    host, port = split_address(address)
    return f"{socket.gethostname()}:{port}" if host in _ANYWHERE else address


def with_https(address: str) -> str:
    """Return an address with the scheme https."""
    return _HTTPS + address.rpartition("://")[2]


def local_query_path(table: str, asked: Mapping[str, str]) -> str:
    """Return the URL path that queries only a process's own partitions of a table."""
    return f"/shares/{quote(table, safe='')}?{urlencode(asked)}"


class QueryPeers:
    """Sends queries to the program's other processes. It is thread-safe.

    `members` returns the group's members, and `own` returns this process's member id. `key` signs the queries if the
    listeners require logins. `trust` creates the TLS context that verifies the other processes' certificates.
    """

    def __init__(
        self,
        members: Callable[[], Sequence[MemberDescription]],
        own: Callable[[], str],
        key: QueryKey | None = None,
        trust: Callable[[], ssl.SSLContext] = lambda: trusting(None),
    ) -> None:
        self._key = key
        self._trust = trust
        self._tls: ssl.SSLContext | None = None
        self._members = members
        self.own = own
        self._lock = Lock()
        self._known: list[MemberDescription] = []
        self._known_until_s = 0.0

    def shares(self, topic: str, partitions: Iterable[int], path: str) -> list[QueryResponse]:
        """Query the processes that own these partitions. Raise RestError (503) if one does not respond."""
        wanted = list(partitions)
        owners = [member for member in self._others() if any(member.reads(topic, number) for number in wanted)]
        return [self._ask(member, path) for member in owners]

    def require_peer(self, request: RestRequest) -> None:
        """Raise RestError (403) if logins are required and no process of the program has signed this request."""
        signature = request.headers.get(_SIGNATURE, "")
        if self._key is not None and not self._key.is_valid(signature, self.own(), request.target):
            raise RestError(403, "only the program's own processes may use this route")

    def _others(self) -> list[MemberDescription]:
        """Return the other members of the group, from a briefly cached description."""
        with self._lock:
            if time.monotonic() > self._known_until_s:
                try:
                    self._known = [member for member in self._members() if member.id != self.own()]
                except MoldauError as error:
                    raise RestError(503, f"cannot discover the program's other processes: {error}") from None
                self._known_until_s = time.monotonic() + _KNOWN_S
            return self._known

    def _ask(self, member: MemberDescription, path: str) -> QueryResponse:
        """Send a query to another process and return its response. Raise RestError if that fails."""
        address = member.client_id.rpartition("@")[2]
        if "@" not in member.client_id or not address:
            raise RestError(503, f"the process at {member.host} holds part of this table but serves no queries")
        headers = {"Host": "localhost"}  # every listener accepts this host name
        if self._key is not None:
            headers[_SIGNATURE] = self._key.sign(member.id, path)
        try:
            tls = self._tls_context() if address.startswith(_HTTPS) else None
            client = HttpClient(*split_address(address), tls, timeout_s=_TIMEOUT_S, response_max=_RESPONSE_MAX)
            status, content, _ = client.request("GET", path, None, headers)
            if status == 200:
                response = _response_decoder.decode(content)
                if response.member == member.id:
                    return response
            elif status == 400:
                raise RestError(400, msgspec.json.decode(content)["message"])
            elif status == 403 and self._key is None:
                raise RestError(503, f"the process at {member.host} requires logins: start every process with --login")
            reason = f"HTTP {status}" if status != 200 else "another process listens there"
        except (HttpFailure, msgspec.MsgspecError, InvalidAddress, ConfigError) as error:
            reason = str(error) or type(error).__name__
        raise RestError(
            503,
            f"the process at {member.host} holds part of this table, but the query to {address} failed: {reason}. "
            "Start each process with an address that the others reach: --http HOST:PORT, or application.server",
        )

    def _tls_context(self) -> ssl.SSLContext:
        context = self._tls = self._tls or self._trust()
        return context
