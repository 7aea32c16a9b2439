"""A tenant's virtual cluster in the place of a broker: TEST_BROKER=tenant, or tenant-cluster for three nodes.

Every node advertises a `LoginRelay`, so that all clients are the tenant's administrator without a change to their
settings. Stops and kills hit node 1.
"""

from __future__ import annotations

from pathlib import Path
from types import TracebackType

from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import START_S, BrokerProcess
from tests.support.security.login_relay import HOST, LoginRelay
from tests.support.tenants import OF_PROCESSES, PASSWORD, ROOT, Site

TENANT = "red"


class TenantBroker(BrokerProcess):
    name = "tenant"

    def __init__(self, directory: Path, configs: dict[str, str] | None = None, *, port: int | None = None) -> None:
        super().__init__(directory, configs, port=port)
        self._nodes = self._create_nodes({**OF_PROCESSES, **self.configs})
        self._first, *self._others = self._nodes
        self.data_dir, self.log_path = self._first.data_dir, self._first.log_path
        self._routes: dict[int, int] = {}  # the port of each relay's SASL listener
        self._relays: list[LoginRelay] = []
        self._site: Site | None = None
        for node in self._nodes:
            # A client that logs in by itself must not be sent to the relay, so it has another listener.
            public = self.port if node is self._first else free_port()
            private = free_port()
            self._routes[public] = private
            node.more_listeners += [f"SASL_PLAINTEXT://{HOST}:{free_port()}", f"RELAYED://{HOST}:{private}"]
            direct = f"PLAINTEXT://{node.bootstrap},{node.more_listeners[-2]}"
            node.configs["advertised.listeners"] = f"{direct},RELAYED://{HOST}:{public}"
            node.configs["listener.security.protocol.map"] += ",RELAYED:SASL_PLAINTEXT"
            node.configs["listener.name.relayed.sasl.enabled.mechanisms"] = "SCRAM-SHA-256"

    @property
    def site(self) -> Site:
        """For logins without the relay."""
        assert self._site is not None
        return self._site

    def _create_nodes(self, settings: dict[str, str]) -> list[MoldauBroker]:
        return [MoldauBroker(self.directory, settings)]

    def command(self) -> list[str]:
        return self._first.command()

    def environment(self) -> dict[str, str]:
        return self._first.environment()

    def topic_configs(self, mode: str) -> dict[str, str]:
        return self._first.topic_configs(mode)

    def is_ready(self) -> bool:
        return self._first.is_ready()

    def prepare(self) -> None:
        self._first.directory.mkdir(parents=True, exist_ok=True)
        self._first.prepare()
        for node in self._others:
            if not node.running:
                node.launch()

    def wait_ready(self, timeout_s: float = START_S) -> None:
        super().wait_ready(timeout_s)
        if self._site is not None:
            return
        for node in self._others:
            node.wait_ready(timeout_s)
        self._site = Site(self._first, [int(node.more_listeners[-2].rpartition(":")[2]) for node in self._nodes])
        self._site.add_tenant(TENANT)
        self._relays = [LoginRelay(*route, f"{TENANT}/admin", PASSWORD) for route in self._routes.items()]

    def _stored_topics(self) -> list[str]:
        with self.site.wire(ROOT) as wire:
            return [topic.name for topic in wire.call(MetadataRequest(None), MetadataResponse, 12).topics]

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            if kind is None and self.running:
                strays = [name for name in self._stored_topics() if not name.startswith(("__", TENANT))]
                assert strays == [], "a client did not run as the tenant"
        finally:
            for relay in self._relays:
                relay.close()
            for node in self._others:
                node.kill()
            self.kill()


class TenantCluster(TenantBroker):
    name = "tenant-cluster"

    def _create_nodes(self, settings: dict[str, str]) -> list[MoldauBroker]:
        return list(Cluster(self.directory, settings).nodes.values())
