"""Produce to topics whose records are looked at: keys, timestamps, a codec of their own. Runs on the oracle too."""

from __future__ import annotations

import os
import re
import signal
import time

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch, checksum, read_batches
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.protocol.messages.produce import PartitionProduceResponse, ProduceResponse
from tests.core.server.handlers.conftest import Held
from tests.support.log.log_batches import TIMESTAMP
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch_one, new_topic, produce, produce_request

NOW = int(time.time() * 1000)
LARGE = os.urandom(20_000).hex().encode()  # goes through another process
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


def batch(*values: bytes, key: bytes | None = b"k", codec: str = "none", sequence: int = -1, at: int = NOW) -> bytes:
    producer = ProducerSequence(77, 0, sequence) if sequence >= 0 else ProducerSequence(-1, -1, -1)
    records = [Record(n, at, key, value) for n, value in enumerate(values)]
    return build_batch(records, compression=codec, producer=producer)


def stored(wire: Wire, topic: Topic) -> list[RecordBatch]:
    return list(read_batches(bytes(fetch_one(wire, topic).records), cut_tail=True))


def values(batches: list[RecordBatch]) -> list[bytes | None]:
    return [record.value for each in batches for record in each.records()]


def seen(part: PartitionProduceResponse) -> tuple[int, int, int]:
    return part.error_code, part.base_offset, part.log_start_offset


# -- wrong records


@pytest.mark.parametrize("version", [7, 8, 13])
@pytest.mark.parametrize("codec", ["none", "zstd"])
def test_compacted_topics_want_keys(wire: Wire, version: int, codec: str) -> None:
    topic = new_topic(wire, cleanup_policy="compact,delete")
    records = [Record(n, NOW, None if n != 1 else b"k", b"v") for n in range(6)]
    part = produce(wire, topic, build_batch(records, compression=codec), version=version)
    assert seen(part) == (ErrorCode.INVALID_RECORD, -1, 0)
    if version < 8:
        assert (part.record_errors, part.error_message) == ([], None)
        return
    why = f"Compacted topic cannot accept message without key in topic partition {topic.name}-0"
    assert [(each.batch_index, each.batch_index_error_message) for each in part.record_errors] == [
        (n, why) for n in (0, 2, 3, 4, 5)
    ]
    shown = ", ".join(f"RecordError(batchIndex={n}, message='{why}')" for n in (0, 2, 3))
    assert part.error_message == (
        "One or more records have been rejected due to 5 record errors in total, "
        f"and only showing the first three errors at most: [{shown}]"
    )
    assert seen(produce(wire, topic, batch(b"v", codec=codec), version=version)) == (0, 0, 0)
    assert seen(produce(wire, topic, batch(b"v", LARGE, key=b"", codec=codec), version=version)) == (0, 1, 0)


@pytest.mark.parametrize("settings", [{}, {"message_timestamp_before_max_ms": "3600000"}], ids=["usual", "before"])
def test_records_out_of_time_are_named(wire: Wire, settings: dict[str, str]) -> None:
    topic = new_topic(wire, 1, "", **settings)
    times = [NOW, NOW + 7_200_000, NOW - 7_200_000] if settings else [NOW, NOW + 7_200_000, NOW]
    records = [Record(n, at, None, b"v") for n, at in enumerate(times)]
    part = produce(wire, topic, build_batch(records))
    assert seen(part) == (ErrorCode.INVALID_TIMESTAMP, -1, 0)
    assert part.error_message == "One or more records have been rejected due to invalid timestamp"
    named = [(each.batch_index, each.batch_index_error_message) for each in part.record_errors]
    assert [number for number, _ in named] == ([1, 2] if settings else [1])
    for number, text in named:
        pattern = rf"Timestamp {times[number]} of message with offset {number} is out of range\. "
        assert re.fullmatch(pattern + r"The timestamp should be within \[-?\d+, \d+\]", text or "")


