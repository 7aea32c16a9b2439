"""Runs a schema registry: starts and stops its topic reader, its leader election and its REST API.

Without SASL, the server accepts only requests that are addressed to an IP address or a known host name. This keeps web
pages from reaching the registry through a browser.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from moldau.client.config import Connection
from moldau.client.diagnostics import authorization_errors
from moldau.client.diagnostics.permission_check import RequiredAcl, require_permissions
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.http_client import service_cas
from moldau.core.base.errors import ConfigError
from moldau.registry.leader.election import LeaderElection
from moldau.registry.rest.auth import CLIENT_ID, allow_all
from moldau.registry.rest.routes import RegistryRestApi
from moldau.registry.store.topic import SchemasTopic, ensure_topic
from moldau.registry.tenants.decisions import TenantSchemaLimits
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.mirrored_schemas import MirroredSchemas
from moldau.worker.authentication import BrokerAuthenticator, uses_sasl
from moldau.worker.certificate import ReloadingCertificate
from moldau.worker.rest import JSON_DEPTH_MAX
from moldau.worker.rest_server import RestServer

TOPIC = "_schemas"
GROUP = "moldau-registry"
PORT = 8081
START_S = 120.0  # how long the start waits for the topic to be read


@dataclass(frozen=True, slots=True)
class RegistrySettings:
    """The settings of one registry.

    `address` is the URL by which other registries reach this one; by default it is derived from the listener. `names`
    lists the host names that are accepted when no login is required. `certificate` enables HTTPS. It is a PEM file with
    a key and its certificates, or a directory with tls.key and tls.crt.
    """

    host: str = "127.0.0.1"
    port: int = PORT
    address: str = ""
    topic: str = TOPIC
    group: str = GROUP
    names: Sequence[str] = ()
    certificate: str = ""
    json_depth_max: int = JSON_DEPTH_MAX
    tenant_limits: TenantSchemaLimits = field(default_factory=TenantSchemaLimits)


class RegistryServer:
    """A schema registry that serves requests from `start` until `close`."""

    def __init__(self, connection: Connection, settings: RegistrySettings) -> None:
        """Check the registry's ACLs, create its topic if necessary, and open the listener.

        Raise OSError if the port is unavailable, and ConfigError if the topic is unsuitable.
        """
        self.asks_for_login = uses_sasl(connection)
        rights = [
            RequiredAcl("read,describe-configs,create", authorization_errors.TOPIC, settings.topic),
            # Without the following ACLs, the registry still serves reads.
            RequiredAcl("write", authorization_errors.TOPIC, settings.topic, is_vital=False),
            RequiredAcl("read", authorization_errors.GROUP, settings.group, is_vital=False),
            RequiredAcl(
                "write", authorization_errors.TRANSACTIONAL_ID, f"{settings.group}-{settings.topic}", is_vital=False
            ),
        ]
        require_permissions(connection, rights)
        ensure_topic(connection, settings.topic)
        with BrokerPool(connection) as brokers:
            cluster_id = brokers.metadata().cluster_id or ""
        self._topic = SchemasTopic(connection, settings.topic)
        self.leadership = LeaderElection(connection, self._topic, settings.group, settings.address, cluster_id)
        self._mirrored = MirroredSchemas(connection, self._topic, self.leadership, settings.tenant_limits)
        log_in = BrokerAuthenticator(connection, client_id=CLIENT_ID, cluster_id=cluster_id).log_in_any_tenant
        self._api = RegistryRestApi(
            self._topic,
            self.leadership,
            log_in if self.asks_for_login else allow_all,
            cluster_id,
            cas=service_cas(connection.settings),
            tenants=TenantDirectory(connection) if self.asks_for_login else None,
            tenant_limits=settings.tenant_limits,
        )
        hostname = urlsplit(settings.address).hostname
        names = ["*"] if self.asks_for_login else [*settings.names, *([hostname] if hostname else [])]
        key_password = connection.settings.get("ssl.key.password", "")
        tls = ReloadingCertificate(settings.certificate, key_password).context if settings.certificate else None
        self._listener = RestServer(
            settings.host,
            settings.port,
            self._api.routes(),
            keep_alive=True,
            names=names,
            tls=tls,
            json_depth_max=settings.json_depth_max,
        )
        scheme = "https" if tls else "http"
        port = self._listener.address.rpartition(":")[2]
        self.url = f"{scheme}://{_bracketed(settings.host)}:{port}"  # the URL of the listener
        if not settings.address:
            reached = socket.gethostname() if settings.host in ("0.0.0.0", "::", "") else settings.host
            self.leadership.address = f"{scheme}://{_bracketed(reached)}:{port}"

    def start(self) -> None:
        """Read the topic to its end, then start serving. Raise Unreachable or KafkaError if it cannot be read."""
        self._topic.start()
        self._topic.read_to_end(START_S)
        self._listener.start()
        self.leadership.start()
        if self.asks_for_login:
            self._mirrored.start()

    def close(self) -> None:
        self._mirrored.close()
        self.leadership.close()
        self._listener.close()
        self._api.close()
        self._topic.close()


def _bracketed(host: str) -> str:
    """Put an IPv6 address in brackets, for use in a URL."""
    return f"[{host}]" if ":" in host else host


def parse_listener(text: str) -> tuple[str, int]:
    """Parse HOST:PORT, PORT or a URL into a host and a port. Raise ConfigError for anything else."""
    name = f"127.0.0.1:{text}" if text.isdecimal() else text
    with suppress(ValueError):
        parts = urlsplit(name if "//" in name else f"//{name}")
        if parts.scheme in ("", "http", "https") and parts.hostname and parts.path in ("", "/"):
            return parts.hostname, PORT if parts.port is None else parts.port
    raise ConfigError(f"{text!r} is not HOST:PORT")
