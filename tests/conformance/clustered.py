"""What a scenario on a cluster holds: three nodes to ask, their controllers, and brokers that it only pretends to be.

Partitions are placed by hand: a scenario beside this one may have registered a broker that nobody runs.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple
from zlib import crc32

from moldau.core.protocol.messages.alter_partition import (
    AlteredPartition,
    AlteredTopic,
    AlterPartitionRequest,
    AlterPartitionResponse,
    BrokerState,
)
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest, BrokerHeartbeatResponse
from moldau.core.protocol.messages.broker_registration import (
    BrokerRegistrationRequest,
    BrokerRegistrationResponse,
    Feature,
    Listener,
)
from moldau.core.protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.core.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from moldau.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
    MetadataResponsePartition,
)
from moldau.core.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from tests.conformance.asking import SCENARIOS, Ask, Broker, Topic, register, scenario
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

NODES = (1, 2, 3)
# What a broker of this cluster has to understand.
LEVELS = {
    "metadata.version": (30, 30),
    "kraft.version": (0, 1),
    "transaction.version": (0, 2),
    "group.version": (0, 1),
    "eligible.leader.replicas.version": (0, 1),
    "share.version": (0, 1),
    "streams.version": (0, 1),
}


def clustered(tell: Callable[[ClusterAsk], None]) -> Callable[[ClusterAsk], None]:
    """Register a function as a scenario on three nodes. Its docstring's first paragraph is the behaviour."""
    return scenario(tell, on_cluster=True)


def changing_all(tell: Callable[[ClusterAsk], None]) -> Callable[[ClusterAsk], None]:
    """Register a scenario on three nodes that would disturb others, or be disturbed by them. It runs after them."""
    return scenario(tell, on_cluster=True, alone=True)


def row(name: str, behaviour: str, tell: Callable[[Any], None]) -> None:
    """Register a row of a table as a scenario on three nodes."""
    register(name, behaviour, tell, on_cluster=True)


class Asked(NamedTuple):
    """One node: its listeners for clients and for controllers."""

    host: str
    port: int
    controller_port: int


class Place(NamedTuple):
    """A cluster to ask; `begun_ms` is before anything was asked."""

    nodes: dict[int, Asked]
    cluster_id: str
    begun_ms: int
    is_kafka: bool = False


def _first_broker_id(own: str) -> int:
    """Scenarios run at the same time, so each needs ids of its own. They are stable for the recordings."""
    names = [own, *(each.name for each in SCENARIOS.values() if each.on_cluster)]
    slots = {name: crc32(name.encode()) % 900 for name in names}
    earlier = sum(slot == slots[own] and name < own for name, slot in slots.items())
    return 1000 + 10 * slots[own] + 9000 * earlier


class ClusterAsk(Ask):
    """Asks a cluster on behalf of one scenario; node 1, unless another is named."""

    def __init__(self, place: Place, scenario_name: str) -> None:
        first = place.nodes[1]
        self.place = place
        super().__init__(Broker(first.host, first.port, place.begun_ms, is_kafka=place.is_kafka), scenario_name)
        self._wires: dict[tuple[int, bool], Wire] = {}
        self._strangers = _first_broker_id(scenario_name)

    def node(self, id: int, *, controller: bool = False) -> Wire:
        """A connection to a node, which is kept."""
        if (id, controller) not in self._wires:
            at = self.place.nodes[id]
            wire = Wire(at.host, at.controller_port if controller else at.port)
            self._wires[id, controller] = self._stack.enter_context(wire)
        return self._wires[id, controller]

    def controller(self, id: int = 1) -> Wire:
        """A connection to a controller's listener; node 1's is the active one."""
        return self.node(id, controller=True)

    def pretend(self, *, serves: bool = True, **registration: Any) -> Pretender:
        """One more broker, registered, and live if it `serves`. It is forgotten when the scenario ends."""
        self._strangers += 1
        made = Pretender(self, self._strangers)
        self._stack.callback(made.end)
        assert made.register(**registration).error_code == 0
        if serves:
            assert not made.beat().is_fenced
        return made

    def placed(self, *replicas: list[int], suffix: str = "", led: bool = True, **configs: str) -> Topic:
        """A topic with these replicas for each partition, known to all nodes and led. `configs` with '_' for '.'."""
        name = self.name(suffix)
        wanted = CreatableTopic(name, -1, -1, placements(replicas))
        wanted.configs = [CreatableTopicConfig(key.replace("_", "."), value) for key, value in configs.items()]
        (made,) = self.quiet(CreateTopicsRequest([wanted], 30_000), CreateTopicsResponse, 7).topics
        assert made.error_code == 0, made
        self.until(f"{name} is known", lambda: all(self.exists(name, self.node(id)) for id in self.place.nodes))
        if led and all(set(each) <= set(NODES) for each in replicas):
            for index, each in enumerate(replicas):
                self.is_led(name, index, each[0])
        return Topic(name, made.topic_id)

    def is_led(self, topic: str, index: int, leader: int) -> None:
        """Wait until a partition's leader serves it."""
        asked = [ListOffsetsTopic(topic, [ListOffsetsPartition(index, -1, -1)])]

        def serves() -> bool:
            answer = self.node(leader).call(ListOffsetsRequest(-1, 0, asked), ListOffsetsResponse, 7)
            return bool(answer.topics[0].partitions[0].error_code == 0)

        self.until(f"{leader} leads {topic}-{index}", serves)

    def partition(self, topic: Topic, index: int = 0, node: int = 1) -> MetadataResponsePartition:
        """A partition as a node knows it."""
        request = MetadataRequest([MetadataRequestTopic(name=topic.name)], allow_auto_topic_creation=False)
        answer: MetadataResponse = self.node(node).call(request, MetadataResponse, 12)
        by_index = {each.partition_index: each for each in answer.topics[0].partitions}
        return by_index[index]

    def becomes(
        self,
        topic: Topic,
        index: int = 0,
        *,
        leader: int | None = None,
        replicas: Iterable[int] | None = None,
        isr: Iterable[int] | None = None,
    ) -> MetadataResponsePartition:
        """Wait until node 1 knows a partition to be so; what it is then."""
        found: list[MetadataResponsePartition] = []

        def is_so() -> bool:
            found[:] = [state := self.partition(topic, index)]
            return (
                (leader is None or state.leader_id == leader)
                and (replicas is None or state.replica_nodes == list(replicas))
                and (isr is None or set(state.isr_nodes) == set(isr))
            )

        wait_until(is_so, f"{topic.name}-{index} has {leader=} {replicas=} {isr=}")
        return found[0]

    def wait_for_brokers(self, *ids: int) -> None:
        """Until every node knows these brokers to be live, and no others."""

        def known_to(node: int) -> bool:
            answer = self.node(node).call(DescribeClusterRequest(), DescribeClusterResponse, 2)
            return {each.broker_id for each in answer.brokers} == set(ids)

        self.until(f"all know {ids}", lambda: all(known_to(node) for node in NODES))


