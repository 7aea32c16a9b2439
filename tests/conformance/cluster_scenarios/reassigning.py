"""AlterPartitionReassignments and ListPartitionReassignments: partitions that move from broker to broker.

A replica on a broker that is only pretended never comes in sync: what adds one goes on until it is called off.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
    ListPartitionReassignmentsTopics,
)
from tests.conformance.asking import Topic
from tests.conformance.cluster_scenarios.describing import describe
from tests.conformance.clustered import ClusterAsk, clustered, row

Wanted = list[int] | None


def reassign(
    ask: ClusterAsk, topic: Topic, *replicas: Wanted, version: int = 1, factor_may_change: bool = True, first: int = 0
) -> Any:
    """New replicas for partition `first` and those behind it."""
    parts = [ReassignablePartition(first + index, each) for index, each in enumerate(replicas)]
    request = AlterPartitionReassignmentsRequest(60_000, factor_may_change, [ReassignableTopic(topic.name, parts)])
    return ask.call(request, AlterPartitionReassignmentsResponse, version)


def going_on(ask: ClusterAsk, topic: Topic, *partitions: int) -> Any:
    asked = [ListPartitionReassignmentsTopics(topic.name, list(partitions or [0]))]
    return ask.call(ListPartitionReassignmentsRequest(60_000, asked), ListPartitionReassignmentsResponse, 0)


# What becomes of a partition: replicas before and after, and who leads then.
MOVES: dict[str, tuple[str, list[int], list[int], int]] = {
    "to_another": ("A partition moves to another broker, which leads it then.", [1], [2], 2),
    "to_two_more": ("More replicas than before copy it; who leads stays.", [1], [1, 2, 3], 1),
    "to_fewer": ("Replicas that are not wanted go at once.", [1, 2, 3], [1], 1),
    "without_its_leader": ("A leader that is to go hands over to one that stays.", [1, 2, 3], [2, 3], 2),
    "in_another_order": ("Another order changes who should lead, not who does.", [1, 2], [2, 1], 1),
    "to_all_others": ("Nobody of before has it afterwards.", [1], [3, 2], 3),
}


def moved(ask: ClusterAsk, before: list[int], after: list[int], leader: int) -> None:
    topic = ask.placed(before)
    ask.fill(topic, 3) if before[0] == 1 else None
    reassign(ask, topic, after)
    ask.becomes(topic, leader=leader, replicas=after, isr=after)
    going_on(ask, topic)
    describe(ask, topic)


for name, (behaviour, *rest) in MOVES.items():
    row(f"moved_{name}", behaviour, partial(moved, before=rest[0], after=rest[1], leader=rest[2]))


# Replicas that no partition can have.
REFUSED: dict[str, tuple[str, list[int]]] = {
    "to_a_stranger": ("A broker that nobody knows is named.", [1, 9]),
    "to_a_negative_broker": ("No broker has a negative id.", [-1, 1]),
    "to_one_twice": ("A broker cannot have two replicas of one partition, wherever it is named.", [2, 3, 2]),
    "to_nobody": ("A partition of several brokers cannot go to none.", []),
}


def refused(ask: ClusterAsk, replicas: list[int]) -> None:
    topic = ask.placed([1, 2], [1, 2])
    reassign(ask, topic, replicas, [2, 1])
    ask.becomes(topic, 1, replicas=[2, 1])
    describe(ask, topic)


for name, (behaviour, replicas) in REFUSED.items():
    row(f"refused_move_{name}", f"{behaviour} The other partition moves.", partial(refused, replicas=replicas))


@clustered
def moving_on(ask: ClusterAsk) -> None:
    """A partition on its way is listed with who comes and who goes, until it is called off."""
    stranger = ask.pretend()
    topic = ask.placed([1, 2], [1, 2])
    going_on(ask, topic, 0, 1)
    reassign(ask, topic, [1, stranger.id])
    ask.becomes(topic, replicas=[1, stranger.id, 2])
    going_on(ask, topic, 0, 1, 7)
    describe(ask, topic)
    reassign(ask, topic, None)
    ask.becomes(topic, replicas=[1, 2])
    going_on(ask, topic, 0, 1)
    describe(ask, topic)
    reassign(ask, topic, None)


@clustered
def moving_among_others(ask: ClusterAsk) -> None:
    """Null lists every partition on its way."""
    stranger = ask.pretend()
    topic = ask.placed([1], [1])
    reassign(ask, topic, [stranger.id], [1])
    answer = ask.quiet(ListPartitionReassignmentsRequest(60_000, None), ListPartitionReassignmentsResponse, 0)
    ask.note("of this topic", [each for each in answer.topics if each.name == topic.name])
    reassign(ask, topic, None)


@clustered
def moving_to_a_fenced_broker(ask: ClusterAsk) -> None:
    """A broker that is registered and does not serve may be given a partition."""
    stranger = ask.pretend(serves=False)
    topic = ask.placed([1])
    reassign(ask, topic, [stranger.id])
    going_on(ask, topic)
    reassign(ask, topic, None)


@clustered
def moving_another_way(ask: ClusterAsk) -> None:
    """Another wish replaces one that goes on; who was coming and is not wanted any more goes."""
    first, second = ask.pretend(), ask.pretend()
    topic = ask.placed([1, 2])
    reassign(ask, topic, [first.id, 2])
    going_on(ask, topic)
    reassign(ask, topic, [second.id, 2])
    going_on(ask, topic)
    reassign(ask, topic, [1, 2, second.id])
    going_on(ask, topic)
    reassign(ask, topic, None)
    going_on(ask, topic)


@clustered
def moving_back(ask: ClusterAsk) -> None:
    """A wish for the replicas of before ends one that goes on."""
    stranger = ask.pretend()
    topic = ask.placed([1, 2])
    reassign(ask, topic, [stranger.id])
    going_on(ask, topic)
    reassign(ask, topic, [1, 2])
    going_on(ask, topic)


@clustered
def moving_the_same_way_twice(ask: ClusterAsk) -> None:
    """The same wish again changes nothing."""
    stranger = ask.pretend()
    topic = ask.placed([1, 2])
    for _ in range(2):
        reassign(ask, topic, [2, stranger.id])
        going_on(ask, topic)
    reassign(ask, topic, None)


@clustered
def moving_with_as_many_replicas(ask: ClusterAsk) -> None:
    """Where the replication factor has to stay, a move to more or fewer brokers is refused, also on its way."""
    stranger = ask.pretend()
    topic = ask.placed([1, 2])
    reassign(ask, topic, [1], factor_may_change=False)
    reassign(ask, topic, [1, 2, 3], factor_may_change=False)
    reassign(ask, topic, [1, stranger.id], factor_may_change=False)
    reassign(ask, topic, [1, 2, stranger.id], factor_may_change=False)
    reassign(ask, topic, None, factor_may_change=False)
    going_on(ask, topic)


@clustered
def moving_whole_topics(ask: ClusterAsk) -> None:
    """Each partition of several topics has its own outcome."""
    first = ask.placed([1], [1], suffix="a")
    second = ask.placed([1], suffix="b")
    wanted = [
        ReassignableTopic(first.name, [ReassignablePartition(0, [2]), ReassignablePartition(5, [2])]),
        ReassignableTopic(second.name, [ReassignablePartition(0, None)]),
        ReassignableTopic(ask.name("absent"), [ReassignablePartition(0, [1])]),
    ]
    ask.call(AlterPartitionReassignmentsRequest(60_000, True, wanted), AlterPartitionReassignmentsResponse, 1)


@clustered
def moving_asked_of_another_broker(ask: ClusterAsk) -> None:
    """Any broker takes the wish, and shows what goes on."""
    stranger = ask.pretend()
    topic = ask.placed([1])
    parts = [ReassignableTopic(topic.name, [ReassignablePartition(0, [1, stranger.id])])]
    request = AlterPartitionReassignmentsRequest(60_000, True, parts)
    ask.call(request, AlterPartitionReassignmentsResponse, 0, wire=ask.node(2))
    asked = [ListPartitionReassignmentsTopics(topic.name, [0])]
    ask.call(ListPartitionReassignmentsRequest(60_000, asked), ListPartitionReassignmentsResponse, 0, wire=ask.node(3))


@clustered
def moving_a_partition_of_a_deleted_topic(ask: ClusterAsk) -> None:
    """With its topic a partition on its way is gone."""
    stranger = ask.pretend()
    topic = ask.placed([1])
    reassign(ask, topic, [stranger.id])
    ask.delete(topic)
    going_on(ask, topic)
    reassign(ask, topic, None)


@clustered
def growing_while_it_moves(ask: ClusterAsk) -> None:
    """New partitions of a topic on its way have as many replicas as the first one has just then."""
    from tests.conformance.cluster_scenarios.placing import grow

    stranger = ask.pretend()
    topic = ask.placed([1])
    reassign(ask, topic, [1, stranger.id])
    grow(ask, topic, 2, [2])
    grow(ask, topic, 2, [2, 3])
    reassign(ask, topic, None)
