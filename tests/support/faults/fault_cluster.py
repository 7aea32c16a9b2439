"""Three nodes to do harm to: Moldau's, or some of them Apache Kafka's; and whom their controllers gave up.

Each has a network of its own where this user may make one: only then packets can be dropped.
"""

from __future__ import annotations

import os
import signal
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import NamedTuple, Self

from moldau.core.metadata import record_serde
from moldau.core.protocol.stored.metadata import BrokerRegistrationChangeRecord
from tests.support.brokers.cluster import CLUSTER_ID, NODES, SHARED_FEATURES, Nodes
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.faults import network_namespaces
from tests.support.peer import ApacheKafka
from tests.support.wire import batches

CONTROL = 0x20  # of a batch's attributes


class FaultCluster(Nodes[BrokerProcess]):
    """Every node is a broker and a controller. The last `kafkas` of them are Apache Kafka's."""

    def __init__(self, directory: Path, configs: dict[str, str], *, kafkas: int = 0) -> None:
        self._stack = ExitStack()
        self.network = (
            self._stack.enter_context(network_namespaces.Network(NODES)) if network_namespaces.possible() else None
        )
        ids = range(1, NODES + 1)
        hosts = {id: self.network.address(id) if self.network else "127.0.0.1" for id in ids}
        controllers = {id: f"{hosts[id]}:{free_port()}" for id in ids}
        shared = {
            "controller.quorum.voters": ",".join(f"{id}@{address}" for id, address in controllers.items()),
            "default.replication.factor": str(NODES),
            "offsets.topic.replication.factor": str(NODES),
            "transaction.state.log.replication.factor": str(NODES),
            **configs,
        }
        super().__init__({})
        for id in ids:
            own = {**shared, "node.id": str(id)}
            node = self.nodes[id] = (
                _kafka(directory / f"node-{id}", own, controllers[id])
                if id > NODES - kafkas
                else _moldau(directory / f"node-{id}", own, controllers[id])
            )
            node.host = hosts[id]
            if self.network:
                node.entrance = self.network.entrance(id)

    def freeze(self, node: int) -> None:
        os.kill(self.nodes[node].pid, signal.SIGSTOP)

    def thaw(self, node: int) -> None:
        os.kill(self.nodes[node].pid, signal.SIGCONT)

    def drop(self, node: int, *, outgoing: bool) -> None:
        """One node no longer reaches the others, or they no longer reach it. Needs `network`."""
        assert self.network is not None
        for other in self.nodes.keys() - {node}:
            self.network.drop(*((node, other) if outgoing else (other, node)))

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._stack:
            self._end(kill=True)  # Apache Kafka's last node would wait for a controller

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            stack.push(self._stack)
            super().__enter__()
            stack.pop_all()
        return self


def _moldau(directory: Path, configs: dict[str, str], controller: str) -> MoldauBroker:
    roles = {"process.roles": "broker,controller", "controller.listener.names": "CONTROLLER"}
    node = MoldauBroker(directory, {**configs, **roles, "moldau.cluster.id": CLUSTER_ID})
    node.more_listeners.append(f"CONTROLLER://{controller}")
    return node


def _kafka(directory: Path, configs: dict[str, str], controller: str) -> ApacheKafka:
    node = ApacheKafka(directory, configs)
    node.controller_address = controller
    node.cluster_id = CLUSTER_ID
    node.features = SHARED_FEATURES
    return node


class Fencing(NamedTuple):
    """A controller gave a broker up; in seconds since 1970."""

    node: int
    at: float


def fencings(node: BrokerProcess) -> list[Fencing]:
    """All that a stopped node's metadata log tells of."""
    found = []
    for path in sorted((node.data_dir / "__cluster_metadata-0").glob("*.log")):
        for record in batches.read(path.read_bytes()):
            if record.key is None and record.value:
                said = record_serde.decode(record.value)
                if isinstance(said, BrokerRegistrationChangeRecord) and said.fenced == 1:
                    found.append(Fencing(said.broker_id, record.timestamp / 1000))
    return found
