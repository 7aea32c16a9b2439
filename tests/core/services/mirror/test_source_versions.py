"""A mirror uses the API versions that its source offers. The source is a broker whose offer is lowered."""

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.net.node_connection import NodeConnection
from moldau.core.protocol.api_keys import APIS
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.mirrors import mirror_control, promote_mirror, start_mirror, wait_until_caught_up
from tests.support.waiting import wait_until
from tests.support.wire.batches import build
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic, produce
from tests.support.workloads.producer_load import committed_offsets, read_all

pytestmark = pytest.mark.slow

OLD = {"Fetch": 11, "ListOffsets": 4, "Metadata": 7, "OffsetFetch": 7, "FindCoordinator": 3}
SPARSE = OLD | {"OffsetFetch": 5, "ListGroups": 2, "ApiVersions": 2, "DescribeConfigs": -1, "DescribeAcls": -1}


def write_orders(broker, values):
    with Wire(broker.host, broker.port) as wire:
        produce(wire, new_topic(wire, name="orders"), build(values))


@pytest.fixture
def brokers(tmp_path, monkeypatch, highest):
    """Yield a source that offers at most the versions `highest`, and a broker that mirrors it."""
    send_version = NodeConnection.send_version

    def with_lower_versions(connection, request, version, then, deadline):
        def lowered(response):
            for api in getattr(response, "api_keys", ()):
                api.max_version = highest.get(APIS[api.api_key].name, api.max_version)
            then(response)

        send_version(connection, request, version, lowered, deadline)

    monkeypatch.setattr(NodeConnection, "send_version", with_lower_versions)
    with ThreadedBroker(tmp_path / "old") as old, ThreadedBroker(tmp_path / "new") as new:
        write_orders(old, [b"a", b"b"])
        start_mirror(new.bootstrap, old.bootstrap)
        yield old, new


def wait_for_problem(broker, text):
    with mirror_control(broker.bootstrap) as control:
        wait_until(lambda: text in str(list(control.status().troubles)), state=control.status)
        assert not control.status().is_source_unreachable


@pytest.mark.parametrize(
    ("highest", "notes"),
    [
        ({"Fetch": 12}, []),
        (OLD, ["without topic ids"]),
        (SPARSE, ["hides the settings", "hides its ACLs", "open transactions"]),
    ],
)
def test_records_and_offsets_are_copied_and_weaker_checks_are_named(brokers, notes):
    old, new = brokers
    consumer = Consumer({"bootstrap.servers": old.bootstrap, "group.id": "billing"})
    consumer.commit(offsets=[TopicPartition("orders", 0, 1)], asynchronous=False)
    consumer.close()
    for expected, note in zip(notes, wait_until_caught_up(new.bootstrap).notes, strict=True):
        assert expected in note
    new.stop()
    new.start()
    promote_mirror(new.bootstrap)
    assert read_all(new.bootstrap, "orders", 1) == {0: [(0, b"a"), (1, b"b")]}
    assert committed_offsets(new.bootstrap, "orders", "billing", 1) == {0: 1}


@pytest.mark.parametrize("highest", [OLD])
@pytest.mark.parametrize("count", [1, 2, 3])
def test_a_recreated_topic_stops_the_copy_without_topic_ids(brokers, count):
    old, new = brokers
    wait_until_caught_up(new.bootstrap)
    new.stop()
    Admin(Connection.build(old.bootstrap, "")).delete_topic("orders")
    write_orders(old, [b"other"] * count)
    new.start()
    wait_for_problem(new, "the logs have diverged")


@pytest.mark.parametrize(
    ("highest", "text"), [({"Fetch": 10}, "lacks Fetch version 11"), ({"Metadata": 3}, "support Metadata")]
)
def test_a_missing_api_is_not_called_unreachable(brokers, text):
    wait_for_problem(brokers[1], text)
