"""A secured broker or three-node cluster with the tenants red and blue.

with tenant_broker(tmp_path) as site:       # or tenant_cluster(tmp_path)
    site.wire("red/admin")                  # a logged-in `Wire`; "root" is a super user without a tenant
    site.connection("blue/admin")           # a `Connection`; its `.settings` are librdkafka's
    site.add_user("red/alice")              # without ACLs

Every user has `PASSWORD`, and logs in with SCRAM-SHA-256. Root uses PLAIN. With `tenant_broker(..., plain=True)`, the
administrators of the first tenants use PLAIN too, which saves librdkafka 10 ms of CPU time for each connection.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from moldau.client.admin import tenants, users
from moldau.client.config import Connection
from moldau.core.base.clock import Clock
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.security.sasl.scram import ITERATIONS_MIN
from moldau.security.tenants.settings import ADMINS
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.security.sasl_listener import SaslListener
from tests.support.security.sasl_logins import SHA256, by_password, by_scram
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

ROOT = "root"
PASSWORD = "secret"
TENANTS = ("red", "blue")
PLAIN_USERS_KEY = "listener.name.sasl_plaintext.plain.sasl.jaas.config"


def _plain_module(names: Sequence[str]) -> str:
    options = " ".join(f'"user_{name}"="{PASSWORD}"' for name in names)
    return f"org.apache.kafka.common.security.plain.PlainLoginModule required {options};"


SETTINGS = {
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": f"User:{ROOT}",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
    PLAIN_USERS_KEY: _plain_module([ROOT]),
    "connection.failed.authentication.delay.ms": "0",
    "delegation.token.secret.key": "of the tests",
    "moldau.durability": "page-cache",
}
# Processes keep their PLAINTEXT listener, for the other nodes and for the helpers of `Cluster`.
OF_PROCESSES = {
    **SETTINGS,
    "super.users": f"User:{ROOT};User:ANONYMOUS",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
}


class Site:
    """Logins to the SASL listeners of a cluster. `server` is what runs it."""

    def __init__(
        self,
        server: InProcessBroker | MoldauBroker | Cluster,
        ports: Sequence[int],
        plain_users: Sequence[str] = (ROOT,),
    ) -> None:
        self.server = server
        self._plain_users = plain_users
        self.listeners = [SaslListener("127.0.0.1", port) for port in ports]
        self.bootstrap = ",".join(each.bootstrap for each in self.listeners)
        self.root = self.connection(ROOT)

    def connection(self, user: str) -> Connection:
        login = self.listeners[0].librdkafka(self._mechanism(user), user, PASSWORD)
        return Connection.build(self.bootstrap, "", overrides=login, timeout_s=60.0)

    def wire(self, user: str, node: int = 0) -> Wire:
        """Logged in to the broker with this index. The caller closes it."""
        wire = Wire(*self.listeners[node])
        response = (by_password if user in self._plain_users else by_scram)(wire, user, PASSWORD)
        if response.error_code:
            wire.close()
            raise PermissionError(f"{user}: {response.error_message}")
        return wire

    def properties(self, user: str, file: Path) -> str:
        """Write the login for Kafka's tools and `--command-config`, and return the path."""
        self.listeners[0].java(file, self._mechanism(user), user, PASSWORD)
        file.write_text(f"bootstrap.servers={self.bootstrap}\n{file.read_text()}")
        return str(file)

    def add_tenant(self, name: str, settings: Mapping[str, str] | None = None) -> None:
        """With the administrator NAME/admin."""
        tenants.create_tenant(self.root, name, {ADMINS: "User:admin", **(settings or {})})
        if f"{name}/admin" not in self._plain_users:
            self.add_user(f"{name}/admin")

    def add_user(self, user: str) -> None:
        """Returns when every broker knows the user."""
        with mock.patch.object(users, "ITERATIONS", ITERATIONS_MIN):  # halves the cost of each login
            users.set_password(self.root, user, PASSWORD, [SHA256])
        for each in self.listeners:
            there = self.root.with_settings({"bootstrap.servers": each.bootstrap})
            wait_until(lambda at=there: user in [one.name for one in users.users(at)], f"{user} exists")  # type: ignore[misc]

    def _mechanism(self, user: str) -> str:
        return "PLAIN" if user in self._plain_users else SHA256.sasl_name


def _with_tenants(site: Site, names: Sequence[str]) -> Site:
    for name in names:
        site.add_tenant(name)
    return site


def _add_listener(node: MoldauBroker) -> int:
    port = free_port()
    node.more_listeners.append(f"SASL_PLAINTEXT://127.0.0.1:{port}")
    return port


@contextmanager
def tenant_broker(
    directory: Path,
    settings: Mapping[str, str] | None = None,
    names: Sequence[str] = TENANTS,
    *,
    clock: Clock | None = None,
    plain: bool = False,
    later: Sequence[str] = (),
) -> Iterator[Site]:
    """Run one broker in this process. `plain` also applies to the tenants `later`, which the caller creates."""
    listeners = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0"}
    plain_users = [ROOT, *(f"{name}/admin" for name in (*names, *later) if plain)]
    defaults = {**listeners, **SETTINGS, PLAIN_USERS_KEY: _plain_module(plain_users)}
    with InProcessBroker(directory, {**defaults, **(settings or {})}, clock=clock) as broker:
        yield _with_tenants(Site(broker, [broker.port], plain_users), names)


@contextmanager
def tenant_process(
    directory: Path, settings: Mapping[str, str] | None = None, names: Sequence[str] = TENANTS
) -> Iterator[Site]:
    """One broker as a child process."""
    broker = MoldauBroker(directory, {**OF_PROCESSES, **(settings or {})})
    port = _add_listener(broker)
    with broker:
        yield _with_tenants(Site(broker, [port]), names)


@contextmanager
def tenant_cluster(
    directory: Path, settings: Mapping[str, str] | None = None, names: Sequence[str] = TENANTS, *, threads: bool = False
) -> Iterator[Site]:
    """Run three nodes with the ids 1 to 3, as child processes or on `threads` of this process."""
    cluster = (ThreadedCluster if threads else Cluster)(directory, {**OF_PROCESSES, **(settings or {})})
    ports = [_add_listener(node) for node in cluster.nodes.values()]
    with cluster:
        yield _with_tenants(Site(cluster, ports), names)
