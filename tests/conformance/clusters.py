"""Three nodes of each kind, started once with equal settings, and the scenarios that are told to them.

Node 1 is the only voter, so that the same node leads the metadata quorum on both sides; 2 and 3 are brokers, and
controllers without a vote. Never lives here: what is asked (cluster_scenarios/).
"""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from tests.conformance.asking import Scenario
from tests.conformance.clustered import CLUSTER_SCENARIOS, NODES, Asked, ClusterAsk, Place
from tests.conformance.running import SETTINGS, SIDE_BY_SIDE, Told, now_ms, tell_with
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES, Nodes
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.peer import ApacheKafka

ALL_SETTINGS = {
    **SETTINGS,
    "default.replication.factor": "1",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    # Brokers that scenarios pretend to be send few heartbeats.
    "broker.session.timeout.ms": "120000",
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
    "auto.leader.rebalance.enable": "false",
}
ELIGIBLE = "eligible.leader.replicas.version"  # a new cluster of Apache Kafka's has it


def load_cluster_scenarios() -> dict[str, Scenario]:
    """Every scenario of every module in cluster_scenarios/."""
    folder = Path(__file__).with_name("cluster_scenarios")
    for module in pkgutil.iter_modules([str(folder)]):
        importlib.import_module(f"tests.conformance.cluster_scenarios.{module.name}")
    return CLUSTER_SCENARIOS


def tell_both_clusters(directory: Path, scenarios: list[Scenario]) -> tuple[dict[str, Told], dict[str, Told]]:
    """What Apache Kafka's cluster and what Moldau's said."""
    with ThreadPoolExecutor(2) as pool:
        theirs = pool.submit(_tell, kafka_nodes(directory / "kafka"), scenarios)
        ours = pool.submit(_tell, moldau_nodes(directory / "moldau"), scenarios)
        return theirs.result(), ours.result()


def tell_kafkas(directory: Path, scenarios: list[Scenario]) -> dict[str, Told]:
    """What Apache Kafka's cluster said."""
    return _tell(kafka_nodes(directory), scenarios)


def _tell(cluster: Nodes[BrokerProcess], scenarios: Iterable[Scenario]) -> dict[str, Told]:
    begun_ms = now_ms()
    try:
        cluster.start()
        place = _place(cluster, begun_ms)
        _prepare(place)
        everyone = list(scenarios)
        with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
            futures = {each.name: pool.submit(_tell_one, place, each) for each in everyone if not each.alone}
            told = {name: future.result() for name, future in futures.items()}
        return told | {each.name: _tell_one(place, each) for each in everyone if each.alone}
    finally:
        for node in cluster.running.values():
            node.kill()


def _tell_one(place: Place, one: Scenario) -> Told:
    return tell_with(ClusterAsk(place, one.name), one)


def _place(cluster: Nodes[BrokerProcess], begun_ms: int) -> Place:
    return Place(
        {id: Asked(node.host, node.port, _controller_port(node)) for id, node in cluster.nodes.items()},
        CLUSTER_ID,
        begun_ms,
    )


def _controller_port(node: BrokerProcess) -> int:
    address = node.controller_address if isinstance(node, ApacheKafka) else node.more_listeners[0]
    return int(address.rpartition(":")[2])


def _prepare(place: Place) -> None:
    """The same features on both sides, and every broker known to every other."""
    ask = ClusterAsk(place, "preparation")
    try:
        level = [FeatureUpdateKey(ELIGIBLE, 1, upgrade_type=1)]
        made = ask.quiet(UpdateFeaturesRequest(60_000, level), UpdateFeaturesResponse, 2)
        assert made.error_code == 0, made
        ask.wait_for_brokers(*NODES)
    finally:
        ask.close()


def kafka_nodes(directory: Path) -> Nodes[BrokerProcess]:
    nodes: dict[int, BrokerProcess] = {}
    ports = {id: free_port() for id in NODES}
    for id, port in ports.items():
        node = ApacheKafka(directory / str(id), _settings(id, ports))
        node.controller_address, node.cluster_id, node.features = f"127.0.0.1:{port}", CLUSTER_ID, SHARED_FEATURES
        node.quorum = ("--standalone",) if id == 1 else ("--no-initial-controllers",)
        nodes[id] = node
    return Nodes(nodes)


def moldau_nodes(directory: Path) -> Nodes[BrokerProcess]:
    nodes: dict[int, BrokerProcess] = {}
    ports = {id: free_port() for id in NODES}
    for id, port in ports.items():
        own = {
            **_settings(id, ports),
            "process.roles": "broker,controller",
            "controller.listener.names": "CONTROLLER",
            "moldau.cluster.id": CLUSTER_ID,
            "moldau.broker.silence.max.ms": "0",
        }
        nodes[id] = MoldauBroker(directory / str(id), own)
        nodes[id].more_listeners.append(f"CONTROLLER://127.0.0.1:{port}")
    return Nodes(nodes)


def _settings(id: int, ports: dict[int, int]) -> dict[str, str]:
    return {
        **ALL_SETTINGS,
        "node.id": str(id),
        "broker.rack": f"rack-{id}",
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{ports[1]}",
    }
