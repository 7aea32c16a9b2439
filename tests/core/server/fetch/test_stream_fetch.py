"""Fetch with stream queries, on the wire: limits, waits, permissions and damage."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from moldau.client.events.event_batches import encode_events, read_events
from moldau.core.base.errors import ErrorCode
from moldau.core.base.files import OsFiles
from moldau.core.log.conditional_append import index_store
from moldau.core.protocol import codec
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    StreamQueryData,
    StreamResult,
)
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from moldau.core.server.fetch import stream_batches, stream_fetch
from tests.support.brokers.in_process import HeldFiles, InProcessBroker
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

V = 12  # names topics
LIMITS = {"moldau.fetch.streams.max.records": "200", "moldau.fetch.streams.max.bytes": "100000"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    with InProcessBroker(tmp_path_factory.mktemp("broker"), LIMITS) as running:
        yield running


def create(wire: Wire, name: str, condition: str = "key-version") -> None:
    topic = CreatableTopic(name, 1, 1)
    topic.configs = [CreatableTopicConfig("moldau.append.condition", condition)]
    assert wire.call(CreateTopicsRequest([topic], 30_000), CreateTopicsResponse, 7).topics[0].error_code == 0


def append_request(
    topic: str, stream: str, expected: int, count: int = 1, size: int = 2, id: str = ""
) -> ProduceRequest:
    batch = encode_events([(stream, expected, [("t", b"x" * size, b"")] * count)], id, 1000)
    return ProduceRequest(None, -1, 30_000, [TopicProduceData(topic, partition_data=[PartitionProduceData(0, batch)])])


def append(wire: Wire, *requests: ProduceRequest) -> None:
    for sent in [wire.send(request, 9) for request in requests]:
        assert wire.receive(sent, ProduceResponse, 9).responses[0].partition_responses[0].error_code == 0


def fetch(topic: str, *queries: StreamQueryData, epoch: int = -1, index: int = 0, **more: Any) -> FetchRequest:
    asked = FetchTopic(topic, partitions=[FetchPartition(index, epoch, -1, partition_max_bytes=1 << 20)])
    return FetchRequest(topics=[asked], stream_queries=list(queries), **more)


def all_of(stream: str) -> StreamQueryData:
    return StreamQueryData(stream.encode(), limit=1000)


def events(response: FetchResponse) -> list[tuple[str, int]]:
    batches = read_batches(response.responses[0].partitions[0].records)
    return [(event.stream, event.version) for batch in batches for event in read_events(batch)]


def error(response: FetchResponse) -> int:
    return response.error_code or response.responses[0].partitions[0].error_code


def test_the_bytes_of_the_tagged_fields_do_not_change() -> None:
    request = FetchRequest(stream_queries=[StreamQueryData(b"k", 1, 2, 3, True, b"i")])
    query = "026b 0000000000000001 0000000000000002 00000003 01 0269 00"
    assert codec.encoder(FetchRequest, 18)(request).endswith(bytes.fromhex(f"01 904e 1b 02 {query}"))
    response = FetchResponse(stream_results=[StreamResult(51, 1, 2, 3)])
    result = "0033 0000000000000001 0000000000000002 0000000000000003 00"
    assert codec.encoder(FetchResponse, 18)(response).endswith(bytes.fromhex(f"01 904e 1c 02 {result}"))


def test_bad_requests_are_rejected(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        create(wire, "good")
        create(wire, "plain", "none")
        twice = fetch("good", all_of("a"))
        twice.topics *= 2
        for request, code in [
            (twice, ErrorCode.INVALID_REQUEST),
            (fetch("good", all_of("a"), session_epoch=0), ErrorCode.INVALID_REQUEST),
            (fetch("good", all_of("a"), replica_id=2), ErrorCode.INVALID_REQUEST),
            (fetch("good", StreamQueryData(b"a", limit=-1)), ErrorCode.INVALID_REQUEST),
            (fetch("good", StreamQueryData(b"a", after=-1)), ErrorCode.INVALID_REQUEST),
            (fetch("plain", all_of("a")), ErrorCode.INVALID_REQUEST),
            (fetch("missing", all_of("a")), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
            (fetch("good", all_of("a"), index=-1), ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
            (fetch("good", all_of("a"), epoch=99), ErrorCode.UNKNOWN_LEADER_EPOCH),
            (fetch("good", all_of("a"), epoch=-2), ErrorCode.FENCED_LEADER_EPOCH),
        ]:
            assert error(wire.call(request, FetchResponse, V)) == code, request


def test_extreme_queries_are_answered(broker: InProcessBroker) -> None:
    random = Random(1)
    numbers = [0, 1, 2, (1 << 63) - 1]
    with broker.connect() as wire:
        create(wire, "extreme")
        append(wire, append_request("extreme", "a", expected=0, count=3))
        for _ in range(100):
            key = random.choice([b"a", b"", b"\xff" * 5000])
            id = random.choice([b"", b"\xff" * 300])
            after = random.choice(numbers)
            upto = random.choice([-5, *numbers])
            limit = random.choice([0, 2**31 - 1])
            query = StreamQueryData(key, after, upto, limit, random.random() < 0.5, id)
            response = wire.call(fetch("extreme", query, max_bytes=random.choice([-1, 1])), FetchResponse, V)
            assert response.stream_results == [StreamResult(0, 3 if key == b"a" else 0)]
            assert bool(events(response)) == (key == b"a" and limit > 0 and after < min(3, 3 if upto < 0 else upto))


def test_work_and_bytes_are_bounded(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        create(wire, "bounded")
        append(wire, *(append_request("bounded", "long", version) for version in range(210)))
        append(wire, *(append_request("bounded", "large", version, size=60_000) for version in range(2)))
        append(wire, append_request("bounded", "huge", 0, size=200_000))
        response = wire.call(fetch("bounded", all_of("long"), all_of("large")), FetchResponse, V)
        assert response.stream_results == [StreamResult(0, 210)]
        assert events(response) == [("long", version) for version in range(1, 201)]
        response = wire.call(fetch("bounded", all_of("large"), all_of("huge")), FetchResponse, V)
        assert (response.stream_results, events(response)) == ([StreamResult(0, 2)], [("large", 1)])
        assert events(wire.call(fetch("bounded", all_of("huge")), FetchResponse, V)) == [("huge", 1)]
        response = wire.call(fetch("bounded", *[all_of("none")] * 300), FetchResponse, V)
        assert response.stream_results == [StreamResult()] * 200


def test_uncached_batches_are_read_on_the_pool(broker: InProcessBroker, monkeypatch: pytest.MonkeyPatch) -> None:
    with broker.connect() as wire:
        create(wire, "cold")
        append(wire, *(append_request("cold", "ab"[number % 2], number // 2, size=9000) for number in range(6)))
        cached = [False, True]
        monkeypatch.setattr(stream_batches, "is_cached", lambda *_: cached.pop())  # the pool must not ask
        assert events(wire.call(fetch("cold", all_of("b")), FetchResponse, V)) == [("b", 1), ("b", 2), ("b", 3)]
        assert not cached


class ColdIndexFiles(OsFiles):
    """Once `cached` is a set, it has the index blocks that were read since, and `readers` the threads that waited."""

    def __init__(self) -> None:
        super().__init__()
        self.cached: set[tuple[int, int]] | None = None
        self.readers: set[str] = set()
        self._runs: set[int] = set()

    def pread_cached(self, handle: int, size: int, position: int) -> bytes | None:
        self._runs.add(handle)
        return self.pread(handle, size, position) if self.cached is None or (handle, position) in self.cached else None

    def pread(self, handle: int, size: int, position: int) -> bytes:
        if self.cached is not None and handle in self._runs and (handle, position) not in self.cached:
            self.readers.add(threading.current_thread().name.rpartition("-")[0])
            self.cached.add((handle, position))
        return super().pread(handle, size, position)


def test_uncached_index_blocks_are_read_on_the_pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = ColdIndexFiles()
    monkeypatch.setattr(index_store, "FLUSH_ENTRIES", 600)
    with InProcessBroker(tmp_path, files=files) as broker, broker.connect() as wire:
        create(wire, "t")
        append(wire, *(append_request("t", f"s{number}", 0, id="x") for number in range(300)))

        def loads_from_the_disk() -> bool:
            files.cached = set()
            queries = [StreamQueryData(b"s%d" % number, limit=9, id=b"x") for number in range(3)]
            response = wire.call(fetch("t", *queries), FetchResponse, V)
            assert response.stream_results == [StreamResult(0, 1, 1, offset) for offset in range(3)]
            assert events(response) == [("s0", 1), ("s1", 1), ("s2", 1)]
            return bool(files.cached)

        wait_until(loads_from_the_disk, "the index is stored")
        resent = [append_request("t", "s9", 0, id="x")]
        pipelined = [append_request("t", f"s{number}", version) for number in range(5) for version in (1, 2)]
        for requests in (resent, pipelined):
            files.cached = set()
            append(wire, *requests)
            assert files.cached
        assert files.readers == {"cold-reads"}


def test_unsynced_records_are_waited_for_and_never_served(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = HeldFiles()
    monkeypatch.setattr(stream_fetch, "COMMIT_WAIT_MS", 1)
    with InProcessBroker(tmp_path, files=files) as broker, broker.connect() as writer, broker.connect() as reader:
        create(writer, "t")
        append(writer, append_request("t", "a", 0), append_request("t", "b", 0))
        files.hold()
        try:
            writer.send(append_request("t", "a", 1), 9)
            writer.wait_delivered()
            broker.turns(10)
            response = reader.call(fetch("t", all_of("a"), all_of("b")), FetchResponse, V)
            assert response.stream_results == [StreamResult(ErrorCode.OFFSET_NOT_AVAILABLE), StreamResult(0, 1)]
            assert events(response) == [("b", 1)]
            waiting = reader.send(fetch("t", all_of("a"), max_wait_ms=60_000), V)
            reader.wait_delivered()
            broker.turns()
        finally:
            files.release()
        assert events(reader.receive(waiting, FetchResponse, V)) == [("a", 1), ("a", 2)]


def test_reading_needs_the_permission(tmp_path: Path) -> None:
    settings = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    with InProcessBroker(tmp_path, {**settings, "super.users": "User:ANONYMOUS"}) as broker, broker.connect() as wire:
        create(wire, "secret")
        append(wire, append_request("secret", "a", 0))
        assert events(wire.call(fetch("secret", all_of("a")), FetchResponse, V)) == [("a", 1)]
    with InProcessBroker(tmp_path, settings) as broker, broker.connect() as wire:
        response = wire.call(fetch("secret", all_of("a")), FetchResponse, V)
        assert error(response) == ErrorCode.TOPIC_AUTHORIZATION_FAILED
        assert (response.stream_results, events(response)) == ([], [])


@pytest.mark.slow
@pytest.mark.parametrize("byte", [7, 80], ids=["offset", "record"])
def test_a_damaged_batch_is_not_served(tmp_path: Path, byte: int) -> None:
    with InProcessBroker(tmp_path) as broker, broker.connect() as wire:
        create(wire, "t")
        append(wire, append_request("t", "a", 0), append_request("t", "b", 0))
        (segment,) = (tmp_path / "t-0").glob("*.log")
        with segment.open("r+b") as file:
            position = next(read_batches(file.read())).size + byte
            file.seek(position)
            flipped = file.read(1)[0] ^ 1
            file.seek(position)
            file.write(bytes([flipped]))
        assert events(wire.call(fetch("t", all_of("a")), FetchResponse, V)) == [("a", 1)]
        assert error(wire.call(fetch("t", all_of("b")), FetchResponse, V)) == ErrorCode.CORRUPT_MESSAGE
