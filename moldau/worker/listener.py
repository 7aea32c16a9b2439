"""Connect workers, stream programs and projections listen on 127.0.0.1 without a login by default.

- `--certificate PATH` turns on HTTPS. The path is a PEM file with key and certificate, or a directory with `tls.key`
  and `tls.crt`. Renewed files are used without a restart.
- `--login` makes callers log in as users of the cluster: with Basic for PLAIN and SCRAM, or Bearer for OAUTHBEARER. The
  process itself must connect with SASL.
- `--name HOST` adds a host name that callers may use without `--login`, besides addresses and the machine's name. Other
  names are rejected, to prevent DNS rebinding.

A listener that other machines can reach prints a warning if it has no login, or a login without TLS.

`/health` and `/metrics` need no login, so that probes and Prometheus keep working. With `--login`, an anonymous caller
gets only totals, because labels name topics and connectors. For the labels, let Prometheus log in as a user with
`describe on cluster`. A projection's `/status` needs `describe` on the event store's topic, and its error messages need
`read`.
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
from moldau.worker.rest import JSON_DEPTH_MAX, RestRoute

if TYPE_CHECKING:
    from moldau.worker.rest_server import RestServer

logger = logging.getLogger("moldau.worker")


@dataclass(frozen=True, slots=True)
class ListenerSecurity:
    """`certificate`: for https, a PEM file with key and certificate, or a directory with tls.key and tls.crt.

    `login`: whether callers log in as users of the cluster. `names`: accepted host names, if they do not.
    `key_password`: by default the connection's `ssl.key.password`.
    """

    certificate: str = ""
    login: bool = False
    names: Sequence[str] = ()
    key_password: str = ""

    def over(self, settings: ListenerSecurity) -> ListenerSecurity:
        """These options, from the command line, on top of those from settings."""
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
) -> RestServer:
    """A server that is ready to `start`. Raises ConfigError, and CannotListen.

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
        server = RestServer(host, port, routes, names=names, tls=tls, json_depth_max=json_depth_max)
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
