"""A group member closes without a pending rebalance, and otherwise as confluent-kafka's consumer does."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.group_consumer import GroupConsumer
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

STATIC = {"group.instance.id": "one"}
COOPERATIVE = {"partition.assignment.strategy": "cooperative-sticky"}
QUICK = {"group.id": "g", "auto.offset.reset": "earliest", "fetch.wait.max.ms": 10}


class FinalClose(Consumer):
    """Stands between `GroupConsumer` and the library, whose `close` may hang at a pending rebalance."""

    assignment_at_close: list[TopicPartition] | None = None
    member_at_close: str | None = None

    def close(self) -> None:
        self.assignment_at_close = self.assignment()
        self.member_at_close = self.memberid()
        super().close()


class WatchedConsumer(GroupConsumer, FinalClose):
    pass


@pytest.fixture
def connection(tmp_path: Path) -> Iterator[Connection]:
    with InProcessBroker(tmp_path, {"offsets.topic.num.partitions": "1"}) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        Admin(connection).create_topic("t", 1, 1, {})
        producer = connection.producer({})
        for _ in range(3):
            producer.produce("t", b"value")
        producer.flush()
        yield connection


def states(connection: Connection) -> list[str]:
    return [group.state.lower() for group in Admin(connection).groups()]


@pytest.mark.parametrize("settings", [{}, COOPERATIVE, STATIC, STATIC | COOPERATIVE], ids=str)
def test_an_assignment_that_was_not_polled_is_settled_before_the_close(
    connection: Connection, settings: dict[str, Any]
) -> None:
    consumer = WatchedConsumer({"bootstrap.servers": connection.bootstrap, **QUICK, **settings})
    calls: list[str] = []
    consumer.subscribe(["t"], lambda *_: calls.append("assign"), lambda *_: calls.append("revoke"))
    wait_until(lambda: states(connection) == ["stable"], "the member has its assignment")
    consumer.close()
    assert not calls
    assert not Admin(connection).committed("g")
    is_static = "group.instance.id" in settings
    assert states(connection) == ["stable" if is_static else "empty"]
    if is_static:
        assert consumer.assignment_at_close


@pytest.mark.parametrize("settings", [{}, COOPERATIVE, STATIC], ids=str)
def test_closing_commits_only_the_records_that_were_returned(connection: Connection, settings: dict[str, Any]) -> None:
    consumer = connection.consumer(QUICK | settings)
    assert isinstance(consumer, GroupConsumer)
    revoked: list[TopicPartition] = []
    consumer.subscribe(["t"], on_revoke=lambda _, partitions: revoked.extend(partitions))
    wait_until(lambda: consumer.poll(0.1) is not None, "it has read one record")
    consumer.close()
    consumer.close()
    assert Admin(connection).committed("g") == {("t", 0): 1}
    assert revoked == [TopicPartition("t", 0)]


def test_a_cooperative_member_leaves_before_the_close(connection: Connection) -> None:
    consumer = WatchedConsumer({"bootstrap.servers": connection.bootstrap, **QUICK, **COOPERATIVE})
    consumer.subscribe(["t"])
    wait_until(lambda: consumer.poll(0.1) is not None, "it has read one record")
    consumer.close()
    assert not consumer.member_at_close
    assert states(connection) == ["empty"]
