"""`moldau txn` against Moldau and against Apache Kafka, and Kafka's own tool against Moldau."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from tests.interop.commands.test_cli import Shell, cluster, moldau, topic
from tests.support import peer, requirements
from tests.support.brokers.process import BrokerProcess
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one, new_topic
from tests.support.wire.transactional_producer import Producer, errors

__all__ = ["cluster", "moldau", "topic"]

TOOL = "org.apache.kafka.tools.TransactionsCommand"
BROKER = 4
EVERY_BROKER = ""
SET = 0
DELETE = 1


@contextmanager
def unverified(wire: Wire) -> Iterator[None]:
    """Older clients may write into partitions that their transaction has not: so transactions come to hang."""

    def alter(op: int) -> None:
        change = AlterableConfig("transaction.partition.verification.enable", op, "false" if op == SET else None)
        request = IncrementalAlterConfigsRequest([AlterConfigsResource(BROKER, EVERY_BROKER, [change])])
        (answer,) = wire.call(request, IncrementalAlterConfigsResponse, 1).responses
        assert answer.error_code == 0, answer

    alter(SET)
    try:
        yield
    finally:
        alter(DELETE)


def hang(wire: Wire, topic: Topic, name: str) -> Producer:
    """Leave a transaction open that its coordinator does not know."""
    lost = Producer(wire.call, name)
    lost.begin()
    with unverified(wire):
        wait_until(lambda: lost.produce(topic, b"lost", version=9).error_code == 0)
    return lost


def test_transactions_are_shown_and_aborted(moldau: Shell, cluster: BrokerProcess, topic: str) -> None:
    with Wire(cluster.host, cluster.port) as wire:
        me = Producer(wire.call, f"id-{topic}")
        me.begin()
        wait_until(lambda: errors(me.add(topic, 0, 2)) == [0, 0])  # Apache Kafka may not have heard of a new topic
        rows = {row["transactional_id"]: row for row in moldau.json("txn", "list", "--state", "Ongoing")}
        assert rows[me.name]["producer_id"] == me.id
        shown = moldau.json("txn", "describe", me.name)
        assert (shown["state"], shown["partitions"]) == ("Ongoing", [f"{topic}:0", f"{topic}:2"])
        moldau("txn", "abort", me.name, "--yes")
        assert me.end().error_code == 90
    moldau.any("txn", "describe", "nobody")
    assert moldau.code == 3


def test_hanging_transactions_are_found_and_aborted(moldau: Shell, cluster: BrokerProcess) -> None:
    with Wire(cluster.host, cluster.port) as wire:
        topic = new_topic(wire)
        lost = hang(wire, topic, f"id-{topic.name}")
        found = moldau.json("txn", "list", "--hanging", "--older-than", "PT0S")
        (mine,) = [row for row in found if row["topic"] == topic.name]
        assert (mine["at"], mine["producer_id"]) == (f"{topic.name}:0:0", lost.id)
        moldau("txn", "abort", "--at", mine["at"], "--yes")
        assert fetch_one(wire, topic).last_stable_offset == 2


@pytest.mark.external
def test_kafkas_tool_aborts_what_hangs(broker: BrokerProcess) -> None:
    requirements.need_peer()
    with Wire(broker.host, broker.port) as wire:
        topic = new_topic(wire)
        hang(wire, topic, f"id-{topic.name}")
        place = ("--topic", topic.name, "--partition", "0", "--start-offset", "0")
        peer.run_tool(TOOL, "--bootstrap-server", broker.bootstrap, "abort", *place)
        part = fetch_one(wire, topic)
        assert (part.last_stable_offset, part.high_watermark) == (2, 2)
