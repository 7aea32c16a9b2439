"""All connections of a broker: who is let in, what they share, and who is ended for being silent."""

from __future__ import annotations

import asyncio
import errno
import logging
import socket
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from moldau.core.base import descriptors
from moldau.core.base.errors import StorageError
from moldau.core.base.options import INT_MAX
from moldau.core.base.workers import Worker
from moldau.core.metadata.image import QuotaEntity
from moldau.core.net.receive import Budget, ReceivePool
from moldau.core.server.peer import Services
from moldau.core.server.quotas import ClientQuotas
from moldau.core.server.registry import Table

if TYPE_CHECKING:
    from moldau.core.server.config import Endpoint

log = logging.getLogger("moldau.server")

REFUSAL_LOG_INTERVAL_MS = 10_000
EVERY_ADDRESS = ("", "::")  # also those of IPv4, as for Apache Kafka: a socket of Python's loops has one family
# Every connection is looked at within so many ticks, so that ten thousand do not hold up the loop at once.
TICKS_PER_SWEEP = 5
CHECKED_PER_TICK_MIN = 250


class Member(Protocol):
    """What is asked of one connection (`session.Session`)."""

    peer_host: str
    listener_name: str

    @property
    def held_bytes(self) -> int:
        """Bytes of its answers that wait in memory."""

    @property
    def has_unsent_answers(self) -> bool:
        """Answers were given that the peer has not taken."""

    def overdue(self, now_ms: int) -> str:
        """Why it has to end; empty when it may stay."""

    def quiesce(self) -> None:
        """Decide nothing more."""

    def drop(self) -> None:
        """End at once."""

    def close(self) -> None:
        """End in order."""


# The protocol object of a new connection, and the listener's name it came by.
SessionMaker = Callable[["Connections", str], asyncio.BaseProtocol]


