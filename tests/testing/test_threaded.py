"""A broker in a thread: started and stopped from outside, asked from outside."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

import moldau
import moldau.testing
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, StorageError
from moldau.testing.threaded import ThreadedBroker
from tests.support.log.log_batches import make_batch
from tests.support.threads import OwnThreads
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one, produce


def test_it_keeps_its_directory_over_a_restart(tmp_path: Path) -> None:
    broker = ThreadedBroker(tmp_path / "data", config={"num.partitions": 2})
    with broker:
        broker.create_topic("kept")
        with Wire("127.0.0.1", broker.port) as wire:
            assert produce(wire, Topic("kept"), make_batch()).base_offset == 0
    with broker, Wire("127.0.0.1", broker.port) as wire:
        assert fetch_one(wire, Topic("kept")).high_watermark == 1
        assert broker.faults is not None


def test_an_ephemeral_broker_leaves_no_files_or_threads(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, threads: OwnThreads
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    with ThreadedBroker() as broker:
        assert len(os.listdir(tmp_path)) == 1
        assert threads.alive()
        assert broker.bootstrap_servers == f"127.0.0.1:{broker.port}"
    assert os.listdir(tmp_path) == []
    assert not threads.alive()


def test_two_brokers_have_their_own_ports_and_topics(broker: ThreadedBroker, topic: str) -> None:
    with ThreadedBroker() as other:
        assert other.port != broker.port
        assert other.create_topic(topic, 1) == topic


def test_a_failed_start_gives_its_reason_and_can_be_repeated(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"unknown setting no\.such"):
        ThreadedBroker(config={"no.such": 1}).start()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        broker = ThreadedBroker(port=taken.getsockname()[1])
        with pytest.raises(StorageError, match="cannot listen"):
            broker.start()
    with broker:
        assert broker.port


def test_a_stopped_broker_rejects_calls_that_need_it_running() -> None:
    broker = ThreadedBroker()
    for ask in (lambda: broker.port, lambda: broker.bootstrap_servers, lambda: broker.faults):
        with pytest.raises(RuntimeError, match="not running"):
            ask()
    with pytest.raises(RuntimeError, match="not running"):
        broker.create_topic("t")
    assert broker.stop()
    with broker, pytest.raises(RuntimeError, match="already"):
        broker.start()


def test_topics_are_created_and_deleted_with_kafka_errors(broker: ThreadedBroker) -> None:
    assert broker.create_topic("made", 3, {"retention.ms": 1000, "unclean.leader.election.enable": False}) == "made"
    topic = broker._embedded.server.controller.image.topics_by_name["made"]
    assert len(topic.partitions) == 3
    with pytest.raises(KafkaError) as again:
        broker.create_topic("made")
    assert again.value.code == ErrorCode.TOPIC_ALREADY_EXISTS
    with pytest.raises(KafkaError) as bad:
        broker.create_topic("worse", config={"retention.ms": "soon"})
    assert bad.value.code == ErrorCode.INVALID_CONFIG
    broker.delete_topic("made")
    with pytest.raises(KafkaError) as gone:
        broker.delete_topic("made")
    assert gone.value.code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_exported_names_exist_and_match_the_type_stubs() -> None:
    for package in (moldau, moldau.testing):
        assert package.__file__ is not None
        stub = Path(package.__file__ + "i").read_text()
        for name in set(package.__all__) - {"__version__"}:
            assert getattr(package, name).__name__ == name
            assert f"import {name} as {name}\n" in stub
        assert stub.count(" as ") == len(set(package.__all__) - {"__version__"})
    with pytest.raises(AttributeError, match="nothing_like_it"):
        _ = moldau.testing.nothing_like_it
