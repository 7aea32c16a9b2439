"""Transactions as plain values, over a broker of ours; on both brokers: tests/interop/commands."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import patch

import pytest

from moldau.cli.diagnostics import doctor_cluster
from moldau.client.admin import transactions
from moldau.client.config import Connection
from moldau.client.errors import NotFound
from moldau.core.base.errors import KafkaError
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import fetch_one, new_name, new_topic
from tests.support.wire.transactional_producer import Producer


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    settings = {"transaction.partition.verification.enable": "false"}  # so that transactions can hang
    with InProcessBroker(tmp_path_factory.mktemp("broker"), settings) as started:
        yield started


@pytest.fixture
def wire(broker: InProcessBroker) -> Iterator[Wire]:
    with broker.connect() as connection:
        yield connection


@pytest.fixture
def connection(broker: InProcessBroker) -> Connection:
    return Connection.build(f"{broker.host}:{broker.port}", "")


def test_an_open_transaction_is_listed_and_described(wire: Wire, connection: Connection) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.add(topic.name)
    found = {each.transactional_id: each for each in transactions.transactions(connection, ["Ongoing"])}
    assert (found[me.name].producer_id, found[me.name].state) == (me.id, "Ongoing")
    one = transactions.transaction(connection, me.name)
    assert (one.epoch, one.state, one.partitions) == (me.epoch, "Ongoing", ((topic.name, 0),))
    with pytest.raises(KafkaError, match="no such state: nonsense"):
        transactions.transactions(connection, ["nonsense"])
    with pytest.raises(NotFound):
        transactions.transaction(connection, "nobody")


def test_a_producer_is_fenced(wire: Wire, connection: Connection) -> None:
    topic = new_topic(wire)
    me = Producer(wire.call, new_name())
    me.begin()
    me.add(topic.name)
    transactions.fence(connection, me.name)
    assert me.end().error_code == 90
    assert me.describe().transaction_state == "Empty"


def test_a_hanging_transaction_is_found_and_aborted(wire: Wire, connection: Connection) -> None:
    topic = new_topic(wire, 2)
    known = Producer(wire.call, new_name())
    lost = Producer(wire.call, new_name())
    known.begin()
    known.add(topic.name, 1)
    known.produce(topic, partition=1)
    lost.begin()
    lost.produce(topic, version=9)
    (found,) = transactions.find_hanging(connection, 0)
    assert (found.partition, found.start_offset, found.producer_id) == ((topic.name, 0), 0, lost.id)
    assert transactions.find_hanging(connection, 3_600_000) == []
    with pytest.raises(NotFound):
        transactions.abort_hanging(connection, (topic.name, 0), 7)
    with pytest.raises(KafkaError, match="is not hanging"):
        transactions.abort_hanging(connection, (topic.name, 1), 0)
    assert transactions.abort_hanging(connection, (topic.name, 0), 0) == found
    assert fetch_one(wire, topic).last_stable_offset == 2
    assert transactions.find_hanging(connection, 0) == []


def test_doctor_names_a_partition_whose_transaction_has_hung_for_long(wire: Wire, connection: Connection) -> None:
    def findings() -> list[str]:
        return [str(each) for each in doctor_cluster.cluster(connection, write=False) if "transactions" in str(each)]

    topic = new_topic(wire)
    lost = Producer(wire.call, new_name())
    lost.begin()
    lost.produce(topic, version=9)
    with patch.object(doctor_cluster, "HANGING_MS", 0):
        (finding,) = findings()
        assert f"{topic.name}-0" in finding
        transactions.abort_hanging(connection, (topic.name, 0), 0)
        assert findings() == []
