"""Forwards queries between a program's processes, so that any of them can serve a whole table.

A process advertises its HTTP address after the last "@" of its consumer's client id. Any Kafka broker returns that id
in the group's description, and forgets it when the member leaves.

    client.id  moldau@10.0.0.5:8084, or moldau@https://pages-0.example:8084

Anyone who may join the group can advertise an address, so processes never send each other a password. The process that
receives a query checks the user's permission, and signs its own requests; see `query_key`. Whoever can read the signing
key can therefore read every table of the program.

A query that waits occupies a slot of the HTTP listener. Only `WAITING_MAX` queries may wait for the same process, and
as many for a rebalance. The listener has several times as many slots, so a frozen process cannot use them all up.
"""

from __future__ import annotations

import math
import socket
import ssl
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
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
from moldau.worker.rest import REQUESTS_MAX, RestError, RestRequest

WAITING_MAX = REQUESTS_MAX
LISTENER_REQUESTS_MAX = 8 * WAITING_MAX

_TIMEOUT_S = 10.0
_RETRY_S = 0.1  # how often a waiting query looks for the new owners of its partitions
_KNOWN_S = 1.0  # how long the list of group members is cached
_RESPONSE_MAX = 64 << 20

_ANYWHERE = ("0.0.0.0", "::")
_HTTPS = "https://"
_SIGNATURE = "Moldau-Query-Signature"
_REBALANCE = ""  # stands for a rebalance, where a member id says what a query waits for
_ADDRESS_ADVICE = "each process with an address that the others reach: --http HOST:PORT, or application.server"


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
    `wait_s` is how long a query may wait for a rebalance.
    """

    def __init__(
        self,
        members: Callable[[], Sequence[MemberDescription]],
        own: Callable[[], str],
        key: QueryKey | None = None,
        trust: Callable[[], ssl.SSLContext] = lambda: trusting({}),
        wait_s: float = 0.0,
    ) -> None:
        self.wait_s = wait_s
        self._key = key
        self._trust = trust
        self._tls: ssl.SSLContext | None = None
        self._members = members
        self.own = own
        self._lock = Lock()
        self._known: list[MemberDescription] = []
        self._known_since_s = -math.inf
        self._known_for_s = _KNOWN_S
        self._waiting = Counter[str]()  # the number of queries, by what they wait for
        self._waiting_lock = Lock()  # separate from `_lock`, which is held during requests to the cluster

    def shares(self, topic: str, partitions: Iterable[int], path: str) -> list[QueryResponse]:
        """Query the processes that own these partitions. Raise RestError (503) if one does not respond."""
        wanted = list(partitions)
        owners = [member for member in self._others() if any(member.reads(topic, number) for number in wanted)]
        responses = []
        for member in owners:
            with self._waiting_for(member.id) as may_wait:
                if not may_wait:
                    raise _unavailable(member, f"has not responded to {WAITING_MAX} earlier queries; retry in a moment")
                responses.append(self._ask(member, path))
        return responses

    def await_rebalance(self, is_over: Callable[[], bool], deadline_s: float) -> bool:
        """Wait until `is_over` returns true, and return whether it did so before the monotonic time `deadline_s`.

        Return False at once if too many queries are waiting already.
        """
        with self._waiting_for(_REBALANCE) as may_wait:
            while may_wait and (left_s := deadline_s - time.monotonic()) > 0:
                time.sleep(min(left_s, _RETRY_S))
                self._known_for_s = _RETRY_S
                if is_over():
                    return True
        return False

    def require_peer(self, request: RestRequest) -> None:
        """Raise RestError (403) if logins are required and no process of the program has signed this request."""
        signature = request.headers.get(_SIGNATURE, "")
        if self._key is not None and not self._key.is_valid(signature, self.own(), request.target):
            raise RestError(403, "only the program's own processes may use this route")

    @contextmanager
    def _waiting_for(self, awaited: str) -> Iterator[bool]:
        """Count a query that waits for a member or a rebalance, and yield whether it is within the limit."""
        with self._waiting_lock:
            self._waiting[awaited] += 1
            may_wait = self._waiting[awaited] <= WAITING_MAX
        try:
            yield may_wait
        finally:
            with self._waiting_lock:
                self._waiting -= Counter([awaited])  # this also forgets the members that no query waits for

    def _others(self) -> list[MemberDescription]:
        """Return the other members of the group, from a briefly cached description."""
        with self._lock:
            if time.monotonic() > self._known_since_s + self._known_for_s:
                try:
                    self._known = _with_assignments(self._members(), self._known)
                except MoldauError as error:
                    raise RestError(503, f"cannot discover the program's other processes: {error}") from None
                self._known_since_s = time.monotonic()
                self._known_for_s = _KNOWN_S
            own = self.own()
            return [member for member in self._known if member.id != own]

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
            if status == 400:
                raise RestError(400, msgspec.json.decode(content)["message"])
            response = _response_decoder.decode(content) if status == 200 else None
        except HttpFailure as error:
            advice = "It may be stopping, frozen or overloaded: retry in a moment"
            if not error.was_sent:
                advice = f"It may have stopped: retry in a moment. If the error lasts, start {_ADDRESS_ADVICE}"
            raise _failed(member, address, f"{error}. {advice}") from None
        except (msgspec.MsgspecError, InvalidAddress, ConfigError) as error:
            raise _failed(member, address, f"{str(error) or type(error).__name__}. Start {_ADDRESS_ADVICE}") from None
        if response is not None and response.member == member.id:
            return response
        # A process has no member id while it leaves or rejoins its group.
        if status == 503 or (response is not None and not response.member):
            raise _unavailable(member, "is in a rebalance; retry in a moment")
        if status == 403 and self._key is None:
            raise RestError(503, f"the process at {member.host} requires logins: start every process with --login")
        if status == 403:  # a signature is valid only for the member id that the group has listed
            raise _failed(
                member, address, "it has rejected the signature, as it does after a restart; retry in a moment"
            )
        if status == 404:
            reason = "it does not know the table. If it runs another version of the program, retry after the deployment"
            raise _failed(member, address, f"{reason}. Otherwise start {_ADDRESS_ADVICE}")
        reason = f"HTTP {status}" if response is None else "another process listens there"
        raise _failed(member, address, f"{reason}. Start {_ADDRESS_ADVICE}. After a restart, just retry in a moment")

    def _tls_context(self) -> ssl.SSLContext:
        context = self._tls = self._tls or self._trust()
        return context


def _unavailable(member: MemberDescription, problem: str) -> RestError:
    return RestError(503, f"the process at {member.host} holds part of this table, but {problem}")


def _failed(member: MemberDescription, address: str, reason: str) -> RestError:
    return _unavailable(member, f"the query to {address} failed: {reason}")


def _with_assignments(
    members: Sequence[MemberDescription], earlier: Sequence[MemberDescription]
) -> list[MemberDescription]:
    """Return the members, with their earlier assignments if the broker has reported none.

    Some brokers omit all assignments during a rebalance, although most partitions stay with their owners. An outdated
    assignment is harmless, because each response lists the partitions that it covers.
    """
    if any(member.assignment for member in members):
        return list(members)
    assignments = {member.id: member.assignment for member in earlier}
    return [replace(member, assignment=assignments.get(member.id, ())) for member in members]
