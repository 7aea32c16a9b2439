"""A stand-in for `moldau.client.admin.admin_client.Admin`: a few topics and groups in memory, orders written down.
No network.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import ClusterDescription
from moldau.client.errors import NotFound, require_offsets
from moldau.client.model import (
    BrokerNode,
    ConfigDescription,
    GroupDescription,
    MemberDescription,
    PartitionInfo,
    PartitionKey,
    TopicDescription,
)


def a_topic(name: str, partitions: int = 2, *, internal: bool = False) -> TopicDescription:
    made = tuple(PartitionInfo(number, 1, (1, 2), (1,)) for number in range(partitions))
    return TopicDescription(name, f"id-of-{name}", internal, made)


@dataclass
class FakeCluster:
    """Call it where a Cluster is made: it answers itself."""

    held: dict[str, TopicDescription] = field(default_factory=dict)
    ends: dict[PartitionKey, int] = field(default_factory=dict)
    orders: list[tuple[object, ...]] = field(default_factory=list)
    leaderless: set[PartitionKey] = field(default_factory=set)

    def __call__(self, _connection: object) -> FakeCluster:
        return self

    def id(self) -> str:
        return "cluster"

    def new_topics(self, names: Sequence[str]) -> list[TopicDescription]:
        return self.topics(names)

    def topics(self, names: Sequence[str] | None = None) -> list[TopicDescription]:
        wanted = sorted(self.held) if names is None else names
        for name in wanted:
            if name not in self.held:
                raise NotFound(f"topic {name} does not exist")
        return [self.held[name] for name in wanted]

    def create_topic(
        self, name: str, partitions: int, replicas: int, configs: Mapping[str, str], *, validate_only: bool = False
    ) -> None:
        if name in self.held:
            raise KafkaException(KafkaError(KafkaError.TOPIC_ALREADY_EXISTS, f"Topic '{name}' already exists."))
        self.orders.append(("create", name, partitions, replicas, dict(configs), validate_only))
        if not validate_only:
            self.held[name] = a_topic(name, max(1, partitions))

    def create_replicated_topic(self, name: str, partitions: int, replicas: int, configs: Mapping[str, str]) -> None:
        self.create_topic(name, partitions, replicas, configs)

    def delete_topic(self, name: str) -> None:
        self.orders.append(("delete", name))
        del self.held[name]

    def readable_topic_config(self, topic: str, key: str) -> str:
        return next((config.value or "" for config in self.topic_configs(topic) if config.name == key), "")

    def topic_configs(self, name: str) -> list[ConfigDescription]:
        return [
            ConfigDescription("retention.ms", "1000", "DYNAMIC_TOPIC_CONFIG"),
            ConfigDescription("segment.bytes", "1073741824", "DEFAULT_CONFIG"),
        ]

    def offsets(self, partitions: Iterable[PartitionKey], *, latest: bool) -> dict[PartitionKey, int]:
        return {key: self.ends.get(key, 0) if latest else 0 for key in partitions if key not in self.leaderless}

    def required_offsets(self, partitions: Sequence[PartitionKey], *, latest: bool) -> dict[PartitionKey, int]:
        offsets = self.offsets(partitions, latest=latest)
        require_offsets(partitions, offsets)
        return offsets

    def groups(self) -> list[GroupDescription]:
        return [
            GroupDescription("billing", "stable", "classic"),
            GroupDescription("next", "reconciling", "consumer"),
            GroupDescription("old", "empty", "classic"),
        ]

    def group(self, name: str) -> GroupDescription:
        member = MemberDescription("m-1", "client", "/127.0.0.1", None, (("a", 0), ("a", 1)))
        if name != "billing":
            raise NotFound(f"group {name} does not exist")
        return GroupDescription(
            name="billing", state="stable", kind="classic", coordinator=1, assignor="range", members=(member,)
        )

    reads_share_groups = True

    def group_configs(self, name: str) -> dict[str, str]:
        return {}

    def share_groups(self) -> list[GroupDescription]:
        return []

    def share_group(self, name: str) -> None:
        return None

    def committed(self, group: str) -> dict[PartitionKey, int]:
        return {("a", 0): 7, ("b", 0): 3}

    def broker_configs(self, node_id: int) -> list[ConfigDescription]:
        return [
            ConfigDescription("log.dirs", f"/data/{node_id}", "STATIC_BROKER_CONFIG"),
            ConfigDescription("num.partitions", "1", "DEFAULT_CONFIG"),
        ]

    def alter_topic(
        self, name: str, setting: Mapping[str, str], removing: Iterable[str], *, validate_only: bool
    ) -> None:
        self.orders.append(("alter", name, dict(setting), tuple(removing), validate_only))

    def add_partitions(self, name: str, total: int, *, validate_only: bool) -> None:
        self.orders.append(("add", name, total, validate_only))

    def delete_records(self, before: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        self.orders.append(("trim", dict(before)))
        return dict(before)

    def description(self) -> ClusterDescription:
        return ClusterDescription(
            "cluster", 1, (BrokerNode(id=1, host="here", port=9092, rack=None), BrokerNode(2, "there", 9092, "r"))
        )

    def offsets_at(self, times: Mapping[PartitionKey, int]) -> dict[PartitionKey, int]:
        self.orders.append(("at", dict(times)))
        return {key: min(4, self.ends.get(key, 0)) if self.ends.get(key, 0) else -1 for key in times}

    def commit(self, group: str, offsets: Mapping[PartitionKey, int]) -> None:
        self.orders.append(("commit", group, dict(offsets)))

    def delete_offsets(self, group: str, partitions: Iterable[PartitionKey]) -> None:
        self.orders.append(("delete offsets", group, list(partitions)))

    def delete_group(self, name: str) -> None:
        self.orders.append(("delete group", name))
