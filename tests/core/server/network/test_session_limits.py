"""What a connection may cost: answers nobody takes, requests nobody finishes, silence. Both event loops."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.core.protocol.messages.produce import ProduceResponse
from moldau.core.protocol.primitives import MAX_ITEMS
from moldau.core.server.network.session import ClientSession
from tests.support.brokers.session_server import IDLE_MS, STALL_MS, SessionServer, answers, api_versions, server_on
from tests.support.log.log_batches import make_batch
from tests.support.scale import only_in_prove
from tests.support.wire.connection import Closed, Wire, frame
from tests.support.wire.simple_requests import (
    Topic,
    fetch_partition,
    fetch_request,
    new_topic,
    produce,
    produce_request,
)

BATCH = make_batch()
# Each event loop has its own flow control.
on_both_loops = pytest.mark.parametrize("shared_server", ["uvloop", "asyncio"], indirect=True)

SMALL = struct.pack(">hhih", 18, 0, 0, -1)  # ApiVersions v0, correlation id 0


# -- slow readers


@pytest.fixture(scope="module", params=["uvloop", *only_in_prove("asyncio")])
def shared_server(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[SessionServer]:
    yield from server_on(tmp_path_factory.mktemp("broker"), request.param)


@pytest.fixture(scope="module")
def wide(shared_server: SessionServer) -> Topic:
    with shared_server.broker.connect() as wire:
        return new_topic(wire, 2000)


def ask_without_reading(server: SessionServer, wire: Wire, wide: Topic) -> int:
    """Ask for large answers until the broker stops reading; how many were asked for."""
    asked = MetadataRequest([MetadataRequestTopic(name=wide.name)])
    session = server.session_of(wire)
    for count in range(1, 1000):
        wire.send(asked, 12)
        if server.broker.on_loop(lambda: session._paused):
            return count
    raise AssertionError("it never paused")


@pytest.mark.slow
@on_both_loops
def test_a_client_that_reads_no_responses_is_paused(server: SessionServer, wide: Topic) -> None:
    wire = server.connect()
    other = server.connect()
    count = ask_without_reading(server, wire, wide)
    session = server.session_of(wire)
    assert session.has_unsent_responses
    assert session.held_bytes > 0
    behind = [api_versions(wire) for _ in range(3)]
    other.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
    assert answers(wire, count + 3)[-3:] == behind
    server.until(lambda: not session._paused)


@pytest.mark.slow
def test_a_client_that_resets_with_unread_responses_is_removed(server: SessionServer, wide: Topic) -> None:
    wire = server.connect()
    ask_without_reading(server, wire, wide)
    wire.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    wire.close()
    server.until(lambda: server.connections.count == 0)


@pytest.mark.slow
def test_a_slice_of_a_file_is_let_go_with_the_connection(server: SessionServer) -> None:
    wire = server.connect()
    writer = server.connect()
    topic = new_topic(writer, max_message_bytes=str(16 << 20))
    for _ in range(3):
        produce(writer, topic, make_batch([b"x" * (5 << 20)]))
    partition = server.broker.broker.replicas.by_name[topic.name][0]
    assert partition is not None
    file = partition.log.segments[0].file
    assert file is not None
    request = fetch_request(topic, fetch_partition(partition_max_bytes=15 << 20), max_bytes=15 << 20)
    wire.send(request, 12)
    server.until(lambda: file.references > 1)
    wire.close()
    server.until(lambda: file.references == 1)


def test_an_exceeded_send_budget_closes_the_largest_holder(tight: SessionServer) -> None:
    small = tight.connect()
    large = tight.connect()
    wide = new_topic(small, 1000)
    one = tight.session_of(small)
    ask_without_reading(tight, small, wide)
    assert 0 < tight.connections.send_budget.used < 1 << 20

    other = tight.session_of(large)
    tight.broker.on_loop(lambda: other._outbox.write(bytes(8 << 20)))
    assert large.closed_by_broker()
    tight.until(lambda: tight.connections.count == 1)
    used, held = tight.broker.on_loop(lambda: (tight.connections.send_budget.used, one.held_bytes))
    assert used == held > 0
    assert one.has_unsent_responses


# -- memory for requests


def test_frames_wait_for_room_and_go_on_when_there_is_some(tight: SessionServer) -> None:
    """The budget is 1 MiB, half of it kept back for one frame at a time."""
    wires = [tight.connect() for _ in range(4)]
    topic = new_topic(wires[0])
    contents = [frame(produce_request(topic, make_batch([b"x" * 700_000])), 9, number) for number in range(4)]
    half = 300_000
    for wire, content in zip(wires, contents, strict=True):
        wire.send_bytes(struct.pack(">i", len(content)) + content[:half])
    tight.until(lambda: tight.connections.pool.budget.contended)
    sessions = [tight.session_of(wire) for wire in wires]
    assert any(session._unhandled.awaits_memory for session in sessions)
    tight.tick(STALL_MS // 2)
    for wire, content in zip(wires, contents, strict=True):
        wire.send_bytes(content[half:])
    for number, wire in enumerate(wires):
        assert answers(wire, 1) == [number]
    assert tight.connections.pool.budget.used == 0


def has_read(session: ClientSession, size: int) -> bool:
    """Whether so many bytes of its first request came."""
    return session._unhandled.partial is not None and session._unhandled.partial.filled == size


def test_a_connection_that_waits_for_memory_is_not_treated_as_stalled(tight: SessionServer) -> None:
    wires = [tight.connect() for _ in range(4)]
    content = struct.pack(">i", 700_000) + bytes(600_000)
    sent: list[tuple[ClientSession, int]] = []
    for wire in wires:
        wire.socket.setblocking(False)
        sent.append((tight.session_of(wire), wire.socket.send(content)))
    tight.until(lambda: all(each._unhandled.awaits_memory or has_read(each, size) for each, size in sent))
    assert tight.connections.pool.budget.contended
    waiting = [wire for wire in wires if tight.session_of(wire)._unhandled.awaits_memory]
    going = [wire for wire in wires if wire not in waiting]
    assert waiting
    assert going
    tight.tick(0)
    tight.tick(STALL_MS + 1000)
    # Those who could send and did not are cut, which makes room for the others.
    tight.until(lambda: tight.connections.count <= len(waiting))
    for wire in waiting:
        wire.close()


# -- time


@pytest.mark.parametrize("part", [1, 4, 12])
def test_a_request_that_stalls_is_cut(server: SessionServer, part: int) -> None:
    wire = server.connect()
    content = frame(MetadataRequest([]), 1, 7)
    wire.send_bytes((struct.pack(">i", len(content)) + content)[:part])
    session = server.session_of(wire)
    server.until(lambda: session._unhandled.partial is not None)
    server.tick(STALL_MS - 1000)
    server.broker.turns()
    assert not session._closed
    server.tick(STALL_MS + 1000)
    assert wire.closed_by_broker()


def test_a_silent_connection_is_closed(server: SessionServer) -> None:
    wire = server.connect()
    wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
    session = server.session_of(wire)
    server.tick(IDLE_MS - 1000)
    server.broker.turns()
    assert not session._closed
    server.tick(IDLE_MS + 1000)
    assert wire.closed_by_broker()


def test_a_silent_connection_stays_where_the_operator_wants_it_so(tmp_path: Path) -> None:
    for server in server_on(tmp_path, "auto", connections_max_idle_ms="-1"):
        wire = server.connect()
        wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
        server.tick(1 << 40)
        wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)


@pytest.mark.slow
def test_reading_responses_counts_as_activity(server: SessionServer, wide: Topic) -> None:
    wire = server.connect()
    ask_without_reading(server, wire, wide)
    session = server.session_of(wire)
    server.tick(0)  # what was taken by now is noted

    def long_silent() -> tuple[int, tuple[int, int]]:
        session.last_active_ms -= IDLE_MS // 2
        return session.last_active_ms, session._outbox.progress

    start, mark = server.broker.on_loop(long_silent)
    while server.broker.on_loop(lambda: session._outbox.progress) == mark:
        wire.receive_frame()
    server.tick(0)
    assert session.last_active_ms > start


@pytest.mark.slow
def test_a_heavy_request_mutes_its_connection_for_as_long_as_it_took(
    server: SessionServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A request with many thousand names takes a while; others are served before the next one like it."""
    monkeypatch.setattr("moldau.core.server.network.session.HEAVY_MS", 1)
    waits: list[int] = []
    mute = ClientSession._mute

    def noted(session: ClientSession, wait_ms: int) -> None:
        waits.append(wait_ms)
        mute(session, wait_ms)

    monkeypatch.setattr(ClientSession, "_mute", noted)
    wire = server.connect()
    session = server.session_of(wire)
    names = [MetadataRequestTopic(name=f"t-{number}") for number in range(20_000)]
    sent = wire.send(MetadataRequest(names, allow_auto_topic_creation=False), 12)
    wire.receive(sent, MetadataResponse, 12)
    server.until(lambda: not session._mutes)
    assert max(waits) >= 1
    wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)


