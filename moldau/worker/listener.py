"""Opens the HTTP listener of a Connect worker, stream program or projection, with optional TLS and logins.

Logins are checked at the broker, so they require a SASL connection. Without logins, only known host names are accepted,
to prevent DNS rebinding. A listener that other machines can reach logs a warning if it has no login, or a login without
TLS.
"""

from __future__ import annotations

import ipaddress
import logging
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from moldau.client.config import Connection, split_address
from moldau.core.base.errors import ConfigError
from moldau.worker.access import guarded
from moldau.worker.authentication import BrokerAuthenticator, uses_sasl
from moldau.worker.certificate import ReloadingCertificate
from moldau.worker.rest import JSON_DEPTH_MAX, REQUESTS_MAX, RestRoute

if TYPE_CHECKING:
    from moldau.worker.rest_server import RestServer

logger = logging.getLogger("moldau.worker")


@dataclass(frozen=True, slots=True)
class ListenerSecurity:
    """The TLS and login options of an HTTP listener.

    `certificate` is a PEM file with the key and the certificate, or a directory with tls.key and tls.crt.
    `key_password` defaults to the connection's `ssl.key.password`. `login` makes callers log in as users of the
    cluster. `names` lists further host names to accept when there is no login.
    """

    certificate: str = ""
    login: bool = False
    names: Sequence[str] = ()
    key_password: str = ""

    def over(self, settings: ListenerSecurity) -> ListenerSecurity:
        """Merge these command-line options with `settings`. The command line takes precedence."""
        return ListenerSecurity(
            self.certificate or settings.certificate,
            self.login or settings.login,
            (*self.names, *settings.names),
            self.key_password or settings.key_password,
        )


class CannotListen(OSError):
    """The HTTP address, which is in `filename`, cannot be bound."""

    def __str__(self) -> str:
        return f"cannot listen on {self.filename}: {self.strerror}; --http HOST:PORT selects another address"


def open_listener(
    host: str,
    port: int,
    routes: Sequence[RestRoute],
    connection: Connection,
    security: ListenerSecurity,
    *,
    exposure: str,
    json_depth_max: int = JSON_DEPTH_MAX,
    requests_max: int = REQUESTS_MAX,
) -> RestServer:
    """Return an HTTP server that is bound and ready to `start`.

    Raise ConfigError for invalid security options, and CannotListen if the address cannot be bound.

    `exposure` completes the warning "anyone who reaches it can ...". For the routes' rules see `moldau.worker.access`.
    """
    from moldau.worker.rest_server import RestServer

    if security.login:
        if not uses_sasl(connection):
            raise ConfigError(
                "--login checks users at the broker, but this process connects without SASL: set security.protocol to "
                "SASL_SSL or SASL_PLAINTEXT, or run without logins"
            )
        routes = guarded(routes, BrokerAuthenticator(connection).log_in)
    key_password = security.key_password or connection.settings.get("ssl.key.password", "")
    tls = ReloadingCertificate(security.certificate, key_password).context if security.certificate else None
    names = ["*"] if security.login else security.names
    try:
        server = RestServer(
            host, port, routes, names=names, tls=tls, json_depth_max=json_depth_max, requests_max=requests_max
        )
    except OSError as error:
        raise CannotListen(error.errno, error.strerror or str(error), f"{host}:{port}") from None
    if not is_loopback(split_address(server.address)[0]):
        if not security.login:
            logger.warning("warning: %s has no login: anyone who reaches it can %s. Add --login", server.url, exposure)
        elif tls is None:
            logger.warning("warning: %s receives passwords without encryption. Add --certificate PATH", server.url)
    return server


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
