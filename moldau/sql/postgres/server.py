"""Accepts PostgreSQL clients, and serves each of them on its own thread.

These threads only wait and copy bytes. Query processes run the SQL and encode the rows.
"""

from __future__ import annotations

import logging
import secrets
import socket
import ssl
from collections.abc import Callable
from functools import partial
from threading import Event, Lock, Thread

from moldau.core.base.errors import MoldauError
from moldau.sql.postgres.backend import Backend
from moldau.sql.postgres.ended_logins import LoginWatch
from moldau.sql.postgres.protocol.channel import Channel
from moldau.sql.postgres.protocol.connection import Connection
from moldau.sql.postgres.protocol.errors import PostgresError, SqlState
from moldau.sql.postgres.protocol.job_runner import JobRunner
from moldau.sql.postgres.protocol.limits import PortLimits
from moldau.sql.postgres.protocol.login import ALPN_PROTOCOL, CANCEL_REQUEST, log_in, negotiate_encryption
from moldau.sql.postgres.protocol.messages import error_response
from moldau.sql.postgres.protocol.settings import DEFAULTS

log = logging.getLogger("moldau.sql")

_POLL_S = 0.2


class PostgresServer:
    """Serves the clients of a listening socket.

    `tls` returns the context for a client that asks for TLS. `defaults` has the settings with which a session starts.
    """

    def __init__(
        self,
        listener: socket.socket,
        backend: Backend,
        tls: Callable[[], ssl.SSLContext] | None = None,
        limits: PortLimits | None = None,
        defaults: dict[str, str] = DEFAULTS,
    ) -> None:
        self._listener = listener
        self._backend = backend
        self._tls = None if tls is None else partial(self._with_alpn, tls)
        self._alpn_context: ssl.SSLContext | None = None
        self._limits = limits or PortLimits()
        self._defaults = defaults
        self._stopped = Event()
        self._lock = Lock()
        self._threads: dict[Channel, Thread] = {}
        self._logged_in: dict[Channel, JobRunner] = {}

    def serve(self) -> None:
        """Accept clients until `stop` is called. Then disconnect all clients, and wait for their threads."""
        watch = LoginWatch(self._runners, self._backend)
        for loop in (watch.watch_tokens, watch.watch_passwords):
            Thread(target=loop, args=(self._stopped,), name="sql logins", daemon=True).start()
        self._listener.settimeout(_POLL_S)
        while not self._stopped.is_set():
            try:
                self._start(Channel(self._listener.accept()[0], self._limits.login_timeout_s))
            except TimeoutError:
                continue
            except OSError as error:
                log.warning("cannot accept a SQL client: %s", error)
                self._stopped.wait(_POLL_S)
        threads = self._threads.copy()
        for channel in threads:
            channel.end("terminating connection because the server is shutting down")
        for thread in threads.values():
            thread.join()

    def stop(self) -> None:
        """Make `serve` return. Any thread may call this method."""
        self._stopped.set()

    @property
    def is_stopping(self) -> bool:
        return self._stopped.is_set()

    def _start(self, channel: Channel) -> None:
        """Start a thread for a new client, or reject the client if too many others are logging in.

        Clients that have already logged in do not count here. A cancel request arrives on a new connection, and must be
        accepted even if the server is full.
        """
        with self._lock:
            if len(self._threads) - len(self._logged_in) < self._limits.connections_max:
                self._threads[channel] = Thread(target=self._run, args=(channel,), name="sql client", daemon=True)
                self._threads[channel].start()
                return
        error = PostgresError(SqlState.TOO_MANY_CONNECTIONS, "too many clients are logging in; try again")
        channel.close(error_response(error, "FATAL"))

    def _run(self, channel: Channel) -> None:
        """Serve one client until it leaves or has a fatal error."""
        last_message = b""
        try:
            code, fields = negotiate_encryption(channel, self._tls)
            if code == CANCEL_REQUEST:
                self._cancel(fields.take(8))
            else:
                client = log_in(channel, code, fields, self._backend, self._defaults)
                runner = JobRunner(channel, client, self._backend, self._runners)
                self._admit(channel, runner)
                Connection(channel, runner, self._limits).serve()
        except MoldauError as error:
            last_message = error_response(error, "FATAL")
        except OSError as error:
            log.debug("a SQL client's connection has ended: %s", error)
        finally:
            if channel.end_reason:
                last_message = error_response(PostgresError(SqlState.TERMINATED, channel.end_reason), "FATAL")
            channel.close(last_message)
            with self._lock:
                del self._threads[channel]
                self._logged_in.pop(channel, None)

    def _admit(self, channel: Channel, runner: JobRunner) -> None:
        """Count a logged-in connection. Raise PostgresError if the server, tenant or user has too many."""
        client = runner.client
        with self._lock:
            owners = [other.client.owner for other in self._logged_in.values()]
            for owner, count, limit in (
                ("server", len(owners), self._limits.connections_max),
                ("tenant" if client.tenant else "user", owners.count(client.owner), self._limits.user_connections_max),
            ):
                if count >= limit:
                    reason = f"this {owner} has reached the limit of {limit} connections; close one, or raise the limit"
                    raise PostgresError(SqlState.TOO_MANY_CONNECTIONS, reason)
            self._logged_in[channel] = runner
        channel.deadline_s = None

    def _cancel(self, key: bytes) -> None:
        for runner in self._runners():
            if secrets.compare_digest(runner.key, key):
                runner.cancelled.set()

    def _runners(self) -> list[JobRunner]:
        with self._lock:
            return list(self._logged_in.values())

    def _with_alpn(self, tls: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
        """Return the current TLS context with PostgreSQL's ALPN name. It is set once, before handshakes read it."""
        with self._lock:
            if (context := tls()) is not self._alpn_context:
                context.set_alpn_protocols([ALPN_PROTOCOL])
                self._alpn_context = context
        return context
