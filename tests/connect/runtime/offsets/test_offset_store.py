"""Positions in the records of Kafka Connect: as it writes them, and as we do."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pytest
from confluent_kafka import Producer

from moldau.client.admin.admin_client import Admin
from moldau.connect.runtime.offsets.offset_store import SourceOffsetStore, ensure_offsets_topic
from moldau.core.base.errors import ConfigError
from tests.support.apps.connect_rig import ConnectRig


def test_an_offset_is_read_only_by_its_own_connector() -> None:
    one = SourceOffsetStore("a")
    other = SourceOffsetStore("b")
    again = SourceOffsetStore("a")
    record = one.record({"filename": "/x"}, {"position": 5})
    assert record == (b'["a",{"filename":"/x"}]', b'{"position":5}')
    for each in (other, again):
        each.take(*record)
    assert list(other.positions) == []
    assert again.positions.get({"filename": "/x"}) == {"position": 5}
    again.take(*one.record({"filename": "/x"}, None))
    assert list(again.positions) == []


def test_nothing_is_kept_of_partitions_that_are_forgotten() -> None:
    stored = SourceOffsetStore("a")
    for number in range(10):
        stored.record({"filename": f"/{number}"}, {"position": 5})
        stored.set({"filename": f"/{number}"}, {"position": 5})
        stored.take(*stored.record({"filename": f"/{number}"}, None))
    assert not stored._keys


def test_an_existing_key_keeps_its_bytes_when_it_is_rewritten() -> None:
    stored = SourceOffsetStore("a")
    key = b'["a", {"table": "t", "protocol": "1"}]'
    stored.take(key, b'{"incrementing":7}')
    assert stored.record({"protocol": "1", "table": "t"}, {"incrementing": 8})[0] == key


@pytest.mark.parametrize(
    "record", [(None, b"{}"), (b"x", b"{}"), (b'["a"]', b"{}"), (b'["a",{}]', b"{"), (b'["a",{}]', b"1")]
)
def test_foreign_and_malformed_offset_records_are_skipped(record: tuple[bytes | None, bytes]) -> None:
    stored = SourceOffsetStore("a")
    stored.take(*record)
    assert list(stored.positions) == []


@pytest.mark.parametrize("position", [{"gaps": [1]}, {"at": {}}, {1: 2}])
def test_nested_positions_are_refused(position: Mapping[Any, Any]) -> None:
    with pytest.raises(TypeError):
        SourceOffsetStore("a").record({"table": "t"}, position)


def test_the_topic_is_made_compacted_or_refused(rig: ConnectRig) -> None:
    cluster = Admin(rig.connection)
    for _ in range(2):
        ensure_offsets_topic(cluster, "offsets", 3, -1)
    assert len(cluster.topics(["offsets"])[0].partitions) == 3
    settings = {each.name: each.value for each in cluster.topic_configs("offsets")}
    assert int(settings["segment.bytes"] or 0) <= 16 << 20  # the newest one is read at each start
    with pytest.raises(ConfigError, match=r"lines has cleanup\.policy=delete"):
        ensure_offsets_topic(cluster, "lines", 1, -1)


def test_positions_are_read_from_all_partitions(rig: ConnectRig) -> None:
    ensure_offsets_topic(Admin(rig.connection), "offsets", 5, -1)
    written = SourceOffsetStore("a")
    producer = Producer({"bootstrap.servers": rig.connection.bootstrap})
    for number in range(3):  # some partitions stay empty
        key, value = written.record({"file": number}, {"position": number})
        producer.produce("offsets", value, key, partition=number)
    assert producer.flush(60) == 0
    found = SourceOffsetStore("a")
    found.load(rig.connection, "offsets")
    assert {part["file"]: at["position"] for part, at in found.positions} == {0: 0, 1: 1, 2: 2}


def test_the_newest_offset_wins_across_partitions(rig: ConnectRig) -> None:
    """As after the topic got more partitions."""
    ensure_offsets_topic(Admin(rig.connection), "offsets", 3, -1)
    written = SourceOffsetStore("a")
    producer = Producer({"bootstrap.servers": rig.connection.bootstrap})
    for file, partitions in {"up": (0, 2), "down": (2, 0)}.items():
        for position, partition in enumerate(partitions):
            key, value = written.record({"file": file}, {"position": position})
            producer.produce("offsets", value, key, partition=partition, timestamp=1_700_000_000_000 + position)
    assert producer.flush(60) == 0
    found = SourceOffsetStore("a")
    found.load(rig.connection, "offsets")
    assert {part["file"]: at["position"] for part, at in found.positions} == {"up": 1, "down": 1}