def test_broken_records_are_refused_where_records_are_looked_at(wire: Wire) -> None:
    for topic in (new_topic(wire, cleanup_policy="compact"), new_topic(wire, compression_type="gzip")):
        whole = bytearray(batch(b"v"))
        whole[22] |= 4  # zstd, it says
        for wrong, code in ((with_crc(whole), -1), (with_crc(batch(b"v")[:-1] + b"\6"), 87)):
            assert seen(produce(wire, topic, wrong)) == (code, -1, 0)
        assert seen(produce(wire, topic, batch(b"v"))) == (0, 0, 0)


def with_crc(data: bytes | bytearray) -> bytes:
    return bytes(data[:17]) + checksum(bytes(data[21:])).to_bytes(4, "big") + bytes(data[21:])


# -- a codec of the topic's own


@pytest.mark.parametrize("codec", ["uncompressed", "gzip", "snappy", "lz4", "zstd"])
def test_batches_are_packed_by_the_topics_codec(wire: Wire, codec: str) -> None:
    topic = new_topic(wire, compression_type=codec)
    sent = []
    for sequence, came in enumerate(CODECS):
        value = b"%d" % sequence + LARGE * (sequence % 2)
        sent.append(value)
        assert seen(produce(wire, topic, batch(value, codec=came, sequence=sequence))) == (0, sequence, 0)
    batches = stored(wire, topic)
    assert values(batches) == sent
    assert {each.codec for each in batches} == {CODECS.index(codec if codec != "uncompressed" else "none")}
    assert [(each.producer_id, each.base_sequence) for each in batches] == [(77, n) for n in range(5)]
    again = produce(wire, topic, batch(sent[3], codec="lz4", sequence=3))
    assert (again.error_code, again.base_offset, again.log_append_time_ms) == (0, 3, NOW), "it is known"
    assert seen(produce(wire, topic, batch(b"v", sequence=9))) == (ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, -1, 0)


@pytest.mark.parametrize("acks", [1, -1])
def test_recompressed_requests_keep_their_order(wire: Wire, acks: int) -> None:
    topic = new_topic(wire, compression_type="zstd", compression_zstd_level="1")
    sent = [b"%d" % n + LARGE * (n % 3 == 0) for n in range(20)]
    asked = [
        wire.send(produce_request(topic, batch(value, codec="gzip", sequence=n), acks=acks), 9)
        for n, value in enumerate(sent)
    ]
    offsets = [wire.receive(each, ProduceResponse, 9).responses[0].partition_responses[0].base_offset for each in asked]
    assert offsets == list(range(20))
    produce(wire, topic, batch(b"last"))  # acks=all: all before it can be read too
    assert values(stored(wire, topic)) == [*sent, b"last"]


def test_a_recompressed_batch_gets_the_log_append_time(wire: Wire) -> None:
    topic = new_topic(wire, compression_type="gzip", message_timestamp_type="LogAppendTime")
    part = produce(wire, topic, batch(b"v", LARGE, at=TIMESTAMP))
    (kept,) = stored(wire, topic)
    assert part.log_append_time_ms >= NOW
    assert (kept.codec, kept.is_append_time, kept.max_timestamp) == (1, True, part.log_append_time_ms)


@pytest.mark.parametrize("value", [b"a" * 1500, b"a" * 50_000])
def test_a_batch_that_is_too_large_after_recompression_is_rejected(wire: Wire, value: bytes) -> None:
    topic = new_topic(wire, compression_type="uncompressed", max_message_bytes="1000")
    assert seen(produce(wire, topic, batch(value, codec="gzip"))) == (ErrorCode.MESSAGE_TOO_LARGE, -1, -1)


def test_a_batch_with_acks_0_is_appended_after_recompression(wire: Wire) -> None:
    topic = new_topic(wire, compression_type="gzip")
    wire.send(produce_request(topic, batch(LARGE), acks=0), 9)
    assert seen(produce(wire, topic, batch(b"v"))) == (0, 1, 0)


