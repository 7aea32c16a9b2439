"""ElectLeaders, and DescribeProducers: who leads a partition, and who writes to it."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    TopicRequest,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions
from tests.conformance.asking import Ask, Topic, scenario
from tests.conformance.forge import Sender, several
from tests.conformance.scenarios.trimming import trim

PREFERRED = 0
UNCLEAN = 1


def elect(ask: Ask, *asked: tuple[str, list[int]], kind: int = PREFERRED, version: int = 2) -> Any:
    request = ElectLeadersRequest(kind, [TopicPartitions(*each) for each in asked], 30_000)
    return ask.call(request, ElectLeadersResponse, version)


def producers(ask: Ask, *asked: tuple[str, list[int]]) -> Any:
    request = DescribeProducersRequest([TopicRequest(*each) for each in asked])
    return ask.call(request, DescribeProducersResponse, 0)


def write(ask: Ask, topic: Topic, producer: int, sequence: int, count: int = 1, epoch: int = 0) -> None:
    ask.produce(topic, several(count, ask.now, sender=Sender(producer, epoch, sequence)))


@scenario
def elect_who_leads_already(ask: Ask) -> None:
    """Where the preferred replica leads there is nothing to elect: ELECTION_NOT_NEEDED."""
    topic = ask.topic(2)
    for version in range(3):
        elect(ask, (topic.name, [0, 1]), version=version)


@scenario
def elect_whoever_is_left(ask: Ask) -> None:
    """An unclean election where somebody leads is not needed either."""
    topic = ask.topic()
    elect(ask, (topic.name, [0]), kind=UNCLEAN)


@scenario
def elect_in_unknown_places(ask: Ask) -> None:
    """Topics and partitions that do not exist are UNKNOWN_TOPIC_OR_PARTITION."""
    topic = ask.topic()
    elect(ask, (topic.name, [7, -1]), (ask.name("absent"), [0]))


@scenario
def elect_in_an_unknown_way(ask: Ask) -> None:
    """A kind of election that nobody knows."""
    topic = ask.topic()
    elect(ask, (topic.name, [0]), kind=5)


@scenario
def elect_nobody(ask: Ask) -> None:
    """No topics, and a topic without partitions, elect nobody."""
    topic = ask.topic()
    elect(ask)
    elect(ask, (topic.name, []))


@scenario
def producers_of_a_quiet_partition(ask: Ask) -> None:
    """Nobody with an id has written: no producers."""
    topic = ask.topic()
    ask.fill(topic, 2)
    producers(ask, (topic.name, [0]))


@scenario
def producers_of_a_partition(ask: Ask) -> None:
    """Each producer with its epoch, last sequence and last time."""
    topic = ask.topic()
    write(ask, topic, 7_000, 0, 3)
    write(ask, topic, 7_000, 3, 2)
    producers(ask, (topic.name, [0]))
    write(ask, topic, 7_000, 0, epoch=4)
    producers(ask, (topic.name, [0]))


@scenario
def producers_after_a_trim(ask: Ask) -> None:
    """Producers are remembered when their records are gone."""
    topic = ask.topic()
    write(ask, topic, 7_000, 0, 3)
    trim(ask, topic, (0, -1))
    producers(ask, (topic.name, [0]))


@scenario
def producers_of_unknown_places(ask: Ask) -> None:
    """Producers of topics and partitions that do not exist."""
    topic = ask.topic()
    producers(ask, (topic.name, [3, -1]), (ask.name("absent"), [0]))
    producers(ask, ("a b", [0]))


@scenario
def producers_of_nothing(ask: Ask) -> None:
    """Producers of no topics, and of no partitions."""
    topic = ask.topic()
    producers(ask)
    producers(ask, (topic.name, []))
