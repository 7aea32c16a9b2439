"""Groups of the consumer protocol (KIP-848) with librdkafka and Java's consumer, in processes that are killed.

What holds through all of it: every record is read, and no partition has two owners at a time.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import confluent_kafka
import pytest

from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.watched_members import Command, Host, Watch, java_client, librdkafka
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

PARTITIONS = 6
PATIENCE_S = 60
# Who is killed is missed after ten seconds; a shorter session could end while the machine is busy.
QUICK = {
    "offsets.topic.num.partitions": "3",
    "group.consumer.min.session.timeout.ms": "10000",
    "group.consumer.session.timeout.ms": "10000",
    "group.consumer.min.heartbeat.interval.ms": "300",
    "group.consumer.heartbeat.interval.ms": "300",
    "group.consumer.assignment.interval.ms": "100",
}


@pytest.fixture(scope="module")
def quick(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    with chosen(tmp_path_factory.mktemp("quick"), QUICK) as running:
        yield running


@pytest.fixture(scope="module", params=[librdkafka, pytest.param(java_client, marks=pytest.mark.external)])
def process(request: pytest.FixtureRequest, quick: BrokerProcess) -> Iterator[Host]:
    """One process of each client for all members that nobody kills."""
    with Host(request.param(quick.bootstrap), Watch()) as running:
        yield running


@pytest.fixture
def host(process: Host, story: Story) -> Iterator[Host]:
    process.watch = story.watch
    yield process
    process.empty()


@pytest.fixture
def story(quick: BrokerProcess) -> Story:
    return Story(quick)


class Story:
    """A topic and a group of its own, records that are sent, and who reads them."""

    def __init__(self, broker: BrokerProcess) -> None:
        self.broker = broker
        self.name = f"story-{uuid.uuid4().hex[:8]}"
        self.watch = Watch()
        self.sent: set[str] = set()
        make_topic(broker.bootstrap, self.name, PARTITIONS, {})

    def host(self, client: Command) -> Host:
        """A process of its own, to be killed."""
        return Host(client(self.broker.bootstrap), self.watch)

    def send(self, topic: str = "", partitions: int = PARTITIONS) -> None:
        producer = confluent_kafka.Producer({"bootstrap.servers": self.broker.bootstrap})
        for number in range(len(self.sent), len(self.sent) + 60):
            producer.produce(topic or self.name, f"value {number}", partition=number % partitions)
            self.sent.add(f"value {number}")
        assert producer.flush(PATIENCE_S) == 0

    def shared_by(self, *names: str, partitions: int = PARTITIONS) -> None:
        """Wait until these members have all partitions, and have read all there is."""
        wait_until(lambda: self.watch.shared_by(set(names), partitions), f"{names} share")
        self.send()
        wait_until(lambda: self.sent <= set(self.watch.seen), "all is read")
        assert self.watch.overlaps() == []


@pytest.mark.external
@pytest.mark.timeout(300)
def test_members_of_two_clients_come_go_and_are_killed(quick: BrokerProcess, story: Story) -> None:
    with story.host(librdkafka) as stays, story.host(librdkafka) as falls, story.host(java_client) as java:
        stays.join("r1", story.name, story.name)
        story.shared_by("r1")
        java.join("j1", story.name, story.name)
        falls.join("r2", story.name, story.name)
        story.shared_by("r1", "j1", "r2")
        stays.join("r3", story.name, story.name)
        story.shared_by("r1", "j1", "r2", "r3")
        stays.leave("r1")
        story.shared_by("j1", "r2", "r3")
        quick.restart()
        story.shared_by("j1", "r2", "r3")
        quick.kill()
        quick.start()
        story.shared_by("j1", "r2", "r3")
        falls.kill()
        java.kill()
        story.shared_by("r3")


def test_a_static_member_that_returns_disturbs_nobody(host: Host, story: Story) -> None:
    host.join("stays", story.name, story.name, instance="one")
    host.join("goes", story.name, story.name, instance="two")
    story.shared_by("stays", "goes")
    had = {name: set(parts) for name, parts in story.watch.owned.items()}
    changes = len([held for held in story.watch.history if held.member == "stays"])
    host.leave("goes")
    host.join("returns", story.name, story.name, instance="two")
    story.shared_by("stays", "returns")
    assert set(story.watch.owned["returns"]) == had["goes"]
    assert set(story.watch.owned["stays"]) == had["stays"]
    assert len([held for held in story.watch.history if held.member == "stays"]) == changes


def test_a_pattern_finds_topics_that_come_later(host: Host, story: Story) -> None:
    host.join("m", story.name, f"^{story.name}(-[a-z]+)?$")
    story.shared_by("m")
    make_topic(story.broker.bootstrap, f"{story.name}-later", 2, {})
    make_topic(story.broker.bootstrap, f"{story.name}-2", 2, {})
    story.send(f"{story.name}-later", 2)
    story.shared_by("m", partitions=PARTITIONS + 2)


@pytest.mark.timeout(300)
def test_a_group_moves_to_the_consumer_protocol_and_back_member_by_member(host: Host, story: Story) -> None:
    for name in ("old1", "old2"):
        host.join(name, story.name, story.name, "classic")
    story.shared_by("old1", "old2")
    here = ["old1", "old2"]
    for name, protocol in (("new1", "consumer"), ("new2", "consumer"), ("back1", "classic"), ("back2", "classic")):
        host.join(name, story.name, story.name, protocol)
        here.append(name)
        story.shared_by(*here)
        host.leave(here.pop(0))
        story.shared_by(*here)