def test_a_request_with_too_many_items_closes_the_connection(server: SessionServer) -> None:
    wire = server.connect()
    wire.send(MetadataRequest([MetadataRequestTopic(name="t")] * (MAX_ITEMS + 1)), 12)
    with pytest.raises(Closed):
        wire.receive_frame()


# -- quick writers


@pytest.fixture
def narrow(tmp_path: Path) -> Iterator[SessionServer]:
    """A broker that lets little wait for the disk."""
    bounds = {"moldau_log_pending_bytes_max": str(16 << 20), "moldau_log_unsynced_bytes_max": str(1 << 20)}
    yield from server_on(tmp_path, "auto", **bounds)


def test_a_producer_faster_than_the_disk_is_slowed_and_not_rejected(narrow: SessionServer) -> None:
    """A refused batch would come again behind those that were sent since."""
    wire = narrow.connect()
    other = narrow.connect()
    topic = new_topic(other)
    request = produce_request(topic, make_batch([b"x" * 500_000]))
    narrow.files.hold()
    writer = threading.Thread(target=lambda: [wire.send(request, 9) for _ in range(60)])
    writer.start()
    session = narrow.session_of(wire)
    narrow.until(lambda: session._paused)
    other.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
    narrow.files.release()
    given = [wire.receive(number, ProduceResponse, 9).responses[0].partition_responses[0] for number in range(1, 61)]
    writer.join()
    assert [(part.error_code, part.base_offset) for part in given] == [(0, offset) for offset in range(60)]
    narrow.until(lambda: narrow.connections.responses_max)


def test_large_and_small_requests_may_follow_each_other_in_one_write(server: SessionServer) -> None:
    wire = server.connect()
    topic = new_topic(wire)
    sizes = [300_000, 300_000, 10, 300_000, 4000, 10, 300_000, 5000]
    requests = [frame(produce_request(topic, make_batch([bytes(size)])), 9, at) for at, size in enumerate(sizes)]
    wire.send_bytes(b"".join(struct.pack(">i", len(request)) + request for request in requests))
    for offset in range(len(sizes)):
        assert wire.receive(offset, ProduceResponse, 9).responses[0].partition_responses[0].base_offset == offset