def placements(replicas: Iterable[list[int]]) -> list[CreatableReplicaAssignment]:
    return [CreatableReplicaAssignment(index, each) for index, each in enumerate(replicas)]


class Pretender:
    """A broker that only the controller knows. It listens, and never answers."""

    def __init__(self, ask: ClusterAsk, id: int) -> None:
        self.id = id
        self.epoch = -1
        self._ask = ask
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.incarnation = self._unique(0)
        self.directory = self._unique(1)

    def _unique(self, number: int) -> bytes:
        return f"{self.id:08}{number:08}".encode()

    def registration(self, **changes: Any) -> BrokerRegistrationRequest:
        """Its introduction to the controller, as it would be right."""
        port = self._socket.getsockname()[1]
        fields = {
            "broker_id": self.id,
            "cluster_id": self._ask.place.cluster_id,
            "incarnation_id": self.incarnation,
            "listeners": [Listener("PLAINTEXT", "127.0.0.1", port, 0)],
            "features": [Feature(name, *levels) for name, levels in LEVELS.items()],
            "log_dirs": [self.directory],
        }
        return BrokerRegistrationRequest(**{**fields, **changes})

    def register(self, **changes: Any) -> Any:
        wire = self._ask.controller()
        answer = wire.call(self.registration(**changes), BrokerRegistrationResponse, 4)
        if answer.error_code == 0:
            self.epoch = answer.broker_epoch
        return answer

    def beat(self, *, version: int = 1, **changes: Any) -> Any:
        """A heartbeat: it has all metadata and wants to serve, unless `changes` say otherwise."""
        fields = {"broker_id": self.id, "broker_epoch": self.epoch, "current_metadata_offset": 1 << 40}
        return self._ask.controller().call(
            BrokerHeartbeatRequest(**{**fields, **changes}), BrokerHeartbeatResponse, version
        )

    def in_sync(self, topic: Topic, isr: list[int], *, version: int = 3, **changes: Any) -> AlterPartitionRequest:
        """The request of a leader that says who is in sync with it, right unless `changes` say otherwise."""
        whole = {"broker_id": self.id, "broker_epoch": self.epoch}
        whole |= {name: changes.pop(name) for name in tuple(changes) if name in whole}
        topic_id = changes.pop("topic_id", topic.id)
        fields = {"partition_index": 0, "leader_epoch": 0, "partition_epoch": 0}
        named = {"new_isr_with_epochs": [BrokerState(id) for id in isr]} if version >= 3 else {"new_isr": isr}
        part = AlteredPartition(**{**fields, **named, **changes})
        return AlterPartitionRequest(**whole, topics=[AlteredTopic(topic_id, [part])])

    def say_in_sync(self, topic: Topic, isr: list[int], *, version: int = 3, **changes: Any) -> Any:
        """The same, sent and noted."""
        request = self.in_sync(topic, isr, version=version, **changes)
        return self._ask.call(request, AlterPartitionResponse, version, wire=self._ask.controller())

    def end(self) -> None:
        """Registered no longer."""
        at = self._ask.place.nodes[1]
        with self._socket, Wire(at.host, at.controller_port) as wire:  # the scenario's own may be closed by now
            wire.call(UnregisterBrokerRequest(self.id), UnregisterBrokerResponse, 0)
