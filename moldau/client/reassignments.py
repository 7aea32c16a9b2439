"""Partitions on their way from broker to broker, over `wire`. Refusals come out as KafkaError.

Plans have the form of Apache Kafka's own tool: {"version": 1, "partitions": [{"topic", "partition", "replicas"}]}.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from moldau.client.config import Connection
from moldau.client.wire import BrokerLink, Brokers, checked
from moldau.core.base.options import INT_MAX
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)

Key = tuple[str, int]
Targets = Mapping[Key, Sequence[int] | None]  # None: call off what goes on

NOT_IN_PROGRESS = 85
OURS = "moldau."  # settings that only Moldau's brokers know
TOPIC, BROKER = 2, 4
TOPIC_SOURCE = 1


@dataclass(frozen=True, slots=True)
class Reassignment:
    """A partition that is under way: brokers that copy it, and brokers that will give it up."""

    topic: str
    partition: int
    replicas: tuple[int, ...]
    adding: tuple[int, ...]
    removing: tuple[int, ...]


def destinations(replicas: Mapping[Key, Sequence[int]], moving: Iterable[Reassignment]) -> dict[Key, Sequence[int]]:
    """Where partitions are once nothing moves any more: what a plan begins with.

    While one moves, the metadata lists its old and its new replicas. A plan would keep as many for good.
    """
    wanted = {
        (each.topic, each.partition): tuple(id for id in each.replicas if id not in each.removing) for each in moving
    }
    return {key: wanted.get(key, now) for key, now in replicas.items()}


def encode_plan(targets: Targets) -> str:
    """A plan as a file."""
    parts = [{"topic": name, "partition": index, "replicas": list(to or ())} for (name, index), to in targets.items()]
    return json.dumps({"version": 1, "partitions": parts}, indent=1)


def decode_plan(text: str) -> dict[Key, list[int]]:
    """A plan out of a file; it may move nothing. Raises ValueError that says what is wrong."""
    try:
        found: Any = json.loads(text)
    except json.JSONDecodeError as error:
        raise ValueError(f"it is no JSON: {error}") from None
    parts = found.get("partitions") if isinstance(found, dict) else None
    if not isinstance(parts, list):
        raise ValueError(
            'it names no partitions: {"partitions": [{"topic": ..., "partition": ..., "replicas": [...]}]}'
        )
    targets: dict[Key, list[int]] = {}
    for part in parts:
        match part:
            case {"topic": str(name), "partition": int(index), "replicas": [*replicas]} if replicas and all(
                type(number) is int and 0 <= number <= INT_MAX for number in (index, *replicas)
            ):
                targets[name, index] = replicas
            case _:
                raise ValueError(f"a partition needs topic, partition and replicas: {json.dumps(part)}")
    return targets


def names_log_dirs(text: str) -> bool:
    """Whether a valid plan asks for specific log directories. Kafka's tool writes "any" where it does not."""
    return any(
        part.get("log_dirs") not in (None, [], ["any"] * len(part["replicas"]))
        for part in json.loads(text)["partitions"]
    )


def reassign(connection: Connection, targets: Targets) -> None:
    """Begin, or call off with None. Raises the first refusal; the other partitions are on their way."""
    topics: dict[str, list[ReassignablePartition]] = {}
    for (name, index), replicas in targets.items():
        part = ReassignablePartition(index, None if replicas is None else list(replicas))
        topics.setdefault(name, []).append(part)
    request = AlterPartitionReassignmentsRequest(topics=[ReassignableTopic(*each) for each in topics.items()])
    with Brokers(connection) as brokers:
        answer = brokers.any.ask(request, AlterPartitionReassignmentsResponse)
    checked(answer.error_code, answer.error_message)
    for topic in answer.responses:
        for part_answer in topic.partitions:
            done = targets.get((topic.name, part_answer.partition_index)) is None
            if not (done and part_answer.error_code == NOT_IN_PROGRESS):  # it was complete before it was called off
                text = part_answer.error_message or "it cannot be reassigned"
                checked(part_answer.error_code, f"{topic.name}-{part_answer.partition_index}: {text}")


def under_way(connection: Connection) -> list[Reassignment]:
    """Every partition that is on its way."""
    with Brokers(connection) as brokers:
        answer = brokers.any.ask(ListPartitionReassignmentsRequest(topics=None), ListPartitionReassignmentsResponse)
    checked(answer.error_code, answer.error_message)
    return [
        Reassignment(
            topic.name,
            part.partition_index,
            tuple(part.replicas),
            tuple(part.adding_replicas),
            tuple(part.removing_replicas),
        )
        for topic in answer.topics
        for part in topic.partitions
    ]


def partition_sizes(connection: Connection, brokers_asked: Iterable[int] | None = None) -> dict[Key, int]:
    """Bytes of each partition, by its largest replica."""
    sizes: dict[Key, int] = {}
    with Brokers(connection) as brokers:
        for node_id in sorted(brokers.nodes() if brokers_asked is None else brokers_asked):
            answer = brokers.node(node_id).ask(DescribeLogDirsRequest(topics=None), DescribeLogDirsResponse)
            checked(answer.error_code)
            for result in answer.results:
                for topic in result.topics:
                    for part in topic.partitions:
                        key = topic.name, part.partition_index
                        sizes[key] = max(sizes.get(key, 0), part.partition_size)
    return sizes


def confined_topics(connection: Connection, names: Sequence[str]) -> dict[str, list[int]]:
    """Topics with settings that only some of the brokers know, and those brokers: Moldau's, beside Apache Kafka's.

    Only a broker that knows such a setting tells it, so one of those is asked.
    """
    with Brokers(connection) as brokers:
        ids = sorted(brokers.nodes())
        ours = [id for id in ids if _settings(brokers.node(id), BROKER, [str(id)])]
        if len(ours) in (0, len(ids)):
            return {}
        return dict.fromkeys(_settings(brokers.node(ours[0]), TOPIC, names), ours)


def _settings(broker: BrokerLink, kind: int, names: Sequence[str]) -> list[str]:
    """The resources that have settings of ours; of topics, those that set one themselves."""
    request = DescribeConfigsRequest([DescribeConfigsResource(kind, name) for name in names])
    return [
        result.resource_name
        for result in broker.ask(request, DescribeConfigsResponse).results
        if any(
            config.name.startswith(OURS) and (kind == BROKER or config.config_source == TOPIC_SOURCE)
            for config in result.configs
        )
    ]
