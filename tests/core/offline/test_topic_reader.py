"""A topic's records out of directories that no broker has."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest
from confluent_kafka import Producer

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import StorageError
from moldau.core.offline.topic_layout import TopicLayout, topic_layout
from moldau.core.offline.topic_reader import missing_partitions, topic_records
from moldau.core.protocol.stored.metadata import PartitionChangeRecord
from tests.support.brokers.in_process import InProcessBroker


def write(bootstrap: str, *values: str, transaction: str = "", commit: bool = True) -> Producer:
    own = {"transactional.id": transaction} if transaction else {}
    producer = Producer({"bootstrap.servers": bootstrap, "compression.type": "zstd", **own})
    if transaction:
        producer.init_transactions(30)
        producer.begin_transaction()
    for value in values:
        producer.produce("orders", value, "k", partition=0, headers=[("a", b"b")])
    assert producer.flush(30) == 0
    if transaction and commit:
        producer.commit_transaction(30)
    return producer


def values(found: list[str], *directories: Path) -> list[str]:
    """What is read there; `found` gets the complaints."""
    batches = topic_records("orders", [str(path) for path in directories], found.append)
    return [(record.value() or b"").decode() for batch in batches for record in batch]


def test_only_records_that_a_consumer_would_get_are_read(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path / "data") as broker:
        bootstrap = f"127.0.0.1:{broker.port}"
        cluster = Admin(Connection.build(bootstrap, ""))
        cluster.create_topic("orders", 2, 1, {"segment.bytes": "1048576"})
        write(bootstrap, "deleted", "kept")
        cluster.delete_records({("orders", 0): 1})
        write(bootstrap, "committed", transaction="a")
        write(bootstrap, "aborted", transaction="b", commit=False).abort_transaction(30)
        write(bootstrap, "committed too", transaction="b")
        shutil.copytree(tmp_path / "data" / "orders-0", tmp_path / "older" / "orders-0")
        last = write(bootstrap, "open", transaction="c", commit=False)
        write(bootstrap, "last")
        del last
    complaints: list[str] = []
    expected = ["kept", "committed", "committed too", "last"]
    assert values(complaints, tmp_path / "data") == expected
    assert values(complaints, tmp_path / "older", tmp_path / "data") == expected, "the copy that reaches furthest"
    assert complaints == []
    (first,) = next(topic_records("orders", [str(tmp_path / "data")], complaints.append))
    assert (first.topic(), first.partition(), first.offset(), first.key()) == ("orders", 0, 1, b"k")
    assert list(first.headers()) == [("a", b"b")]
    with pytest.raises(StorageError, match="no records of the topic others"):
        next(topic_records("others", [str(tmp_path / "data")], complaints.append))
    segment = tmp_path / "data" / "orders-0" / f"{0:020}.log"
    segment.write_bytes(segment.read_bytes()[:-3])
    assert values(complaints, tmp_path / "data") == expected[:-1]
    assert "ends within a batch" in complaints[0]


def test_the_stored_names_of_tenants_topics_are_suggested(tmp_path: Path) -> None:
    for name in ("red.orders-0", "red.orders-1", "blue.orders-0", "red.old-orders-0"):
        (tmp_path / name).mkdir()
    with pytest.raises(StorageError, match=r"TENANT\.TOPIC; try blue\.orders, red\.orders$"):
        values([], tmp_path)


@pytest.fixture
def stopped(tmp_path: Path) -> Path:
    """A stopped node with three segments of one record each in orders-0, and none in orders-1."""
    with InProcessBroker(tmp_path / "data") as broker:
        bootstrap = f"127.0.0.1:{broker.port}"
        Admin(Connection.build(bootstrap, "")).create_topic("orders", 2, 1, {"segment.bytes": "1048576"})
        producer = Producer({"bootstrap.servers": bootstrap})
        for letter in "abc":
            producer.produce("orders", letter * 600_000, partition=0)
            assert producer.flush(30) == 0
    return tmp_path / "data"


@pytest.mark.parametrize("base", [1, 2])
def test_a_missing_segment_is_reported(stopped: Path, base: int) -> None:
    (stopped / "orders-0" / f"{base:020}.log").unlink()
    complaints: list[str] = []
    assert len(values(complaints, stopped)) == 2
    assert complaints == [f"{stopped}/orders-0: offsets {base} to {base} are missing"]


def test_an_intact_replica_is_preferred_to_one_with_a_damaged_older_segment(stopped: Path, tmp_path: Path) -> None:
    shutil.copytree(stopped, tmp_path / "intact")
    segment = stopped / "orders-0" / f"{0:020}.log"
    segment.write_bytes(segment.read_bytes().replace(b"aaaa", b"aaab", 1))
    complaints: list[str] = []
    assert [value[0] for value in values(complaints, stopped, tmp_path / "intact")] == ["a", "b", "c"]
    assert complaints == []


def test_a_partition_without_files_is_missing_only_if_it_had_records_or_is_elsewhere(stopped: Path) -> None:
    assert missing_partitions("orders", [str(stopped)], 2) == []
    shutil.rmtree(stopped / "orders-0")
    assert missing_partitions("orders", [str(stopped)], 2) == [0]
    meta = stopped / "meta.properties"
    meta.write_text(re.sub(r"node.id=\d+", "node.id=77", meta.read_text()))
    assert missing_partitions("orders", [str(stopped)], 2) == [0, 1]


def test_the_partitions_of_a_topic_are_known_after_its_leaders_changed(stopped: Path) -> None:
    with InProcessBroker(stopped) as broker:
        topic_id = broker.broker.controller.image.topics_by_name["orders"].id
        change = PartitionChangeRecord(partition_id=1, topic_id=topic_id, isr=[1], leader=1)
        broker.on_loop(lambda: broker.broker.controller.writer.append([change]))
    assert topic_layout("orders", [str(stopped)]) == TopicLayout(2, {"segment.bytes": "1048576"}, 1)
    assert missing_partitions("orders", [str(stopped)], 2) == []
