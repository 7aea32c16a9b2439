"""ElectLeaders where there is somebody to choose: the preferred replica, and whoever is left."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions
from tests.conformance.asking import Topic
from tests.conformance.cluster_scenarios.describing import describe
from tests.conformance.cluster_scenarios.reassigning import reassign
from tests.conformance.clustered import ClusterAsk, changing_all, clustered

PREFERRED = 0
UNCLEAN = 1


def elect(
    ask: ClusterAsk, topic: Topic, *partitions: int, kind: int = PREFERRED, version: int = 2, node: int = 1
) -> Any:
    asked = [TopicPartitions(topic.name, list(partitions or [0]))]
    request = ElectLeadersRequest(kind, asked, 30_000)
    return ask.call(request, ElectLeadersResponse, version, wire=ask.node(node))


def turned(ask: ClusterAsk, partitions: int = 1) -> Topic:
    """A topic that 1 leads and that 2 should lead."""
    topic = ask.placed(*[[1, 2]] * partitions)
    ask.becomes(topic, partitions - 1, isr=[1, 2])
    reassign(ask, topic, *[[2, 1]] * partitions)
    ask.becomes(topic, partitions - 1, replicas=[2, 1])
    return topic


@clustered
def elected_the_preferred(ask: ClusterAsk) -> None:
    """The first replica leads again, in a new epoch."""
    topic = turned(ask)
    elect(ask, topic)
    ask.becomes(topic, leader=2)
    describe(ask, topic)
    elect(ask, topic)


@clustered
def elected_in_every_form(ask: ClusterAsk) -> None:
    """Every version elects."""
    topic = turned(ask, 3)
    for version in range(3):
        elect(ask, topic, version, version=version)


@changing_all
def elected_everywhere(ask: ClusterAsk) -> None:
    """Null asks for all partitions; those that needed nothing are left out."""
    topic = turned(ask, 2)
    elect(ask, topic, 1)
    for _ in range(2):
        answer = ask.quiet(ElectLeadersRequest(PREFERRED, None, 30_000), ElectLeadersResponse, 2)
        own = [each for each in answer.replica_election_results if each.topic == topic.name]
        ask.note("ElectLeaders of all", (answer.error_code, own))


@clustered
def elected_by_any_broker(ask: ClusterAsk) -> None:
    """A broker that is not the controller hands the wish on."""
    elect(ask, turned(ask), node=3)


@clustered
def elected_where_it_is_needed(ask: ClusterAsk) -> None:
    """Of several partitions each has its own outcome."""
    topic = ask.placed([1, 2], [1, 2])
    reassign(ask, topic, [2, 1])
    ask.becomes(topic, replicas=[2, 1])
    elect(ask, topic, 0, 1, 2)


@clustered
def elected_twice_in_one_request(ask: ClusterAsk) -> None:
    """A partition that is named twice is elected once, and answered twice."""
    elect(ask, turned(ask), 0, 0)


@clustered
def elected_a_dead_preferred(ask: ClusterAsk) -> None:
    """The first replica cannot lead while its broker does not serve: PREFERRED_LEADER_NOT_AVAILABLE."""
    stranger = ask.pretend(serves=False)
    topic = ask.placed([1])
    reassign(ask, topic, [stranger.id, 1])
    ask.becomes(topic, replicas=[stranger.id, 1])
    elect(ask, topic)
    reassign(ask, topic, None)


@clustered
def elected_a_preferred_behind(ask: ClusterAsk) -> None:
    """Nor can it while it is not in sync."""
    stranger = ask.pretend()
    topic = ask.placed([1])
    reassign(ask, topic, [stranger.id, 1])
    ask.becomes(topic, replicas=[stranger.id, 1])
    elect(ask, topic)
    reassign(ask, topic, None)


def abandoned(ask: ClusterAsk, *others: int, **configs: str) -> Topic:
    """A topic whose only replica in sync does not serve any more."""
    stranger = ask.pretend()
    topic = ask.placed([stranger.id, *others], **configs)
    ask.becomes(topic, leader=stranger.id)
    stranger.say_in_sync(topic, [stranger.id])
    ask.becomes(topic, isr=[stranger.id])
    stranger.beat(want_fence=True)
    ask.becomes(topic, leader=-1)
    return topic


@clustered
def elected_whoever_is_left(ask: ClusterAsk) -> None:
    """An unclean election makes a leader of a replica that may lack records, if it is asked for."""
    topic = abandoned(ask, 1, 2)
    elect(ask, topic)
    elect(ask, topic, kind=UNCLEAN)
    ask.becomes(topic, leader=1, isr=[1, 2])  # the other one follows at once
    describe(ask, topic)
    elect(ask, topic, kind=UNCLEAN)


@clustered
def elected_where_nobody_is_left(ask: ClusterAsk) -> None:
    """Without any broker that serves there is nobody to elect: ELIGIBLE_LEADERS_NOT_AVAILABLE."""
    topic = abandoned(ask)
    elect(ask, topic, kind=UNCLEAN)
    elect(ask, topic)


@clustered
def elected_by_itself(ask: ClusterAsk) -> None:
    """Where a topic allows unclean elections nobody has to ask for one."""
    stranger = ask.pretend()
    topic = ask.placed([stranger.id, 2], unclean_leader_election_enable="true")
    ask.becomes(topic, leader=stranger.id)
    stranger.say_in_sync(topic, [stranger.id])
    stranger.beat(want_fence=True)
    ask.becomes(topic, leader=2)
    describe(ask, topic)


@clustered
def elected_who_comes_back(ask: ClusterAsk) -> None:
    """The only one in sync leads again when its broker serves again."""
    stranger = ask.pretend()
    topic = ask.placed([stranger.id])
    ask.becomes(topic, leader=stranger.id)
    stranger.beat(want_fence=True)
    ask.becomes(topic, leader=-1)
    stranger.beat()
    ask.becomes(topic, leader=stranger.id)
    describe(ask, topic)