class Connections:
    """Shared by every session: buffers, budgets, limits, the table of endpoints."""

    __slots__ = (
        "_by_host",
        "_client_quotas",
        "_descriptor_limit",
        "_listeners",
        "_refusal_log_due_ms",
        "_relieving",
        "_servers",
        "_sessions",
        "_unchecked",
        "accepted",
        "answer_bytes_max",
        "answers_max",
        "cold_reads",
        "now_ms",
        "pool",
        "quiescing",
        "refused",
        "requests",
        "send_budget",
        "services",
        "table",
    )

    def __init__(self, services: Services, table: Table, cold_reads: Worker, quotas: ClientQuotas) -> None:
        config = services.config
        self.services = services
        self.table = table
        self.cold_reads = cold_reads
        self.pool = ReceivePool(Budget(config.receive_budget_bytes), config.socket_request_max_bytes)
        self.send_budget = Budget(config.send_budget_bytes)
        self.send_budget.on_exceeded = self._budget_exceeded
        self.answers_max = config.pipeline_max_answers
        self.answer_bytes_max = config.pipeline_max_bytes
        self.now_ms = services.clock.monotonic_ms()
        self.quiescing = False  # the broker stops: nothing more is decided
        self._client_quotas = quotas
        self._sessions: set[Member] = set()
        self._by_host: dict[str, int] = {}
        self._descriptor_limit = descriptors.soft_limit()
        self._servers: list[asyncio.Server] = []
        self._listeners: list[str] = []
        self._refusal_log_due_ms = self.now_ms
        self._relieving = False
        self._unchecked: list[Member] = []
        self.accepted = 0
        self.refused = 0
        self.requests = 0  # that came so far

    @property
    def count(self) -> int:
        return len(self._sessions)

    def by_listener(self) -> dict[str, int]:
        """How many are open, by the listener they came by; 0 where nobody did."""
        open_by = Counter(session.listener_name for session in self._sessions)
        return dict.fromkeys(self._listeners, 0) | open_by

    # -- listeners

    async def listen(self, endpoint: Endpoint, make_session: SessionMaker, *, shared: bool = False) -> int:
        """Accept connections at `endpoint`; returns the port (the kernel's choice when 0 was asked).

        `shared`: other processes of this user listen there, too, and the kernel gives each connection to one of them.
        """
        server = await self.services.loop.create_server(
            lambda: make_session(self, endpoint.name),
            None if endpoint.host in EVERY_ADDRESS else endpoint.host,
            endpoint.port,
            reuse_port=shared or None,
            backlog=min(
                self.services.config.socket_listen_backlog_size, descriptors.accepted_at_once(descriptors.soft_limit())
            ),
        )
        for listener in server.sockets:
            _without_pacing(listener)
        self._servers.append(server)
        self._listeners.append(endpoint.name)
        port: int = server.sockets[0].getsockname()[1]
        return port

    def stop_listening(self) -> None:
        """Take no new connections; those that are here go on."""
        for server in self._servers:
            server.close()
        self._servers.clear()

    # -- members

    def admit(self, session: Member, descriptor: int = 0) -> bool:
        """Let a new connection in, unless a limit is reached: of connections, or of descriptors (its own is given)."""
        config = self.services.config
        host = session.peer_host
        from_host = self._by_host.get(host, 0)
        quotas = self.services.quotas
        if quotas is not None and not quotas.may_connect(host, self.services.clock.monotonic_ms()):
            self.refused += 1
            self._log_refused(host, "its connection_creation_rate is reached")
            return False
        scarce = not descriptors.admits_connection(
            self._descriptor_limit, descriptor, len(self._sessions), config.reserved_descriptors
        )
        if scarce or len(self._sessions) >= config.max_connections or from_host >= config.max_connections_per_ip:
            self.refused += 1
            self._log_refused(host, "few descriptors are left (see ulimit -n)" if scarce else "the limit is reached")
            return False
        self.accepted += 1
        self._sessions.add(session)
        self._by_host[host] = from_host + 1
        return True

    def connection_delay_ms(self) -> int:
        """How long a connection that was let in is not to be read from, since too many came at once."""
        limit = self.services.config.connections_per_second
        if limit == INT_MAX:
            return 0
        return self._client_quotas.connected(max(limit, 1), self.services.clock.monotonic_ms())

    def limit_clients(self, quotas: Mapping[QuotaEntity, Mapping[str, float]]) -> None:
        """Other quotas count from now on."""
        there = self._client_quotas.take_over(quotas)
        self.services.quotas = self._client_quotas if there else None

    def serialize_requests(self, wanted: bool) -> None:
        """Whether a connection's next request waits for the answer to its last one, as Kafka's always do."""
        self.answers_max = 0 if wanted else self.services.config.pipeline_max_answers

    def remove(self, session: Member) -> None:
        """A connection that was let in is gone."""
        self._sessions.discard(session)
        left = self._by_host[session.peer_host] - 1
        if left:
            self._by_host[session.peer_host] = left
        else:
            del self._by_host[session.peer_host]

    def _log_refused(self, host: str, why: str) -> None:
        if self.now_ms >= self._refusal_log_due_ms:
            self._refusal_log_due_ms = self.now_ms + REFUSAL_LOG_INTERVAL_MS
            log.warning("refused a connection from %s: %d are open, %s", host, len(self._sessions), why)

    # -- memory

    def _budget_exceeded(self) -> None:
        """Answers that nobody takes use up their budget: relieve it once this turn of the loop is over."""
        if not self._relieving:
            self._relieving = True
            self.services.loop.call_soon(self._relieve)

    def _relieve(self) -> None:
        """End those who hold the most, so that all others are served on."""
        self._relieving = False
        while self.send_budget.exceeded and self._sessions:
            session = max(self._sessions, key=_held_bytes)
            if not session.held_bytes:
                break
            log.warning("closing %s: %d bytes of answers wait for it", session.peer_host, session.held_bytes)
            session.drop()

    # -- time

    def tick(self, now_ms: int) -> None:
        """End connections whose half-sent request stalls, and those silent for too long."""
        self.now_ms = now_ms
        if self.send_budget.exceeded:
            self._budget_exceeded()
        if not self._unchecked:
            self._unchecked = list(self._sessions)
        for _ in range(min(len(self._unchecked), max(CHECKED_PER_TICK_MIN, len(self._sessions) // TICKS_PER_SWEEP))):
            session = self._unchecked.pop()
            why = session.overdue(now_ms) if session in self._sessions else ""
            if why:
                log.info("closing %s: %s", session.peer_host, why)
                session.close()

    # -- ends

    def quiesce(self) -> None:
        """Read no more requests; what was decided is still answered."""
        self.quiescing = True
        for session in self._sessions:
            session.quiesce()

    @property
    def has_unsent_answers(self) -> bool:
        """Some peer has not taken its answers yet."""
        return any(session.has_unsent_answers for session in self._sessions)

    def close(self) -> None:
        """End every connection."""
        for session in list(self._sessions):
            session.close()


def _held_bytes(session: Member) -> int:
    return session.held_bytes


def cannot_listen(endpoint: Endpoint, error: OSError | UnicodeError) -> StorageError:
    """What to tell who asked for an endpoint that cannot be opened."""
    why = getattr(error, "strerror", None) or str(error)
    if getattr(error, "errno", None) == errno.EADDRINUSE:
        why = "another process listens there; stop it, or choose another port"
    return StorageError(f"cannot listen on {endpoint}: {why}")


def _without_pacing(listener: socket.socket) -> None:
    """Nothing is lost on the way to a client on this machine, so no rate has to be found out.

    Where the system's choice is BBR, its timers took a sixth of what consumers got. Connections do as their listener.
    """
    host = str(listener.getsockname()[0])
    if hasattr(socket, "TCP_CONGESTION") and (host.startswith("127.") or host == "::1"):
        with suppress(OSError):
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")
