"""Runs the TLS listeners: accepts connections, limits handshakes, and reloads certificates.

A reload does not affect open connections. If a new file is invalid, the listener keeps its old certificate.

When too many handshakes are open, the oldest is closed, so that unfinished handshakes cannot lock out other clients. A
handshake counts as a connection from its start.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Callable, Mapping

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import MS_PER_DAY
from moldau.core.config.tls_config import TlsLimits, TlsSettings
from moldau.core.net.tls_send_queue import TlsBuffers
from moldau.core.net.tls_transport import CLIENT_DISCONNECTED, TlsAcceptor, TlsTransport
from moldau.core.server.authentication.tls_context import files_of, make_context, read
from moldau.core.server.network.connections import REJECTION_LOG_INTERVAL_MS, ConnectionManager, SessionFactory
from moldau.core.server.network.session import ClientSession
from moldau.security.tenants.tenant import USER_SEPARATOR
from moldau.security.tls import x509
from moldau.security.tls.principal_mapping import NoRuleMatches, SslPrincipalMapper
from moldau.security.tls.reloading import file_stamps

log = logging.getLogger("moldau.server")

WARN_DAYS = 30  # a daily warning starts this many days before a certificate expires


class PendingHandshakes:
    """The connections with an unfinished handshake, oldest first."""

    def __init__(self, clock: Clock, limits: TlsLimits) -> None:
        self._clock = clock
        self._limits = limits
        self._since: dict[TlsTransport, int] = {}
        self._log_due_ms = 0
        self.done = 0
        self.failed = 0

    def __len__(self) -> int:
        return len(self._since)

    def began(self, transport: TlsTransport) -> None:
        """Track a new handshake, dropping the oldest if there are too many."""
        self._since[transport] = self._clock.monotonic_ms()
        if len(self._since) > self._limits.handshakes_max:
            oldest = next(iter(self._since))
            # Remove the entry now. The connection closes only later, and more connections may arrive before then.
            del self._since[oldest]
            oldest.abort()

    def ended(self, transport: TlsTransport, host: str, problem: str) -> None:
        """Record a handshake's outcome. Logging of failures is rate-limited."""
        self._since.pop(transport, None)
        if not problem:
            self.done += 1
            return
        self.failed += 1
        now_ms = self._clock.monotonic_ms()
        if problem != CLIENT_DISCONNECTED and now_ms >= self._log_due_ms:
            self._log_due_ms = now_ms + REJECTION_LOG_INTERVAL_MS
            log.info("TLS handshake with %s failed: %s (%d failures so far)", host, problem, self.failed)

    def tick(self, now_ms: int) -> None:
        """Abort handshakes that have timed out."""
        for transport, since_ms in list(self._since.items()):
            if now_ms - since_ms <= self._limits.handshake_timeout_ms:
                break
            transport.abort()


class TlsListener:
    """One listener's TLS context, which can be reloaded.

    `ends_at` is the earliest expiry in its certificate chain, in seconds since 1970.
    """

    def __init__(self, name: str, settings: TlsSettings) -> None:
        """Load the listener's keys and certificates. Raise ConfigError if they are unusable."""
        self.name = name
        self.settings = settings
        self._rules = SslPrincipalMapper(settings.principal_rules) if settings.identifies else None
        self._tenant_rules = SslPrincipalMapper(settings.tenant_rules) if settings.tenant_rules else None
        self.context: ssl.SSLContext
        self.ends_at = 0
        self._seen: object = None
        self.load(settings)

    def load(self, settings: TlsSettings) -> None:
        """Load keys and certificates. If they are unusable, keep the old context and raise ConfigError."""
        # Take the fingerprints before reading the files, so that the next check notices a concurrent change.
        self._seen = _file_fingerprints(settings)
        try:
            own = read(settings.own)
            context = make_context(settings, own, read(settings.trusted))
            ends_at = min(certificate.ends_at for certificate in x509.in_pem(own))
        except (ConfigError, ValueError) as error:
            raise ConfigError(f"listener {self.name}: {error}") from None
        self.settings = settings
        self.context = context
        self.ends_at = ends_at

    def reload(self, *, changed_only: bool) -> None:
        if changed_only and self._seen == _file_fingerprints(self.settings):
            return
        try:
            self.load(self.settings)
        except ConfigError as error:
            log.error("%s; keeping the current keys and certificates", error)
        else:
            log.info("listener %s reloaded its keys and certificates", self.name)

    @property
    def identifies(self) -> bool:
        """Whether client certificates determine the principal."""
        return self._rules is not None

    def principal(self, connection: ssl.SSLObject) -> tuple[str, str | None] | None:
        """Return the principal and tenant from the client's certificate, or None if no certificate is used.

        Raise PermissionError if the certificate maps to no user.
        """
        if self._rules is None or (der := connection.getpeercert(binary_form=True)) is None:
            return None
        try:
            subject = x509.certificate(der).subject
            user = self._rules.user(subject)
            tenant = None if self._tenant_rules is None else self._tenant_rules.tenant(subject)
            return f"User:{tenant}{USER_SEPARATOR}{user}" if tenant else f"User:{user}", tenant
        except (NoRuleMatches, ValueError) as error:
            raise PermissionError(str(error)) from None


