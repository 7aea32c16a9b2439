"""A connection with a Produce template behaves like one without."""

from __future__ import annotations

import errno
import random
import struct
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from moldau.client.admin.quotas import alter_quotas
from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.produce import ProduceResponse
from moldau.core.server.handlers import produce as produce_handler
from moldau.core.server.network import repeated_produce, session
from moldau.core.server.network.repeated_produce import RepeatedProduce
from moldau.core.server.tenant_limits.account import UNTIMED
from moldau.security.acl import AclOperation, AclResourceType
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.session_server import SessionServer, answers, api_versions, server_on
from tests.support.deploy.metrics_scrape import samples
from tests.support.scale import seed_range
from tests.support.security.authorized_broker import SETTINGS, STRANGER, TOPIC_DENIED, allow
from tests.support.tenants import tenant_broker
from tests.support.wire import batches
from tests.support.wire.connection import Closed, Wire, frame
from tests.support.wire.simple_requests import Place, Topic, fetch, fetch_partition, new_topic, produce, produce_request
from tests.support.wire.topic_admin import delete_topic

BATCH = batches.build([b"value"])


@pytest.fixture(autouse=True)
def taken(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Whether a template took each request that it was offered. Templates are created at once."""
    results: list[bool] = []
    take = RepeatedProduce.take

    def recording(*arguments: Any) -> bool:
        results.append(take(*arguments))
        return results[-1]

    monkeypatch.setattr(RepeatedProduce, "take", recording)
    monkeypatch.setattr(session, "TEMPLATE_INTERVAL", 1)
    monkeypatch.setattr(session, "FIRST_TEMPLATE_AFTER", 1)
    return results


@pytest.fixture
def server(tmp_path: Path) -> Iterator[SessionServer]:
    yield from server_on(tmp_path, "auto", **SETTINGS)


@pytest.fixture
def wire(server: SessionServer) -> Wire:
    return server.connect()


@pytest.fixture
def topic(wire: Wire, taken: list[bool]) -> Topic:
    """A topic with two records, for which `wire` has a template."""
    topic = new_topic(wire)
    assert produce(wire, topic, b"").error_code  # the guard caches the permission
    assert [produce(wire, topic, BATCH).base_offset for _ in range(2)] == [0, 1]
    assert taken == [True]
    return topic


def random_requests(rng: random.Random, topics: list[Topic]) -> Iterator[bytes]:
    sequences = dict.fromkeys((Place(topic, index) for topic in topics for index in range(-1, 3)), 0)
    for _ in range(40):
        topic, version, acks = rng.choice(topics), rng.randint(3, 13), rng.choice([1, -1])
        client_id = rng.choice(["", "a", "b", "c" * 200])
        producer_id = rng.choice([-1, -1, 7])
        for _ in range(rng.randint(1, 30)):
            place = Place(topic, rng.choice([0, 1] * 20 + ([-1, 2] if producer_id < 0 else [])))
            producer = batches.Producer()
            if producer_id >= 0:
                sequences[place] += rng.random() < 0.8  # otherwise a retry
                producer = batches.Producer(producer_id, 0, max(0, sequences[place] - 1))
            # Around the sizes at which the length of the records takes another byte.
            size = rng.choice([5, 58, 58, 500, 16_311]) + rng.randint(-3, 3)
            batch = batches.build([rng.randbytes(size)], producer, timestamp=1)
            if producer_id < 0 and rng.random() < 0.1:
                transactional = batches.seal(b"\0\x10" + batch[23:])
                yield frame(produce_request(place, rng.choice([None, b""]), acks=acks), version, 0, client_id)
                batch = rng.choice([batch[:-1], batch[:-1] + b"x", batch * 2, transactional])
            request = frame(produce_request(place, batch, acks=acks), version, rng.randint(-9, 1 << 30), client_id)
            if producer_id < 0 and rng.random() < 0.05:
                request = rng.choice([request[:-1], request + b"\0", request[:-1] + b"\1", request[:-1] + b"\1\7\0"])
            yield request


def responses_and_logs(directory: Path, seed: int) -> list[bytes]:
    results = []
    with InProcessBroker(directory, {"moldau.durability": "page-cache"}) as broker:
        wire = broker.connect()
        topics = [new_topic(wire, 2, name) for name in ("one", "two", "three")]
        for request in random_requests(random.Random(seed), topics):
            wire.send_frame(request)
            try:
                response = wire.receive_frame()
            except Closed:
                wire.close()
                response, wire = b"closed", broker.connect()
            for topic in topics:
                response = response.replace(topic.id, topic.name.encode())
            results.append(response)
        for topic in topics:
            results += [bytes(part.records) for part in fetch(wire, topic, fetch_partition(0), fetch_partition(1))]
        wire.close()
    return results


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("repeated_produce_seeds", test=1, prove=100))
def test_responses_and_logs_equal_those_of_the_general_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, taken: list[bool], seed: int
) -> None:
    fast = responses_and_logs(tmp_path / "fast", seed)
    assert sum(taken) > 100
    monkeypatch.setattr(RepeatedProduce, "take", lambda *_: False)
    monkeypatch.setattr(
        produce_handler, "_produce_single", lambda ctx, single, v: produce_handler._produce(ctx, single.whole(), v)
    )
    assert fast == responses_and_logs(tmp_path / "general", seed)


@pytest.mark.slow
@pytest.mark.parametrize("version", range(3, 14))
def test_every_version_has_a_template_and_keeps_its_errors(
    server: SessionServer, wire: Wire, topic: Topic, taken: list[bool], version: int
) -> None:
    def send(batch: bytes) -> tuple[int, int]:
        part = wire.call(produce_request(topic, batch), ProduceResponse, version).responses[0].partition_responses[0]
        return part.error_code, part.base_offset

    assert [send(BATCH) for _ in range(3)] == [(0, 2), (0, 3), (0, 4)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(server.files, "writev", Mock(side_effect=OSError(errno.ENOMEM, "no memory")))
        assert send(BATCH) == (ErrorCode.KAFKA_STORAGE_ERROR, -1)
    assert taken[-2:] == [True, True]
    zstd = batches.seal(b"\0\4" + BATCH[23:])
    assert send(zstd) == ((0, 5) if version >= 7 else (ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, -1))


def send_unsynced(server: SessionServer, wire: Wire, topic: Topic, taken: list[bool]) -> int:
    server.files.hold()
    correlation = wire.send(produce_request(topic, BATCH), 9)
    server.until(lambda: taken == [True, True])
    return correlation


def test_later_responses_wait_for_the_sync(server: SessionServer, wire: Wire, topic: Topic, taken: list[bool]) -> None:
    sent = [send_unsynced(server, wire, topic, taken), wire.send(produce_request(topic, BATCH), 9), api_versions(wire)]
    responses = server.session_of(wire)._responses
    server.until(lambda: len(responses.queue) == 3)
    server.files.release()
    assert answers(wire, 3) == sent
    assert (produce(wire, topic, BATCH).base_offset, sum(taken)) == (4, 3)


def test_a_timeout_is_reported(server: SessionServer, wire: Wire, topic: Topic, taken: list[bool]) -> None:
    correlation = send_unsynced(server, wire, topic, taken)
    replicas = server.broker.broker.replicas
    partition = replicas.by_name[topic.name][0]
    assert partition is not None
    server.broker.on_loop(lambda: partition.expire(replicas.now_ms + 30_000))
    part = wire.receive(correlation, ProduceResponse, 9).responses[0].partition_responses[0]
    assert (part.error_code, part.base_offset) == (ErrorCode.REQUEST_TIMED_OUT, 2)
    assert partition.failures[ErrorCode.REQUEST_TIMED_OUT] == 1


def test_a_client_may_leave_before_its_response(
    server: SessionServer, wire: Wire, topic: Topic, taken: list[bool], caplog: pytest.LogCaptureFixture
) -> None:
    send_unsynced(server, wire, topic, taken)
    wire.close()
    server.until(lambda: server.connections.count == 0)
    server.files.release()
    assert produce(server.connect(), topic, BATCH).base_offset == 3
    assert not [record for record in caplog.records if record.exc_info]


def test_a_request_in_two_reads_is_not_completed_from_old_bytes(
    server: SessionServer, wire: Wire, topic: Topic
) -> None:
    request = frame(produce_request(topic, BATCH), 9, 99)
    wire.send_bytes(struct.pack(">i", len(request)) + request[:-1])
    server.until(server.session_of(wire).missing)
    wire.send_bytes(request[-1:])
    assert answers(wire, 1) == [99]


@pytest.mark.parametrize("acks", [1, -1])
def test_reading_resumes_under_backpressure(server: SessionServer, wire: Wire, topic: Topic, acks: int) -> None:
    server.broker.on_loop(lambda: server.connections.serialize_requests(True))
    assert [produce(wire, topic, BATCH, acks=acks).base_offset for _ in range(5)] == [2, 3, 4, 5, 6]


def test_a_failed_write_is_not_acknowledged(server: SessionServer, wire: Wire, topic: Topic, taken: list[bool]) -> None:
    def fail(*_: object) -> int:
        raise OSError(errno.ENOMEM, "no memory")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(server.files, "writev", fail)
        part = produce(wire, topic, BATCH)
    assert (part.error_code, part.base_offset, taken) == (ErrorCode.KAFKA_STORAGE_ERROR, -1, [True, True])
    assert produce(wire, topic, BATCH).base_offset == 2


def test_a_new_acl_applies_at_once(server: SessionServer, wire: Wire, topic: Topic) -> None:
    allow(server.connect(), STRANGER, AclResourceType.TOPIC, topic.name, AclOperation.WRITE)
    assert produce(wire, topic, BATCH).error_code == TOPIC_DENIED


def test_a_denied_batch_is_counted_as_an_error(server: SessionServer, wire: Wire, topic: Topic) -> None:
    allow(server.connect(), STRANGER, AclResourceType.TOPIC, topic.name, AclOperation.WRITE)
    produce(wire, topic, BATCH)
    labels = {"request": "Produce", "error": "TOPIC_AUTHORIZATION_FAILED"}
    assert samples(server.broker).get("kafka_network_requestmetrics_errors_total", **labels) == 1


def test_a_new_quota_applies_at_once(server: SessionServer, wire: Wire, topic: Topic, taken: list[bool]) -> None:
    alter_quotas(Connection.build(f"127.0.0.1:{server.broker.port}", ""), {"user": None}, {"producer_byte_rate": 100})
    response = wire.call(produce_request(topic, batches.build([bytes(5000)])), ProduceResponse, 9)
    assert response.throttle_time_ms > 0
    assert (response.responses[0].partition_responses[0].base_offset, taken) == (2, [True, True])
    throttled = server.session_of(wire)
    assert throttled._paused
    server.broker.on_loop(throttled.close)


def test_a_recreated_topic_applies_its_own_rules(server: SessionServer, wire: Wire, topic: Topic) -> None:
    delete_topic(f"127.0.0.1:{server.broker.port}", topic.name)
    new_topic(server.connect(), name=topic.name, cleanup_policy="compact")
    assert produce(wire, topic, BATCH).error_code == ErrorCode.INVALID_RECORD  # it has no key


@pytest.mark.slow
def test_a_tenant_writes_to_its_own_topic(tmp_path: Path, taken: list[bool]) -> None:
    with tenant_broker(tmp_path, {}) as site, site.wire("red/admin") as red, site.wire("root") as root:
        own = new_topic(red, name="orders")
        namesake = new_topic(root, name="orders")
        for offset in range(20):
            (response,) = red.call(produce_request(own, BATCH), ProduceResponse, 9).responses
            assert (response.name, response.partition_responses[0].base_offset) == ("orders", offset)
        assert any(taken)
        assert fetch(root, namesake)[0].high_watermark == 0


@pytest.mark.slow
def test_a_tenant_is_charged_the_time_of_the_path_that_it_took(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, taken: list[bool]
) -> None:
    monkeypatch.setattr(session, "perf_counter_ns", count(step=1000).__next__)
    monkeypatch.setattr(repeated_produce, "perf_counter_ns", count().__next__, raising=False)
    charged_ns: list[int] = []
    take = RepeatedProduce.take

    def recording(template: Any, *arguments: Any) -> bool:
        charged_ns.append(template._ctx.account.request_time.used)
        return take(template, *arguments)

    monkeypatch.setattr(RepeatedProduce, "take", recording)
    with tenant_broker(tmp_path, {}) as site, site.wire("red/admin") as red:
        topic = new_topic(red)
        for _ in range(3 * UNTIMED):
            produce(red, topic, BATCH)
    fast = sum(taken[:-1])
    assert fast > UNTIMED
    assert charged_ns[-1] % 1000 == fast
    assert (charged_ns[-1] - charged_ns[0]) // 1000 <= 3 * UNTIMED - fast
