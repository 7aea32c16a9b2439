"""Checks a user's login at the broker, and works out what that user's query process needs to access."""

from __future__ import annotations

import os
import ssl
import time
import zoneinfo
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from moldau.client.admin.tenancy import own_tenant
from moldau.client.config import Connection, split_address
from moldau.client.net.authentication import mechanism_of
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.http_client import parse_base_url
from moldau.client.net.tls_files import inline_pem_files, tls_files, with_current_pem
from moldau.client.net.user_logins import TOKEN
from moldau.client.pipeline.failed_feeds import FEEDS_DIR
from moldau.sql.service.sandbox import Access

RECHECK_S = 15.0
_DNS_PORT = 53
_RESOLVER_FILES = ("/etc/hosts", "/etc/resolv.conf", "/etc/nsswitch.conf", "/etc/host.conf", "/etc/gai.conf")


@dataclass(frozen=True, slots=True)
class ProcessLogin:
    """Everything that a query process is bound to. Two queries share a process only if all fields are equal."""

    user: str
    bootstrap: str
    settings: dict[str, str] = field(repr=False)
    timeout_s: float
    registry: str
    tenant: str
    access: Access

    @property
    def owner(self) -> str:
        """The tenant or user whose share of the query slots this login uses. It is empty without a SASL login."""
        if self.tenant:
            return f"{self.tenant}/"
        return self.user if "sasl.password" in self.settings else ""


class QueryLogin:
    """A user's login for SQL queries.

    `programs` has the URLs of the stream programs that the user's queries may read.
    """

    def __init__(self, connection: Connection, user: str, registry: str = "", programs: Sequence[str] = ()) -> None:
        self.user = user
        self.latest: ProcessLogin | None = None
        self.connection = connection
        self._registry = registry
        self._due_s = 0.0
        self._ports = {_DNS_PORT, *(parse_base_url(url, "an address").port for url in (registry, *programs) if url)}
        self._ports.update(split_address(server)[1] for server in connection.bootstrap.split(","))

    @property
    def token(self) -> str:
        """The access token with which the user logs in, or ""."""
        settings = self.connection.settings
        return settings.get("sasl.password", "") if mechanism_of(settings) == TOKEN else ""

    def checked(self, now_s: Callable[[], float] = time.monotonic) -> ProcessLogin:
        """Return the login for a query process. Log in at the broker again if the last check is RECHECK_S old.

        A query process keeps its broker connections open. Without this check, a changed password would keep working.
        Raise LoginFailed or KafkaError if the broker rejects the login, and Unreachable if no broker responds.
        """
        connection = self.connection
        password = connection.settings.get("sasl.password")  # it changes when the console refreshes an access token
        if self.latest is None or now_s() >= self._due_s or self.latest.settings.get("sasl.password") != password:
            with BrokerPool(connection) as brokers:
                self._ports.update([port for _, port in brokers.nodes().values()])
                tenant = self.latest.tenant if self.latest else own_tenant(brokers)
            settings = with_current_pem(connection.settings)
            self.latest = ProcessLogin(
                self.user,
                connection.bootstrap,
                settings,
                connection.timeout_s,
                self._registry,
                tenant,
                self._access(),
            )
            self._due_s = now_s() + RECHECK_S
        return self.latest

    def _access(self) -> Access:
        """Return the files and ports that the user's query process needs, besides Python's libraries."""
        settings = self.connection.settings
        system_cas = ssl.get_default_verify_paths()
        # Leave out a properties file with inline certificates, because it may also hold the operator's password.
        certificates = set(tls_files(settings)) - set(inline_pem_files(settings).values())
        if feeds := os.environ.get(FEEDS_DIR):
            with suppress(OSError):  # the sandbox can allow only a directory that exists
                os.makedirs(feeds, 0o700, exist_ok=True)
        paths = (feeds, *certificates, system_cas.cafile, system_cas.capath, *_RESOLVER_FILES, *zoneinfo.TZPATH)
        files = {path: os.stat(path).st_ino for path in paths if path and os.path.exists(path)}
        return Access(files, sorted(self._ports))
