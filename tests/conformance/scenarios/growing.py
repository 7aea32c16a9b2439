"""CreatePartitions."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
)
from tests.conformance.asking import Ask, part, scenario
from tests.conformance.scenarios.metadata import ask_for


def wanted(name: str, count: int, *brokers: list[int], by_hand: bool = False) -> CreatePartitionsTopic:
    placed = [CreatePartitionsAssignment(each) for each in brokers] if brokers or by_hand else None
    return CreatePartitionsTopic(name, count, placed)


def grow(ask: Ask, *topics: CreatePartitionsTopic, version: int = 3, timeout_ms: int = 30_000, **more: Any) -> Any:
    request = CreatePartitionsRequest(list(topics), timeout_ms, **more)
    return ask.call(request, CreatePartitionsResponse, version)


@scenario
def grow_in_every_form(ask: Ask) -> None:
    """A topic gets more partitions, which are led and empty."""
    topic = ask.topic()
    for version in range(4):
        grow(ask, wanted(topic.name, version + 2), version=version)
    ask.served(topic.name, 5)
    ask_for(ask, topic.name)
    ask.fetch(topic, part(4))


@scenario
def grow_keeps_the_old(ask: Ask) -> None:
    """The records of the old partitions stay."""
    topic = ask.topic()
    ask.fill(topic, 2)
    grow(ask, wanted(topic.name, 3))
    ask.served(topic.name, 3)
    ask.offsets(topic, (0, -1), (2, -1))


@scenario
def grow_not_at_all(ask: Ask) -> None:
    """As many partitions as there are, or fewer, are INVALID_PARTITIONS."""
    topic = ask.topic(3)
    for count in (3, 2, 1):
        grow(ask, wanted(topic.name, count))


@scenario
def grow_to_nothing(ask: Ask) -> None:
    """Nor are zero or negative counts good."""
    topic = ask.topic()
    for count in (0, -1):
        grow(ask, wanted(topic.name, count))


@scenario
def grow_unknown_topic(ask: Ask) -> None:
    """An unknown topic is answered 3, whatever its name."""
    grow(ask, wanted(ask.name("absent"), 3))
    grow(ask, wanted("", 3))
    grow(ask, wanted("a b", 3))


@scenario
def grow_duplicates(ask: Ask) -> None:
    """A topic that comes twice is refused; the others grow."""
    topic = ask.topic(1, "a")
    other = ask.topic(1, "b")
    grow(ask, wanted(topic.name, 2), wanted(other.name, 2), wanted(topic.name, 3))


@scenario
def grow_only_validated(ask: Ask) -> None:
    """validate_only answers as if and changes nothing."""
    topic = ask.topic()
    grow(ask, wanted(topic.name, 3), validate_only=True)
    grow(ask, wanted(topic.name, 1), validate_only=True)
    ask_for(ask, topic.name)


@scenario
def grow_by_hand(ask: Ask) -> None:
    """The new partitions may be placed by hand."""
    topic = ask.topic()
    grow(ask, wanted(topic.name, 3, [1], [1]))
    ask.served(topic.name, 3)


@scenario
def grow_by_hand_with_a_wrong_count(ask: Ask) -> None:
    """As many placements as new partitions, or the placement is refused."""
    topic = ask.topic()
    grow(ask, wanted(topic.name, 3, [1]))
    grow(ask, wanted(topic.name, 2, [1], [1]))
    grow(ask, wanted(topic.name, 2, by_hand=True))


@scenario
def grow_by_hand_on_strangers(ask: Ask) -> None:
    """A broker that is not there, none, or one twice is refused."""
    topic = ask.topic()
    for brokers in ([9], [], [1, 1]):
        grow(ask, wanted(topic.name, 2, brokers))


@scenario
def grow_nothing(ask: Ask) -> None:
    """No topics to grow, no answers."""
    grow(ask)


@scenario
def grow_without_time(ask: Ask) -> None:
    """What growing with a timeout of 0 is answered."""
    topic = ask.topic()
    grow(ask, wanted(topic.name, 2), timeout_ms=0)
