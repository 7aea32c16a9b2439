"""AlterPartition: what a leader may say of the replicas in sync with it, and what becomes of it.

The leader is a broker that only the controller knows.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from moldau.core.protocol.messages.alter_partition import BrokerState
from tests.conformance.cluster_scenarios.describing import describe
from tests.conformance.cluster_scenarios.reassigning import going_on, reassign
from tests.conformance.clustered import ClusterAsk, clustered, row

# What is said beside the truth (a leader with replicas 1 and 2), by the names of the request's fields.
REFUSED: dict[str, tuple[str, dict[str, Any]]] = {
    "of_a_later_leader": ("A leader epoch that the controller does not know yet.", {"leader_epoch": 7}),
    "of_a_later_partition": ("A partition epoch that the controller does not know yet.", {"partition_epoch": 7}),
    "of_no_partition": ("A partition that the topic does not have.", {"partition_index": 3}),
    "of_no_topic": ("A topic id that nobody has.", {"topic_id": b"nobody's topic  "}),
    "by_an_earlier_process": ("A broker epoch of before.", {"broker_epoch": 1}),
    "by_a_stranger": ("A broker that is not registered.", {"broker_id": 99}),
    "while_it_recovers": ("A leader that has recovered does not recover again.", {"leader_recovery_state": 1}),
}


def refused(ask: ClusterAsk, said: dict[str, Any]) -> None:
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1, 2])
    leader.say_in_sync(topic, [leader.id, 1], **said)
    ask.becomes(topic, isr=[leader.id, 1, 2])


for name, (behaviour, said) in REFUSED.items():
    row(f"in_sync_{name}", behaviour, partial(refused, said=said))

# Who is said to be in sync, of leader L with replicas 1 and 2.
STRANGE: dict[str, tuple[str, list[int]]] = {
    "nobody": ("Not even the leader is in sync.", []),
    "without_the_leader": ("The leader itself is always in sync.", [1]),
    "another_broker": ("A broker that is no replica is not in sync.", [0, 3]),
    "one_twice": ("A replica is in sync once.", [0, 1, 1]),
}


def strange(ask: ClusterAsk, in_sync: list[int]) -> None:
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1, 2])
    for version in (2, 3):
        leader.say_in_sync(topic, [id or leader.id for id in in_sync], version=version)


for name, (behaviour, in_sync) in STRANGE.items():
    row(f"in_sync_{name}", behaviour, partial(strange, in_sync=in_sync))


@clustered
def in_sync_fewer_and_more(ask: ClusterAsk) -> None:
    """Replicas go and come, and each change has its own epoch."""
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1, 2])
    leader.say_in_sync(topic, [leader.id, 1])
    leader.say_in_sync(topic, [leader.id], partition_epoch=1, version=2)
    ask.becomes(topic, isr=[leader.id])
    describe(ask, topic)
    leader.say_in_sync(topic, [leader.id, 2, 1], partition_epoch=2)
    ask.becomes(topic, isr=[leader.id, 1, 2])
    describe(ask, topic)


@clustered
def in_sync_as_before(ask: ClusterAsk) -> None:
    """Who says nothing new is answered with what is."""
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1])
    for _ in range(2):
        leader.say_in_sync(topic, [leader.id, 1])


@clustered
def in_sync_by_an_old_epoch(ask: ClusterAsk) -> None:
    """Who missed a change of the partition has to look first: INVALID_UPDATE_VERSION."""
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1, 2])
    leader.say_in_sync(topic, [leader.id, 1])
    leader.say_in_sync(topic, [leader.id, 2])


@clustered
def in_sync_by_an_old_leader(ask: ClusterAsk) -> None:
    """Who does not lead any more is not heard: FENCED_LEADER_EPOCH."""
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1])
    leader.beat(want_fence=True)
    ask.becomes(topic, leader=1)
    leader.beat()
    leader.say_in_sync(topic, [leader.id])


@clustered
def in_sync_by_a_follower(ask: ClusterAsk) -> None:
    """Nor is who never led."""
    follower = ask.pretend()
    topic = ask.placed([1, follower.id])
    follower.say_in_sync(topic, [follower.id])


@clustered
def in_sync_on_a_fenced_broker(ask: ClusterAsk) -> None:
    """A replica whose broker does not serve cannot be in sync: INELIGIBLE_REPLICA."""
    leader = ask.pretend()
    other = ask.pretend(serves=False)
    topic = ask.placed([leader.id, other.id])
    for version in (2, 3):
        leader.say_in_sync(topic, [leader.id, other.id], version=version)


@clustered
def in_sync_in_an_earlier_process(ask: ClusterAsk) -> None:
    """Nor can one that was seen before its broker started anew."""
    leader = ask.pretend()
    other = ask.pretend(serves=False)
    topic = ask.placed([leader.id, other.id])
    other.beat()
    seen = [BrokerState(leader.id, leader.epoch), BrokerState(other.id, other.epoch - 1)]
    leader.say_in_sync(topic, [], new_isr_with_epochs=seen)
    seen[1] = BrokerState(other.id, other.epoch)
    leader.say_in_sync(topic, [], new_isr_with_epochs=seen)


@clustered
def in_sync_at_the_end_of_a_move(ask: ClusterAsk) -> None:
    """When all that come are in sync those that go are gone, and another leads: NEW_LEADER_ELECTED."""
    leader = ask.pretend()
    next_one = ask.pretend()
    topic = ask.placed([leader.id])
    reassign(ask, topic, [next_one.id])
    leader.say_in_sync(topic, [leader.id, next_one.id], partition_epoch=1)
    going_on(ask, topic)
    ask.becomes(topic, leader=next_one.id)
    describe(ask, topic)


@clustered
def in_sync_below_the_minimum(ask: ClusterAsk) -> None:
    """A leader may be the only one in sync, whatever min.insync.replicas says; the others may still lead."""
    leader = ask.pretend()
    topic = ask.placed([leader.id, 1, 2], min_insync_replicas="2")
    leader.say_in_sync(topic, [leader.id])
    ask.becomes(topic, isr=[leader.id])
    describe(ask, topic)
    leader.say_in_sync(topic, [leader.id, 1], partition_epoch=1)
    ask.becomes(topic, isr=[leader.id, 1])
    describe(ask, topic)
