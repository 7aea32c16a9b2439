"""The stream index of a real broker through an upgrade, a move, a backup, and a turn of Apache Kafka."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.stream_index import append, fill
from moldau.cli.main import run
from moldau.core.log.file_names import parse_stream_run_file
from moldau.core.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopic,
)
from tests.support import requirements
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.log.versioned_batches import versioned_batch
from tests.support.peer import ApacheKafka
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, new_topic, produce

STREAMS = 18_000  # more than one memtable


def filled(broker: BrokerProcess) -> Topic:
    with Wire(broker.host, broker.port) as wire:
        topic = new_topic(wire, moldau_append_condition="key-version")
        fill(wire, topic, range(STREAMS), 1)
    return topic


def runs(root: Path, topic: Topic) -> list[Path]:
    return list(root.glob(f"{topic.name}-0/moldau-streams-*[0-9]"))


def indexed_end(root: Path, topic: Topic) -> int:
    """Return the offset at which the only run ends."""
    (path,) = runs(root, topic)
    _, end = parse_stream_run_file(path.name)
    assert end in (17_000, 18_000)  # the 17th batch fills the memtable; a slow sync can delay the flush by one batch
    return end


def continue_streams(broker: BrokerProcess, topic: Topic, version: int) -> None:
    with Wire(broker.host, broker.port) as wire:
        append(wire, topic, [0, STREAMS - 1], version)
        rejected = produce(wire, topic, versioned_batch([("account-7", 1)]))
        assert rejected.error_message == "MOLDAU_VERSION_CONFLICT expected=0 actual=1"


def test_the_index_follows_a_move_and_is_part_of_a_backup(tmp_path: Path) -> None:
    roots = [tmp_path / "data", tmp_path / "more"]
    with ThreadedBroker(tmp_path, {"log.dirs": ",".join(map(str, roots))}) as broker:
        topic = filled(broker)
        wait_until(lambda: any(runs(root, topic) for root in roots), "a run is written")
        (target,) = [root for root in roots if not runs(root, topic)]
        request = AlterReplicaLogDirsRequest(
            [AlterReplicaLogDir(str(target), [AlterReplicaLogDirTopic(topic.name, [0])])]
        )
        with Wire(broker.host, broker.port) as wire:
            wire.call(request, AlterReplicaLogDirsResponse, 2)
        wait_until(lambda: bool(runs(target, topic)), "the run is in the new directory")
        continue_streams(broker, topic, 2)
        assert (
            run(["backup", f"{tmp_path}/backup", "--data-dir", str(roots[0]), "-X", f"log.dirs={roots[0]},{roots[1]}"])
            == 0
        )
    again = [tmp_path / "restored" / root.name for root in roots]
    assert (
        run(["restore", f"{tmp_path}/backup", f"--data-dir={again[0]}", "-X", f"log.dirs={again[0]},{again[1]}"]) == 0
    )
    with ThreadedBroker(tmp_path / "restored", {"log.dirs": ",".join(map(str, again))}) as restored:
        continue_streams(restored, topic, 3)
    assert f" {STREAMS + 2 - indexed_end(target, topic)} records replayed" in restored.log_path.read_text()


@pytest.mark.external
@pytest.mark.old_defaults
def test_an_earlier_release_takes_turns_on_a_directory(tmp_path: Path) -> None:
    earlier = MoldauBroker(tmp_path)
    earlier.source, current = source_of("e7dcdba1", tmp_path), ThreadedBroker.like(earlier)
    with earlier:
        topic = filled(earlier)
    for version, broker in enumerate([current, earlier, current], 2):
        with broker:
            continue_streams(broker, topic, version)
            wait_until(lambda: bool(runs(earlier.data_dir, topic)), "a run is written")


@pytest.mark.external
def test_apache_kafka_takes_a_turn_on_a_directory(tmp_path: Path) -> None:
    requirements.need_peer()
    settings = {"node.id": "1", "log.dirs": f"{tmp_path}/data"}
    kafka = ApacheKafka(tmp_path, settings)
    broker = MoldauBroker(tmp_path, settings, port=kafka.port)
    with broker:
        topic = filled(broker)
        wait_until(lambda: bool(runs(broker.data_dir, topic)), "a run is written")
    indexed = indexed_end(broker.data_dir, topic)
    with kafka, Wire(kafka.host, kafka.port) as wire:
        append(wire, topic, [0, STREAMS - 1], 2)
    with broker:
        continue_streams(broker, topic, 3)
    assert f" {STREAMS + 2 - indexed} records replayed" in broker.log_path.read_text()
