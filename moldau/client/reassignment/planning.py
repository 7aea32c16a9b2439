"""Reads the replica layout of a running Moldau or Apache Kafka cluster, and plans reassignments for it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

from moldau.client.admin.configs import BROKER_RESOURCE, describe_configs
from moldau.client.admin.log_dirs import Replicas, describe_log_dirs, replicas_in
from moldau.client.admin.metadata import ClusterState, cluster_state
from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.client.model import PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment.reassignments import constrained_topics, list_reassignments, target_replicas
from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse, table
from moldau.core.placement.config import BalancerConfig
from moldau.core.placement.model import Broker, BrokerState, Mobility, Partition, Plan, disk_usage
from moldau.core.placement.planner import plan
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsResult

AUDIT_TOPIC = "moldau.audit.topic"


class PlacementImpossible(ValueError):
    """The replicas cannot be placed; the message says why."""


@dataclass(frozen=True, slots=True)
class ClusterLayout:
    """A cluster's replicas, disks and placement constraints, from which a reassignment is planned.

    `replicas` has the assignment as it will be once the running reassignments have finished. `directories` has the log
    directories of each running broker. `confined` maps topics to the only brokers that can host them. The topics in
    `audit_topics` are moved only if necessary, and never just to balance the load.
    """

    state: ClusterState
    replicas: Mapping[PartitionKey, tuple[int, ...]]
    directories: Mapping[int, list[DescribeLogDirsResult]] = field(default_factory=dict)
    confined: Mapping[str, list[int]] = field(default_factory=dict)
    audit_topics: Collection[str] = ()
    config: BalancerConfig = field(default_factory=BalancerConfig)

    def plan(
        self,
        *,
        topics: Collection[str] = (),
        without: Collection[int] = (),
        factor: int | None = None,
        only_drains: bool = False,
    ) -> Plan:
        """Plan replica moves for `topics`, or for all topics.

        `without` lists the brokers to empty. Normally, replicas also move off brokers that are down. With
        `only_drains`, the plan does nothing but empty the listed brokers.

        Raise NotFound for an unknown topic or broker, and PlacementImpossible if no plan exists.
        """
        if missing := set(topics).difference(topic.name for topic in self.state.topics):
            raise NotFound(f"topic {min(missing)} does not exist")
        if unknown := set(without) - self.state.alive - self.state.missing:
            raise NotFound(f"broker {min(unknown)} was not found")
        loads = replicas_in(self.directories)
        partitions = []
        for (topic, index), replicas in self.replicas.items():
            mobility = Mobility.REQUIRED if only_drains or topic in self.audit_topics else Mobility.LOAD
            if topics and topic not in topics:
                mobility = Mobility.NONE
            hosts = tuple(self.confined[topic]) if topic in self.confined else None
            copies = loads.get((topic, index), {}).values()
            size = max([0, *(copy.partition_size for copy in copies)])
            traffic = max([0, *(copy.traffic for copy in copies)])
            partitions.append(Partition(topic, index, replicas, size, traffic, mobility, factor or 0, hosts))
        brokers = self._brokers(partitions, loads, without, BrokerState.DOWN if only_drains else BrokerState.GONE)
        result = plan(brokers, partitions, self.config.tolerances())
        if result.impossible:
            raise PlacementImpossible(result.impossible[0])
        return Plan(result.moves) if only_drains else result

    def _brokers(
        self, partitions: list[Partition], loads: Replicas, without: Collection[int], absent: BrokerState
    ) -> list[Broker]:
        """Describe the brokers for the planner, with their disk usage adjusted for running reassignments.

        `without` has the ids of the brokers that get the state LEAVING. `absent` is the state for any other broker that
        is down.
        """
        arriving: Counter[int] = Counter()
        releasing: Counter[int] = Counter()
        for partition in partitions:
            sizes = {id: copy.partition_size for id, copy in loads.get((partition.topic, partition.index), {}).items()}
            arriving.update({id: partition.size - sizes.pop(id, 0) for id in partition.replicas})
            releasing.update(sizes)
        brokers = [Broker(id, state=BrokerState.LEAVING if id in without else absent) for id in self.state.missing]
        for node in self.state.brokers:
            online = [directory for directory in self.directories.get(node.id, ()) if not directory.error_code]
            is_cordoned = bool(online) and all(directory.is_cordoned for directory in online)
            if_staying = BrokerState.CORDONED if is_cordoned else BrokerState.ACTIVE
            state = BrokerState.LEAVING if node.id in without else if_staying
            available = [directory for directory in online if not directory.is_cordoned] or online
            total, used, disks = disk_usage((directory.total_bytes, directory.usable_bytes) for directory in available)
            brokers.append(
                Broker(node.id, node.rack or "", state, total, used + arriving[node.id], releasing[node.id], disks)
            )
        return brokers


def read_layout(connection: Connection) -> ClusterLayout:
    """Read the cluster's replicas, disks and balancer config. Raise KafkaError or Unreachable on failure."""
    moving = list_reassignments(connection)  # read first, so that a move that finishes meanwhile is not missed
    with BrokerPool(connection) as brokers:
        state = cluster_state(brokers)
        directories = {id: describe_log_dirs(brokers.node(id)) for id in sorted(state.alive)}
        settings = [_settings(brokers, id) for id in sorted(state.alive)]
    now = {(name, part.id): part.replicas for name, part in state.partitions()}
    replicas = {key: tuple(ids) for key, ids in target_replicas(now, moving).items()}
    confined = constrained_topics(connection, [topic.name for topic in state.topics])
    config = BalancerConfig()
    with suppress(ConfigError):  # keep the defaults if a value is invalid; Apache Kafka does not validate these configs
        values = next(filter(None, settings), {})
        config = parse(BalancerConfig, {key: values[key] for key in table(BalancerConfig) if key in values})
    return ClusterLayout(state, replicas, directories, confined, {row.get(AUDIT_TOPIC, "") for row in settings}, config)


def _settings(brokers: BrokerPool, broker_id: int) -> dict[str, str]:
    """Return a broker's balancer and audit configs. The result is empty if the user may not read them."""
    names = [AUDIT_TOPIC, *table(BalancerConfig)]
    (result,) = describe_configs(brokers.node(broker_id), BROKER_RESOURCE, [str(broker_id)], names)
    return {config.name: config.value for config in result.configs if config.value is not None}
