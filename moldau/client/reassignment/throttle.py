"""Sets and removes the replication throttle of a reassignment (KIP-73). Rejections raise KafkaError.

A throttle has two parts: topic configs list the throttled replicas as PARTITION:BROKER, and broker configs set the
rate. The controller removes neither when a reassignment ends. If a topic's list is the wildcard `*`, an operator has
set it, and this module never changes it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from moldau.client.admin.configs import (
    TOPIC_RESOURCE,
    alter_broker_configs,
    alter_configs,
    describe_broker_configs,
    describe_configs,
)
from moldau.client.admin.metadata import all_topics
from moldau.client.admin.propagation import read_until
from moldau.client.errors import Unreachable, raise_for_error
from moldau.client.model import PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment.reassignments import PartitionReassignment
from moldau.core.base.errors import ErrorCode

LEADERS = "leader.replication.throttled.replicas"
FOLLOWERS = "follower.replication.throttled.replicas"
RATES = ("leader.replication.throttled.rate", "follower.replication.throttled.rate")
WILDCARD = "*"

# The lists of throttled replicas, by topic and config name. Empty lists are left out.
ReplicaLists = dict[tuple[str, str], frozenset[str]]


def planned_moves(
    current: Mapping[PartitionKey, Sequence[int]], targets: Mapping[PartitionKey, Sequence[int]]
) -> list[PartitionReassignment]:
    """Return the reassignments that changing the replicas from `current` to `targets` would start.

    `current` must have the replicas that hold the data.
    """
    return [
        PartitionReassignment(
            *key,
            replicas=tuple(dict.fromkeys((*target, *current[key]))),
            adding=tuple(id for id in target if id not in current[key]),
            removing=tuple(id for id in current[key] if id not in target),
        )
        for key, target in targets.items()
        if key in current
    ]


def with_moves(lists: ReplicaLists, moves: Iterable[PartitionReassignment]) -> ReplicaLists:
    """Return the throttled replica lists with the replicas of `moves` added.

    All existing replicas go on the list of throttled leaders, because any of them may become the leader.
    """
    result = dict(lists)
    for move in moves:
        if not move.adding:
            continue
        sources = [id for id in move.replicas if id not in move.adding]
        for name, ids in ((LEADERS, sources), (FOLLOWERS, move.adding)):
            entries = result.get((move.topic, name), frozenset())
            if WILDCARD not in entries:
                result[move.topic, name] = entries | {f"{move.partition}:{id}" for id in ids}
    return result


def partitions_of(lists: ReplicaLists) -> set[PartitionKey]:
    """Return the partitions that the throttled replica lists name explicitly."""
    return {(topic, _partition(entry)) for (topic, _), entries in lists.items() for entry in entries - {WILDCARD}}


def without(lists: ReplicaLists, keys: set[PartitionKey]) -> ReplicaLists:
    """Return the throttled replica lists without the entries for the partitions in `keys`."""
    kept = {
        (topic, name): frozenset(item for item in entries if item == WILDCARD or (topic, _partition(item)) not in keys)
        for (topic, name), entries in lists.items()
    }
    return {key: entries for key, entries in kept.items() if entries}


def _partition(entry: str) -> int:
    """Return the partition number of a PARTITION:BROKER entry.

    Kafka also accepts an entry without a partition number. The result is then -1.
    """
    return int(entry.partition(":")[0] or -1)


def replica_lists(brokers: BrokerPool, topics: Iterable[str] | None = None) -> ReplicaLists:
    """Read the topics' lists of throttled replicas.

    If `topics` is None, read all topics whose configs the user may describe.
    """
    if topics is None:
        topics = [name for name, topic in all_topics(brokers).items() if "DESCRIBE_CONFIGS" in topic.may]
    lists: ReplicaLists = {}
    for result in describe_configs(brokers.any, TOPIC_RESOURCE, topics, [LEADERS, FOLLOWERS]):
        if result.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # ignore a topic that was just deleted
            raise_for_error(result.error_code, result.error_message)
        for config in result.configs:
            if entries := frozenset(filter(None, map(str.strip, (config.value or "").split(",")))):
                lists[result.resource_name, config.name] = entries
    return lists


def set_throttle(brokers: BrokerPool, moves: Sequence[PartitionReassignment], rate: int, timeout_s: float) -> list[int]:
    """Limit `moves` to `rate` bytes per second on each broker. Return the brokers that could not be reached."""
    copying = [move for move in moves if move.adding]
    before = replica_lists(brokers, {move.topic for move in copying})
    _write_lists(brokers, before, with_moves(before, copying), timeout_s)
    involved = {id for move in copying for id in move.replicas}
    return _on_brokers(involved, lambda id: alter_broker_configs(brokers, id, dict.fromkeys(RATES, str(rate))))


def remove_throttle(
    brokers: BrokerPool, is_finished: Callable[[PartitionKey], bool], timeout_s: float
) -> set[PartitionKey]:
    """Remove the throttle from finished partitions, and return those partitions.

    The brokers' rates are removed when no throttled partition is left.
    """
    before = replica_lists(brokers)
    finished = set(filter(is_finished, partitions_of(before)))
    after = without(before, finished)
    if finished and not after:
        # The rates are removed first, because a retry finds the finished partitions only while they are on a throttled
        # list. A broker that is down keeps its rate. That is harmless, because a rate applies only to replicas on a
        # throttled list.
        brokers.refresh()
        _on_brokers(brokers.nodes(), lambda id: alter_broker_configs(brokers, id, {}, RATES))
    _write_lists(brokers, before, after, timeout_s)
    return finished


def rates(brokers: BrokerPool) -> set[int]:
    """Return the distinct throttle rates that are set on the running brokers."""
    values: set[int] = set()
    for id in brokers.nodes():
        with suppress(Unreachable):
            settings = describe_broker_configs(brokers, id, RATES)
            values.update(int(config.value) for config in settings if config.is_dynamic and config.value)
    return values


def _on_brokers(ids: Iterable[int], change: Callable[[int], None]) -> list[int]:
    """Call `change` with each broker's id, and return the ids of the brokers that were unreachable.

    Each broker is contacted directly, because only a broker itself accepts changes to its settings.
    """
    unreachable = []
    for id in sorted(ids):
        try:
            change(id)
        except Unreachable:
            unreachable.append(id)
    return unreachable


def _write_lists(brokers: BrokerPool, before: ReplicaLists, after: ReplicaLists, timeout_s: float) -> None:
    """Write the throttled replica lists that changed, and wait until the broker reports the new values."""
    topics = {key[0] for key in {*before, *after} if before.get(key) != after.get(key)}
    for topic in sorted(topics):
        values = {name: ",".join(sorted(after[topic, name])) for name in (LEADERS, FOLLOWERS) if (topic, name) in after}
        alter_configs(brokers.any, TOPIC_RESOURCE, topic, values, sorted({LEADERS, FOLLOWERS} - values.keys()))
    if topics:  # wait, so that the next change does not start from outdated lists
        expected = {key: entries for key, entries in after.items() if key[0] in topics}
        read_until(lambda: replica_lists(brokers, topics), lambda lists: lists == expected, timeout_s)
