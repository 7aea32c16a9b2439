"""Descriptors and memory run out, or clients take their time: the newcomer is refused, the rest is kept."""

from __future__ import annotations

import contextlib
import os
import resource
import select
import socket
import statistics
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.conftest import Result
from tests.support import requirements, scale
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire, frame
from tests.support.wire.simple_requests import Place, Topic, fetch_one, new_topic, produce
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.background_client import BackgroundClient
from tests.support.workloads.connection_storm import ConnectionStorm

pytestmark = [pytest.mark.slow, *scale.alone_in_prove()]

KIB = 1 << 10
MIB = 1 << 20
NOW_MS = time.time_ns() // 1_000_000  # retention would take older records away, half a minute after the start
BATCH = make_batch(timestamp=NOW_MS)
IDLE_CONNECTIONS = scale.amount("idle_connections", test=500, prove=9000)


@pytest.fixture(autouse=True, scope="module")
def _many_descriptors() -> Iterator[None]:
    """The clients are many, and all in this process."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = IDLE_CONNECTIONS + 500  # in `make test-all`, less than Linux's usual limit of 1024
    if hard != resource.RLIM_INFINITY and hard < wanted:
        requirements.unavailable(f"{wanted} descriptors (the hard limit is {hard})")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class Limited(MoldauBroker):
    """A broker that may have few descriptors."""

    descriptors = 256

    def command(self) -> list[str]:
        return ["sh", "-c", f'ulimit -n {self.descriptors} && exec "$@"', "sh", *super().command()]

    def open_descriptors(self) -> int:
        return len(os.listdir(f"/proc/{self.pid}/fd"))


def knock(broker: MoldauBroker, count: int, sockets: list[socket.socket]) -> None:
    """Add so many new connections to `sockets`, waiting for none."""
    for _ in range(count):
        sockets.append(socket.socket())
        sockets[-1].setblocking(False)
        with contextlib.suppress(BlockingIOError):
            sockets[-1].connect((broker.host, broker.port))


@contextlib.contextmanager
def connected(broker: MoldauBroker, count: int, data: bytes = b"") -> Iterator[list[socket.socket]]:
    """So many connections that came without waiting for each other; `data` is sent on those that are open."""
    sockets: list[socket.socket] = []
    try:
        knock(broker, count, sockets)
        for each in sockets if data else ():
            poller = select.poll()
            poller.register(each, select.POLLOUT)
            poller.poll(30_000)  # or until it is refused
            with contextlib.suppress(OSError):
                each.send(data)
        yield sockets
    finally:
        for each in sockets:
            each.close()


def served(wire: Wire) -> bool:
    return wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3).error_code == 0


def comes_in(broker: MoldauBroker) -> bool:
    """Whether a newcomer is served by now."""
    try:
        with Wire(broker.host, broker.port, timeout_s=5.0) as wire:
            return served(wire)
    except Exception:
        return False


def clean_log(broker: MoldauBroker) -> bool:
    log = broker.log_path.read_text()
    return "Traceback" not in log and "ERROR" not in log and "FATAL" not in log


# -- descriptors


def test_a_flood_of_connections_leaves_descriptors_to_those_who_work(tmp_path: Path, result: Result) -> None:
    with Limited(tmp_path) as broker, Wire(broker.host, broker.port) as wire:
        topic = new_topic(wire)
        with connected(broker, broker.descriptors) as flood:
            # Whom a full backlog answered with a SYN cookie takes himself for connected while the broker has never
            # heard of him, and since he sends nothing he never knocks again: only others can make the flood complete.
            def is_flooded() -> bool:
                if "few file descriptors are left" in broker.log_path.read_text():
                    return True
                time.sleep(0.2)  # limits the rate at which this process uses up its own descriptors
                knock(broker, 8, flood)
                return False

            wait_until(is_flooded)
            # New topics are new files.
            for _ in range(10):
                assert produce(wire, new_topic(wire), BATCH).error_code == 0
                assert produce(wire, topic, BATCH).error_code == 0
            most = broker.open_descriptors()
            assert not comes_in(broker), "the newcomer is refused"
            assert served(wire)
        wait_until(lambda: comes_in(broker), "a client is accepted after the flood")
        result(limit=broker.descriptors, open=most)
        assert clean_log(broker), broker.log_tail()


def test_running_out_of_descriptors_loses_no_acknowledged_record(tmp_path: Path, result: Result) -> None:
    """Partitions that find no descriptor are refused, the others go on, and nothing that was acknowledged is lost."""
    broker = Limited(tmp_path)
    partitions = broker.descriptors
    with broker:
        with Wire(broker.host, broker.port) as wire:
            topic = new_topic(wire, partitions)
            codes = [produce(wire, Place(topic, index), BATCH).error_code for index in range(partitions)]
            taken = [index for index, code in enumerate(codes) if code == 0]
            assert set(codes) == {0, ErrorCode.KAFKA_STORAGE_ERROR}
            assert len(taken) > broker.descriptors // 4
            assert [produce(wire, Place(topic, index), BATCH).error_code for index in taken[:20]] == [0] * 20
            assert fetch_one(wire, topic).high_watermark == 2
        broker.kill()
    with MoldauBroker(tmp_path) as broker:
        with Wire(broker.host, broker.port) as wire:
            offsets = [produce(wire, Place(topic, index), BATCH).base_offset for index in range(partitions)]
        records_in = dict.fromkeys(taken, 1) | dict.fromkeys(taken[:20], 2)
        wanted = [records_in.get(index, 0) for index in range(partitions)]
        result(limit=256, taken=len(taken))
        assert offsets == wanted
        assert clean_log(broker), broker.log_tail()


# -- connections


@pytest.mark.prove  # the next test also opens hundreds of connections
def test_many_clients_that_reconnect_at_once_are_served_in_time(tmp_path: Path, result: Result) -> None:
    """Each asks what a client asks first: versions, then the metadata of its topics."""
    count = scale.amount("reconnecting_clients", test=300, prove=2000)
    with MoldauBroker(tmp_path) as broker:
        with Wire(broker.host, broker.port) as wire:
            names = [new_topic(wire, 10).name for _ in range(10)]
        asked = MetadataRequest([MetadataRequestTopic(name=name) for name in names])
        payloads = [frame(ApiVersionsRequest("test", "1"), 3, 1), frame(asked, 12, 2)]
        frames = [struct.pack(">i", len(payload)) + payload for payload in payloads]
        took = []
        for _ in range(scale.amount("crowds", test=1, prove=20)):
            crowd = ConnectionStorm(broker.host, broker.port, count, frames)
            try:
                times = crowd.run(60.0)
            finally:
                crowd.close()
            assert len(times) == count
            took.append(times[-1])
        result(clients=count, slowest_s=[round(each, 2) for each in took])
        if scale.proving():
            assert statistics.median(took) < 5.0
        assert clean_log(broker), broker.log_tail()


def test_an_idle_connection_takes_little_memory(tmp_path: Path, result: Result) -> None:
    with MoldauBroker(tmp_path) as broker:
        wires: list[Wire] = []

        def come(how_many: int) -> None:
            for _ in range(how_many):
                wires.append(Wire(broker.host, broker.port))
                assert served(wires[-1])
                wires[-1].call(MetadataRequest([]), MetadataResponse, 12)

        try:
            come(100)
            before = broker.rss_bytes()
            come(IDLE_CONNECTIONS)
            each = (broker.rss_bytes() - before) / IDLE_CONNECTIONS
        finally:
            for wire in wires:
                wire.close()
        result(connections=IDLE_CONNECTIONS, bytes_each=round(each))
        assert each <= 20 * KIB


# -- time and memory


SLOW = scale.amount("slow_clients", test=200, prove=500)
READERS = 40
CONFIGS = {"moldau.receive.budget.bytes": str(32 * MIB), "moldau.send.budget.bytes": str(32 * MIB)}


def test_slow_clients_take_bounded_memory_and_do_not_starve_others(tmp_path: Path, result: Result) -> None:
    """Clients that sent the beginning of a large request, and clients that ask for much and read nothing."""
    with MoldauBroker(tmp_path, CONFIGS) as broker:
        make_topic(broker.bootstrap, "neighbour")
        with Wire(broker.host, broker.port) as wire:
            topic = new_topic(wire, name="much")
            batch = make_batch([b"x" * 900_000], timestamp=NOW_MS)
            for _ in range(8):
                assert produce(wire, topic, batch).error_code == 0
        before = broker.rss_bytes()
        neighbour = BackgroundClient(broker, "neighbour", hung_s=30.0)
        half = struct.pack(">i", 90 * MIB) + b"\0"
        with connected(broker, SLOW, half), connected(broker, READERS, greedy(topic)):
            rounds = neighbour.rounds
            wait_until(lambda: neighbour.rounds >= rounds + 30, "the neighbour is not held up")
        neighbour.stop()
        grown = neighbour.peak_bytes - before
        result(grown_mib=grown // MIB, neighbour_slowest_ms=round(neighbour.slowest_s * 1000))
        assert grown < 64 * MIB + 64 * MIB
        assert clean_log(broker), broker.log_tail()


def greedy(topic: Topic) -> bytes:
    """Many requests at once, each for 50 MB from the beginning."""
    wanted = [FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=50 * MIB)]
    request = FetchRequest(max_bytes=50 * MIB, topics=[FetchTopic(topic.name, topic.id, wanted)])
    payload = frame(request, 12, 1)
    return (struct.pack(">i", len(payload)) + payload) * 100