@pytest.mark.parametrize("value", [b"v", LARGE])
def test_acks_0_that_is_refused_closes_the_connection_sooner_or_later(
    wire: Wire, second_wire: Wire, value: bytes
) -> None:
    topic = new_topic(wire, cleanup_policy="compact")
    second_wire.send(produce_request(topic, batch(value, key=None), acks=0), 9)
    assert second_wire.closed_by_broker()


def set_config(wire: Wire, topic: Topic, key: str, value: str) -> None:
    change = AlterConfigsResource(2, topic.name, [AlterableConfig(key, 0, value)])
    request = IncrementalAlterConfigsRequest([change])
    (answer,) = wire.call(request, IncrementalAlterConfigsResponse, 1).responses
    assert answer.error_code == 0, answer


def test_a_changed_codec_applies_to_later_batches(wire: Wire) -> None:
    topic = new_topic(wire)

    def codec_of_a_new_batch() -> int:
        assert produce(wire, topic, batch(b"after", codec="gzip")).error_code == 0
        return stored(wire, topic)[-1].codec

    assert seen(produce(wire, topic, batch(b"before", codec="gzip"))) == (0, 0, 0)
    set_config(wire, topic, "compression.type", "zstd")
    wait_until(lambda: codec_of_a_new_batch() == 4)  # Kafka applies a setting after it has responded
    set_config(wire, topic, "compression.type", "producer")
    wait_until(lambda: codec_of_a_new_batch() == 1)
    order = [each.codec for each in stored(wire, topic)]
    assert (order[0], 4 in order, order[-1]) == (1, True, 1)


# -- the process beside the broker


@pytest.mark.slow
def test_a_process_that_is_killed_costs_no_batch(held: Held) -> None:
    topic = new_topic(held.wire, compression_type="zstd")
    pool = held.broker.broker.env.recoder
    assert pool.started == 0
    assert seen(produce(held.wire, topic, batch(b"small"))) == (0, 0, 0)
    assert pool.started == 0, "small ones need none"
    assert seen(produce(held.wire, topic, batch(LARGE))) == (0, 1, 0)
    assert pool.started == 1
    os.kill(pool.pids[0], signal.SIGSTOP)
    asked = [held.wire.send(produce_request(topic, batch(b"%d" % n + LARGE)), 9) for n in range(3)]
    gates = held.broker.broker.replicas.validation_queues
    assert gates is not None
    wait_until(lambda: held.broker.on_loop(lambda: gates.bytes_held) > 3 * len(LARGE), "all three wait")
    for pid in pool.pids:
        os.kill(pid, signal.SIGKILL)
    for each in asked:
        assert held.wire.receive(each, ProduceResponse, 9).responses[0].partition_responses[0].error_code == 0
    assert values(stored(held.wire, topic)) == [b"small", LARGE, *(b"%d" % n + LARGE for n in range(3))]
    assert held.broker.on_loop(lambda: gates.bytes_held) == 0


@pytest.mark.slow
def test_a_batch_that_takes_too_long_is_answered_and_not_appended(held: Held) -> None:
    topic = new_topic(held.wire, compression_type="zstd")
    assert seen(produce(held.wire, topic, batch(LARGE))) == (0, 0, 0)
    (pid,) = held.broker.broker.env.recoder.pids
    os.kill(pid, signal.SIGSTOP)
    late = held.wire.send(produce_request(topic, batch(LARGE), timeout_ms=1), 9)
    (answer,) = held.wire.receive(late, ProduceResponse, 9).responses
    assert seen(answer.partition_responses[0])[:2] == (ErrorCode.REQUEST_TIMED_OUT, -1)
    os.kill(pid, signal.SIGCONT)
    assert seen(produce(held.wire, topic, batch(LARGE))) == (0, 1, 0)