class TlsListeners:
    """All TLS listeners of a node, and their unfinished handshakes."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, clock: Clock, limits: TlsLimits, settings: Mapping[str, TlsSettings]
    ) -> None:
        """Load the keys and certificates of all listeners. Raise ConfigError if any are unusable."""
        self._loop = loop
        self._clock = clock
        self._limits = limits
        self._scratch = TlsBuffers()
        self._look_due_ms = 0
        self._warn_due_ms = 0
        self.handshakes = PendingHandshakes(clock, limits)
        self.listeners = {name: TlsListener(name, tls) for name, tls in settings.items()}

    # -- connections

    def secured(self, make_session: Callable[[ConnectionManager, str], ClientSession]) -> SessionFactory:
        """Wrap a session factory in TLS."""
        return lambda connections, name: TlsAcceptor(
            lambda accepted: self._accept(accepted, self.listeners[name], make_session(connections, name))
        )

    def _accept(self, accepted: socket.socket, listener: TlsListener, session: ClientSession) -> None:
        """Start the TLS handshake on an accepted socket, and pass the client's identity to its session."""
        transport = TlsTransport(self._loop, accepted, listener.context, session, self._scratch, session.missing)

        def settled(problem: str) -> None:
            """Record the result of a TLS handshake. On success, pass the client's identity to its session."""
            self.handshakes.ended(transport, session.peer_host, problem)
            if problem:
                if listener.identifies and problem != CLIENT_DISCONNECTED:  # a port probe is not a failed login
                    session.login.certificate_rejected(f"the TLS handshake failed: {problem}")
                return
            try:
                ends_ms = self._certificate_end_ms(transport.tls)
                who = listener.principal(transport.tls)
            except PermissionError as error:
                session.login.certificate_rejected(str(error))
                raise
            session.handshake_succeeded(ends_ms, *who or ())

        session.connection_made(transport)  # type: ignore[arg-type]
        if not transport.is_closing():
            self.handshakes.began(transport)
            transport.begin(settled)

    def _certificate_end_ms(self, connection: ssl.SSLObject) -> int:
        """Return when the client's certificate expires, or 0 if there is none.

        Raise PermissionError if it is malformed or has already expired.
        """
        der = connection.getpeercert(binary_form=True)
        try:
            ends_ms = 0 if der is None else x509.certificate(der).ends_at * 1000
        except ValueError as error:
            raise PermissionError(str(error)) from None
        # Check the expiry here, because OpenSSL does not check it for a resumed TLS session.
        if ends_ms and self._clock.wall_ms() > ends_ms:
            raise PermissionError("the client certificate has expired")
        return ends_ms

    # -- keys and certificates

    def problem(self, settings: Mapping[str, TlsSettings]) -> str | None:
        """Try loading changed TLS settings without applying them, and return the error message or None."""
        try:
            for name, tls in settings.items():
                if name in self.listeners and tls != self.listeners[name].settings:
                    TlsListener(name, tls)
        except ConfigError as error:
            return str(error)
        return None

    def load(self, settings: Mapping[str, TlsSettings]) -> None:
        """Apply dynamically changed settings."""
        for name, listener in self.listeners.items():
            if name in settings and settings[name] != listener.settings:
                try:
                    listener.load(settings[name])
                except ConfigError as error:
                    log.error("%s; keeping the current TLS settings", error)
                else:
                    log.info("listener %s applied new TLS settings", name)

    def reload(self) -> None:
        """Reload all files, even if they seem unchanged."""
        for listener in self.listeners.values():
            listener.reload(changed_only=False)

    def tick(self, now_ms: int) -> None:
        """Time out handshakes, reload changed files, and warn about expiring certificates."""
        if self.handshakes:
            self.handshakes.tick(now_ms)
        if self.listeners and now_ms >= self._look_due_ms:
            self._look_due_ms = now_ms + self._limits.look_interval_ms
            for listener in self.listeners.values():
                listener.reload(changed_only=True)
            if now_ms >= self._warn_due_ms:
                self._warn_due_ms = now_ms + MS_PER_DAY
                self._warn()

    def _warn(self) -> None:
        """Log each listener certificate that has expired or will expire soon."""
        for listener in self.listeners.values():
            days = (listener.ends_at * 1000 - self._clock.wall_ms()) // MS_PER_DAY
            if days < 0:
                log.error("the certificate of listener %s has expired: clients will reject it", listener.name)
            elif days < WARN_DAYS:
                log.warning("the certificate of listener %s expires in %d days", listener.name, days)


def _file_fingerprints(settings: TlsSettings) -> list[object]:
    return file_stamps((*files_of(settings.own), *files_of(settings.trusted)))
