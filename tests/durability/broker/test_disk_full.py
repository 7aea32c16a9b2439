"""A full disk: producers hear KAFKA_STORAGE_ERROR, reads go on, producing resumes by itself when space returns."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.produce import ProduceResponse
from tests.conftest import Result
from tests.support import requirements
from tests.support.brokers.cluster import NODES, Cluster
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.faults.power_cut_disk import PowerCutDisk
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.log_history import Send, problems
from tests.support.workloads.producer_load import IdempotentProducer, produce_request, read_all

pytestmark = pytest.mark.external

TOPIC = "full"
DISK_BYTES = 64 << 20
LEFT_BYTES = 2 << 20


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of 64 MB."""
    disk = tmp_path / "disk"
    disk.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(disk)], capture_output=True, text=True
    )
    if mounted.returncode != 0:
        requirements.unavailable(f"mounting a tmpfs ({mounted.stderr.strip()})")
    yield disk
    subprocess.run(["umount", "--lazy", str(disk)], check=True)


@pytest.fixture
def small_ext4(tmp_path: Path) -> Iterator[Path]:
    """The same with ext4, which gives out blocks long after the write."""
    with PowerCutDisk(tmp_path, DISK_BYTES >> 20) as disk:
        yield disk.path


def fill_up(path: Path) -> None:
    """Write until no byte is free, for root neither."""
    handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    try:
        for size in (1 << 16, 4096, 1):
            while True:
                try:
                    os.write(handle, bytes(size))
                except OSError:
                    break
    finally:
        os.close(handle)
    assert os.statvfs(path.parent).f_bavail == 0


def fill(path: Path, left: int) -> None:
    """Write until only `left` bytes are free."""
    state = os.statvfs(path.parent)
    with path.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, state.f_bavail * state.f_frsize - left)


class Producer:
    """One value after the other, each sent once; remembers what was acknowledged."""

    def __init__(self, connection: Wire) -> None:
        self.sends: list[Send] = []
        self._connection = connection

    def produce(self, size: int, topic: str = TOPIC) -> int:
        """The error code."""
        value = (b"%d " % len(self.sends)).ljust(size, b".")
        answer = self._connection.call(produce_request(topic, 0, [value]), ProduceResponse, 9)
        part = answer.responses[0].partition_responses[0]
        offset = part.base_offset if part.error_code == 0 else None
        self.sends.append(Send("p", 0, value, offset, False))
        return part.error_code


def test_a_full_disk_refuses_and_recovers_without_a_restart(small_disk: Path, tmp_path: Path, result: Result) -> None:
    broker = MoldauBroker(tmp_path / "broker")
    broker.data_dir = small_disk / "data"
    with broker, Wire(broker.host, broker.port) as connection:
        make_topic(broker.bootstrap, TOPIC)
        producer = Producer(connection)
        assert [producer.produce(100) for _ in range(50)] == [0] * 50
        wait_for_reserve(broker.data_dir)  # or it takes room while the ballast does
        ballast = small_disk / "ballast"
        fill(ballast, LEFT_BYTES)
        codes = [producer.produce(100_000) for _ in range(60)]
        assert set(codes) == {ErrorCode.NONE, ErrorCode.KAFKA_STORAGE_ERROR}
        assert codes[-1] == ErrorCode.KAFKA_STORAGE_ERROR
        # Full, and still serving.
        assert problems(producer.sends, read_all(broker.bootstrap, TOPIC, 1)) == []
        ballast.unlink()
        freed = time.monotonic()
        wait_until(lambda: producer.produce(100) == 0, "producing resumes when space is back")
        resumed_s = time.monotonic() - freed
        assert [producer.produce(10_000) for _ in range(50)] == [0] * 50
        before = read_all(broker.bootstrap, TOPIC, 1)
        assert problems(producer.sends, before) == []
        broker.kill()
        broker.start()
        assert read_all(broker.bootstrap, TOPIC, 1) == before
        result(refused=codes.count(ErrorCode.KAFKA_STORAGE_ERROR), resumed_after_s=round(resumed_s, 2))


@pytest.mark.parametrize(
    ("disk", "end"),
    [
        ("small_disk", "stop"),
        ("small_ext4", "kill"),
        pytest.param("small_disk", "kill", marks=pytest.mark.prove),
        pytest.param("small_ext4", "stop", marks=pytest.mark.prove),
    ],
)
def test_a_start_on_a_full_disk_lets_topics_be_deleted(
    request: pytest.FixtureRequest, tmp_path: Path, disk: str, end: str
) -> None:
    place: Path = request.getfixturevalue(disk)
    broker = MoldauBroker(tmp_path / "broker")
    broker.data_dir = place / "data"
    with broker:
        make_topic(broker.bootstrap, TOPIC, 3)
        make_topic(broker.bootstrap, "old", 3)
        with Wire(broker.host, broker.port) as connection:
            producer = Producer(connection)
            assert [producer.produce(100) for _ in range(50)] == [0] * 50
            old = Producer(connection)
            assert [old.produce(500_000, "old") for _ in range(20)] == [0] * 20
            wait_for_reserve(broker.data_dir)
            if end == "stop":
                broker.stop()
                fill_up(place / "ballast")
            else:
                fill_up(place / "ballast")
                codes = [producer.produce(5000) for _ in range(5)]  # the last free bytes of a block may take one
                assert codes[-1] == ErrorCode.KAFKA_STORAGE_ERROR
                broker.kill()
        broker.start()
        with Wire(broker.host, broker.port) as connection:
            after = Producer(connection)
            assert after.produce(100) == ErrorCode.KAFKA_STORAGE_ERROR
            assert problems(producer.sends, read_all(broker.bootstrap, TOPIC, 1)) == []
            delete = [sys.executable, "-m", "moldau", "topic", "delete", "old", "--yes", "-b", broker.bootstrap]
            subprocess.run(delete, check=True, stdout=subprocess.DEVNULL)
            wait_until(lambda: after.produce(100) == 0, "producing resumes when room was made")
            assert [after.produce(10_000) for _ in range(50)] == [0] * 50
            wait_for_reserve(broker.data_dir)
    assert "the disk is full" in broker.log_path.read_text()


def test_a_cluster_goes_on_without_the_node_whose_disk_is_full(small_disk: Path, tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {"min.insync.replicas": "2"})
    cluster.nodes[1].data_dir = small_disk / "data"
    with cluster:
        make_topic(cluster.bootstrap, TOPIC, NODES, replicas=[(1, 2, 3), (2, 3, 1), (3, 1, 2)])
        wait_for_reserve(small_disk / "data")
        producer = IdempotentProducer(cluster, TOPIC, NODES, "p", pause_s=0.002)
        producer.start()
        try:
            wait_until(lambda: producer.acknowledged > 0, "a record is acknowledged")
            fill_up(small_disk / "ballast")
            wait_until(
                lambda: all(1 not in cluster.partition(TOPIC, index).isr_nodes for index in range(NODES)),
                "the node leaves the ISR",
            )
        finally:
            producer.stop()  # all that it has sent is acknowledged, while the disk is full
        (small_disk / "ballast").unlink()
        for index in range(NODES):
            cluster.wait_in_sync(TOPIC, index)
        assert not producer.refused
        assert problems(producer.sends(), read_all(cluster.bootstrap, TOPIC, NODES)) == []


def wait_for_reserve(data_dir: Path) -> None:
    """The file has its size once all of its room is taken."""
    reserve = data_dir / "moldau-reserve"
    wait_until(lambda: reserve.exists() and reserve.stat().st_size > 0, "room is reserved")
