"""Faults on the wire of a running broker: they meet whom they shall, so often as they shall, and go away."""

from __future__ import annotations

import asyncio
import threading
import time
from typing import Any

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.protocol.messages.fetch import FetchableTopicResponse, FetchResponse, PartitionData
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.core.protocol.messages.produce import ProduceResponse
from moldau.embedded import Broker
from moldau.testing.faults import Faults, _DelayedResponse
from moldau.testing.moved_clock import MovedClock
from moldau.testing.threaded import ThreadedBroker
from tests.support.log.log_batches import make_batch
from tests.support.waiting import wait_until
from tests.support.wire.connection import Closed, Wire, frame
from tests.support.wire.simple_requests import (
    Place,
    Topic,
    fetch_one,
    fetch_partition,
    fetch_request,
    produce,
    produce_request,
)

BATCH = make_batch()
NOT_LEADER = ErrorCode.NOT_LEADER_OR_FOLLOWER


def handlers(broker: ThreadedBroker) -> set[Any]:
    """The handlers in place that are not the APIs' own."""
    table = broker._embedded.server.handling.table
    return {endpoint.handle for endpoint in table.ready.values() if not hasattr(endpoint.handle, "__name__")}


# -- fail


def test_the_next_requests_fail_and_change_nothing(
    broker: ThreadedBroker, faults: Faults, wire: Wire, topic: str
) -> None:
    asked = Topic(topic)
    assert produce(wire, asked, BATCH).base_offset == 0
    fault = faults.fail("Produce", "NOT_LEADER_OR_FOLLOWER", times=2)
    assert [produce(wire, asked, BATCH).error_code for _ in range(2)] == [NOT_LEADER] * 2
    assert (fault.hits, fault.left) == (2, 0)
    assert handlers(broker) == set(), "nothing is left in the way"
    assert produce(wire, asked, BATCH).base_offset == 1


