"""Start, cancel and list partition reassignments. Rejections are raised as KafkaError.

Plans use the format of Kafka's tool: {"version": 1, "partitions": [{"topic", "partition", "replicas"}]}.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from moldau.client.admin.configs import BROKER_RESOURCE, TOPIC_RESOURCE, TOPIC_SOURCE, describe_configs
from moldau.client.config import Connection
from moldau.client.errors import checked, raise_for_error
from moldau.client.model import PartitionKey
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool, ask_cluster
from moldau.core.base.documents import load_document
from moldau.core.base.errors import ErrorCode
from moldau.core.base.options import INT_MAX
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)

Targets = Mapping[PartitionKey, Sequence[int] | None]  # the new replicas; None cancels the reassignment

MOLDAU_CONFIG_PREFIX = "moldau."  # configs that only Moldau's brokers support
MOLDAU_TOPIC_PREFIXES = (MOLDAU_CONFIG_PREFIX, "errors.deadletterqueue.")  # topic configs that Kafka 4.3 lacks


@dataclass(frozen=True, slots=True)
class PartitionReassignment:
    """A reassignment in progress."""

    topic: str
    partition: int
    replicas: tuple[int, ...]
    adding: tuple[int, ...]
    removing: tuple[int, ...]


def target_replicas(
    replicas: Mapping[PartitionKey, Sequence[int]], moving: Iterable[PartitionReassignment]
) -> dict[PartitionKey, Sequence[int]]:
    """Return the replicas that each partition will have when the running reassignments have finished.

    During a reassignment the metadata lists both old and new replicas. A plan based on that list would permanently
    raise the replication factor.
    """
    wanted = {
        (move.topic, move.partition): tuple(id for id in move.replicas if id not in move.removing) for move in moving
    }
    return {key: wanted.get(key, now) for key, now in replicas.items()}


def encode_plan(targets: Targets) -> str:
    parts = [{"topic": name, "partition": index, "replicas": list(to or ())} for (name, index), to in targets.items()]
    return json.dumps({"version": 1, "partitions": parts}, indent=1)


def decode_plan(text: str) -> dict[PartitionKey, list[int]]:
    """Parse a JSON reassignment plan into target replicas by partition. Raise ValueError if it is invalid."""
    try:
        document: Any = load_document(json.loads, text)
    except ValueError as error:
        raise ValueError(f"the plan is not valid JSON: {error}") from None
    parts = document.get("partitions") if isinstance(document, dict) else None
    if not isinstance(parts, list):
        raise ValueError(
            'no list of partitions; expected {"partitions": [{"topic": ..., "partition": ..., "replicas": [...]}]}'
        )
    targets: dict[PartitionKey, list[int]] = {}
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
    """Return whether a valid plan asks for specific log directories, rather than for "any"."""
    return any(
        part.get("log_dirs") not in (None, [], ["any"] * len(part["replicas"]))
        for part in json.loads(text)["partitions"]
    )


def reassign(connection: Connection, targets: Targets) -> None:
    """Start reassignments. A target of None cancels the partition's reassignment.

    If some partitions are rejected, the rest still proceed and the first error is raised.
    """
    topics: dict[str, list[ReassignablePartition]] = {}
    for (name, index), replicas in targets.items():
        part = ReassignablePartition(index, None if replicas is None else list(replicas))
        topics.setdefault(name, []).append(part)
    request = AlterPartitionReassignmentsRequest(topics=[ReassignableTopic(*item) for item in topics.items()])
    response = checked(ask_cluster(connection, request, AlterPartitionReassignmentsResponse))
    for topic in response.responses:
        for part_response in topic.partitions:
            is_cancel = targets.get((topic.name, part_response.partition_index)) is None
            # It is not an error if a reassignment finished just before it was cancelled.
            if not (is_cancel and part_response.error_code == ErrorCode.NO_REASSIGNMENT_IN_PROGRESS):
                text = part_response.error_message or "it cannot be reassigned"
                raise_for_error(part_response.error_code, f"{topic.name}-{part_response.partition_index}: {text}")


def list_reassignments(connection: Connection) -> list[PartitionReassignment]:
    request = ListPartitionReassignmentsRequest(topics=None)
    response = checked(ask_cluster(connection, request, ListPartitionReassignmentsResponse))
    return [
        PartitionReassignment(
            topic.name,
            part.partition_index,
            tuple(part.replicas),
            tuple(part.adding_replicas),
            tuple(part.removing_replicas),
        )
        for topic in response.topics
        for part in topic.partitions
    ]


def constrained_topics(connection: Connection, names: Sequence[str]) -> dict[str, list[int]]:
    """Return the topics that only Moldau's brokers can host, each with the ids of those brokers.

    These topics have configs that Apache Kafka does not support or report, so a Moldau broker is asked. The result is
    empty if the cluster does not mix both kinds of brokers.
    """
    with BrokerPool(connection) as brokers:
        ids = sorted(brokers.nodes())
        ours = [id for id in ids if _settings(brokers.node(id), BROKER_RESOURCE, [str(id)])]
        if len(ours) in (0, len(ids)):
            return {}
        return dict.fromkeys(_settings(brokers.node(ours[0]), TOPIC_RESOURCE, names), ours)


def _settings(broker: BrokerConnection, kind: int, names: Sequence[str]) -> list[str]:
    """Return the brokers or topics in `names` that have Moldau-specific configs.

    For a topic, only its own configs count, not inherited defaults.
    """
    return [
        result.resource_name
        for result in describe_configs(broker, kind, names)
        if any(
            config.name.startswith(MOLDAU_CONFIG_PREFIX if kind == BROKER_RESOURCE else MOLDAU_TOPIC_PREFIXES)
            and (kind == BROKER_RESOURCE or config.config_source == TOPIC_SOURCE)
            for config in result.configs
        )
    ]