def test_an_api_is_named_in_any_spelling_or_by_its_key(faults: Faults, broker: ThreadedBroker) -> None:
    for name in ("api_versions", "APIVERSIONS", 18):
        faults.fail(name, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        with Wire("127.0.0.1", broker.port) as fresh:
            answer = fresh.call(ApiVersionsRequest("a", "1"), ApiVersionsResponse, 2)
        assert answer.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED


def test_an_unlimited_fault_lasts_until_the_end_of_its_block(faults: Faults, wire: Wire, topic: str) -> None:
    with faults.fail("Produce", NOT_LEADER, times=None) as fault:
        assert {produce(wire, Topic(topic), BATCH).error_code for _ in range(5)} == {NOT_LEADER}
    assert fault.hits == 5
    assert produce(wire, Topic(topic), BATCH).error_code == 0


def test_a_fault_with_a_client_id_affects_only_that_client(
    faults: Faults, broker: ThreadedBroker, wire: Wire, topic: str
) -> None:
    faults.fail("Produce", NOT_LEADER, client_id="other", times=None)
    assert produce(wire, Topic(topic), BATCH).error_code == 0
    with Wire("127.0.0.1", broker.port, client_id="other") as other:
        assert produce(other, Topic(topic), BATCH).error_code == NOT_LEADER


def test_the_oldest_fault_goes_first(faults: Faults, wire: Wire, topic: str) -> None:
    faults.fail("Produce", NOT_LEADER)
    faults.fail("Produce", ErrorCode.NOT_ENOUGH_REPLICAS)
    codes = [produce(wire, Topic(topic), BATCH).error_code for _ in range(3)]
    assert codes == [NOT_LEADER, ErrorCode.NOT_ENOUGH_REPLICAS, 0]


def test_a_failed_produce_with_acks_0_closes_the_connection(faults: Faults, wire: Wire, topic: str) -> None:
    faults.fail("Produce", NOT_LEADER)
    wire.send(produce_request(Topic(topic), BATCH, acks=0), 9)
    assert wire.closed_by_broker()


def test_metadata_fails_by_topic_and_still_names_the_brokers(
    broker: ThreadedBroker, faults: Faults, wire: Wire, topic: str
) -> None:
    for names in ([topic], None):
        faults.fail("Metadata", "LEADER_NOT_AVAILABLE")
        wanted = None if names is None else [MetadataRequestTopic(name=name) for name in names]
        answer = wire.call(MetadataRequest(wanted), MetadataResponse, 12)
        assert {(each.error_code) for each in answer.topics} == {ErrorCode.LEADER_NOT_AVAILABLE}
        assert topic in {each.name for each in answer.topics}
        assert [each.port for each in answer.brokers] == [broker.port]
    fault = faults.fail("Metadata", "LEADER_NOT_AVAILABLE")
    assert len(wire.call(MetadataRequest([]), MetadataResponse, 12).brokers) == 1, "it has no place for an error"
    assert fault.hits == 0


def test_invalid_faults_are_rejected(faults: Faults) -> None:
    with pytest.raises(LookupError, match="there is no API 'Produk'; there are"):
        faults.fail("Produk", NOT_LEADER)
    with pytest.raises(LookupError, match="there is no API 999"):
        faults.delay(999, 1.0)
    with pytest.raises(LookupError, match="no error 'NOT_A_LEADER'"):
        faults.fail("Produce", "NOT_A_LEADER")
    with pytest.raises(LookupError, match="no nowhere-0"):
        faults.freeze("nowhere")
    with pytest.raises(ValueError, match="NONE is not an error"):
        faults.fail("Produce", "NONE")
    with pytest.raises(ValueError, match="would affect no request"):
        faults.disconnect("Produce", times=0)
    for seconds in (-1.0, float("nan")):
        with pytest.raises(ValueError, match="cannot be delayed"):
            faults.delay("Produce", seconds)


def test_a_test_can_wait_for_the_request(faults: Faults, wire: Wire, topic: str) -> None:
    fault = faults.fail("Produce", NOT_LEADER, times=2)
    with pytest.raises(TimeoutError, match="0 of 1 Produce"):
        fault.wait(timeout_s=0.01)
    waiting = threading.Thread(target=fault.wait, args=(2,))
    waiting.start()
    for _ in range(2):
        produce(wire, Topic(topic), BATCH)
    waiting.join(10.0)
    assert not waiting.is_alive()


# -- delay


def test_an_answer_comes_late_and_those_behind_it_wait(faults: Faults, wire: Wire, topic: str) -> None:
    faults.delay("Produce", 0.15)
    begun = time.monotonic()
    late = wire.send(produce_request(Topic(topic), BATCH), 9)
    behind = wire.send(produce_request(Topic(topic), BATCH), 9)
    offsets = [
        wire.receive(each, ProduceResponse, 9).responses[0].partition_responses[0].base_offset
        for each in (late, behind)
    ]
    assert offsets == [0, 1]
    assert time.monotonic() - begun >= 0.14


def test_the_broker_serves_on_after_a_client_abandons_a_delayed_response(
    faults: Faults, broker: ThreadedBroker, topic: str
) -> None:
    """One that is there and holds slices of files, and one that is not."""
    with Wire("127.0.0.1", broker.port) as wire:
        produce(wire, Topic(topic), BATCH)
    for offset in (0, 1):
        fault = faults.delay("Fetch", 60.0)
        with Wire("127.0.0.1", broker.port) as wire:
            request = fetch_request(Topic(topic), fetch_partition(0, offset), max_wait_ms=30_000)
            wire.send(request, 12)
            fault.wait()
    with Wire("127.0.0.1", broker.port) as wire:
        assert fetch_one(wire, Topic(topic)).records == BATCH or fetch_one(wire, Topic(topic)).high_watermark == 1


class Slice:
    """Stands for a slice of a file in an answer."""

    released = 0

    def release(self) -> None:
        self.released += 1


def test_a_dropped_answer_lets_go_of_its_files() -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        held = Slice()
        later = Slice()
        answer = FetchResponse(responses=[FetchableTopicResponse(partitions=[PartitionData(records=held)])])
        _DelayedResponse(answer, loop, 60.0).abandon()
        assert held.released == 1
        inner: Pending[FetchResponse] = Pending()
        late = _DelayedResponse(inner, loop, 60.0)
        inner.complete(FetchResponse(responses=[FetchableTopicResponse(partitions=[PartitionData(records=later)])]))
        late.abandon()
        assert later.released == 1
        waiting: Pending[FetchResponse] = Pending()
        _DelayedResponse(waiting, loop, 60.0).abandon()
        assert waiting.done, "nobody wants it any more"

    asyncio.run(run())


def test_a_long_poll_is_delayed_once_it_is_answered(faults: Faults, wire: Wire, topic: str) -> None:
    faults.delay("Fetch", 0.05)
    begun = time.monotonic()
    answer = wire.call(fetch_request(Topic(topic), max_wait_ms=50), FetchResponse, 12)
    assert answer.responses[0].partitions[0].records == b""
    assert time.monotonic() - begun >= 0.09


# -- disconnect


@pytest.mark.parametrize("served", [False, True])
def test_a_connection_is_lost_before_or_after_the_request_took_effect(
    faults: Faults, broker: ThreadedBroker, wire: Wire, topic: str, served: bool
) -> None:
    faults.disconnect("Produce", served=served)
    with pytest.raises(Closed):
        produce(wire, Topic(topic), BATCH)
    with Wire("127.0.0.1", broker.port) as again:
        assert produce(again, Topic(topic), BATCH).base_offset == (1 if served else 0)
        faults.disconnect("Fetch", served=served)
        with pytest.raises(Closed):
            fetch_one(again, Topic(topic))


# -- freeze


def test_a_frozen_partition_appends_but_responds_only_after_the_thaw(
    faults: Faults, broker: ThreadedBroker, wire: Wire, topic: str
) -> None:
    asked = Topic(topic)
    with faults.freeze(topic, 0), Wire("127.0.0.1", broker.port) as other:
        waits = wire.send(produce_request(asked, BATCH), 9)
        waits_too = wire.send(produce_request(asked, BATCH, acks=1), 9)
        assert produce(other, Place(asked, 1), BATCH).base_offset == 0, "the others go on"
        assert fetch_one(other, asked).high_watermark == 0
        wire.socket.settimeout(0.1)
        with pytest.raises(TimeoutError):
            wire.receive(waits, ProduceResponse, 9)
        wire.socket.settimeout(30.0)
    answers = [wire.receive(each, ProduceResponse, 9) for each in (waits, waits_too)]
    assert [each.responses[0].partition_responses[0].base_offset for each in answers] == [0, 1]
    assert fetch_one(wire, asked).high_watermark == 2


def test_a_frozen_partition_can_be_deleted(faults: Faults, broker: ThreadedBroker, wire: Wire, topic: str) -> None:
    frozen = faults.freeze(topic)
    waits = wire.send(produce_request(Topic(topic), BATCH), 9)
    broker.delete_topic(topic)
    (answer,) = wire.receive(waits, ProduceResponse, 9).responses[0].partition_responses
    assert answer.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    frozen.thaw()
    frozen.thaw()


# -- time


def test_advancing_time_expires_a_waiting_request(
    faults: Faults, broker: ThreadedBroker, wire: Wire, topic: str
) -> None:
    partition = broker._embedded.server.replicas.by_name[topic][0]
    assert partition is not None
    with faults.freeze(topic):
        # The timeout is longer than the connection waits for a response, so real time cannot expire the request.
        waits = wire.send(produce_request(Topic(topic), BATCH, timeout_ms=300_000), 9)
        wait_until(lambda: partition.waiting, "the request waits")
        faults.advance(301.0)
        (answer,) = wire.receive(waits, ProduceResponse, 9).responses[0].partition_responses
        assert answer.error_code == ErrorCode.REQUEST_TIMED_OUT


def test_records_grow_old_when_time_jumps(faults: Faults, broker: ThreadedBroker, wire: Wire) -> None:
    name = broker.create_topic("short-lived", config={"retention.ms": 60_000})
    assert produce(wire, Topic(name), make_batch(timestamp=time.time_ns() // 1_000_000)).base_offset == 0
    faults.advance(3600)
    wait_until(lambda: fetch_one(wire, Topic(name), 1).log_start_offset == 1, "retention deletes the record")


def test_the_wall_clock_is_right_again_afterwards(faults: Faults, broker: ThreadedBroker) -> None:
    clock = broker._embedded.clock
    monotonic = clock.monotonic_ms()
    faults.advance(3600)
    assert clock.wall_ms() - time.time() * 1000 > 3_500_000
    faults.clear()
    assert abs(clock.wall_ms() - time.time() * 1000) < 60_000
    assert clock.monotonic_ms() >= monotonic + 3_600_000


# -- disk


def test_a_full_disk_fails_writes_until_it_is_freed(faults: Faults, wire: Wire, topic: str) -> None:
    asked = Topic(topic)
    assert produce(wire, asked, BATCH).base_offset == 0
    faults.fill_disk()
    assert produce(wire, asked, BATCH).error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert fetch_one(wire, asked).high_watermark == 1
    faults.free_disk()
    assert produce(wire, asked, BATCH).base_offset == 1


# -- all


def test_clear_ends_all_faults(faults: Faults, broker: ThreadedBroker, wire: Wire, topic: str) -> None:
    faults.fail("Produce", NOT_LEADER, times=None)
    fault = faults.delay("Produce", 9.0)
    faults.freeze(topic)
    faults.fill_disk()
    faults.clear()
    assert handlers(broker) == set()
    assert produce(wire, Topic(topic), BATCH).error_code == 0
    fault.cancel()


def test_a_broker_without_a_movable_clock_says_so() -> None:
    alone = Faults(Broker())
    with pytest.raises(RuntimeError, match="clock"):
        alone.advance(1.0)
    with pytest.raises(RuntimeError, match="disk"):
        alone.fill_disk()


def test_faults_work_for_a_broker_on_the_same_loop() -> None:
    async def run() -> None:
        clock = MovedClock()
        async with Broker(clock=clock) as broker:
            faults = Faults(broker)
            fault = faults.disconnect("ApiVersions")
            reader, writer = await asyncio.open_connection("127.0.0.1", broker.port)
            payload = frame(ApiVersionsRequest("a", "1"), 3, 1)
            writer.write(len(payload).to_bytes(4, "big") + payload)
            assert await reader.read() == b""
            assert fault.hits == 1
            faults.advance(5.0)
            faults.clear()
            writer.close()
            await writer.wait_closed()

    asyncio.run(run())
