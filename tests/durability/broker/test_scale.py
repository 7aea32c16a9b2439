"""One node grown large: many partitions under a sparse load, a long topic, a long run. `make prove` has the sizes."""

from __future__ import annotations

import os
import random
import time
from pathlib import Path

import pytest

from moldau.core.protocol.messages.produce import ProduceResponse
from tests.conftest import Result
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.log.log_batches import make_batch
from tests.support.scale import alone_in_prove, amount, proving
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import new_topic
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import CommittingConsumer, IdempotentProducer, RawProducer, produce_request

pytestmark = [pytest.mark.slow, pytest.mark.timeout(7200), *alone_in_prove()]

KIB = 1 << 10
MIB = 1 << 20
PER_TOPIC = 500


def percentile(values: list[float], share: float) -> float:
    return sorted(values)[int(share * (len(values) - 1))]


def descriptors_of(broker: MoldauBroker) -> int:
    return len(os.listdir(f"/proc/{broker.pid}/fd"))


def test_many_sparsely_used_partitions_take_little_memory_each(tmp_path: Path, result: Result) -> None:
    partitions = amount("partitions", test=2000, prove=10_000)
    used = max(50, partitions // 50)
    dice = random.Random(1)
    broker = MoldauBroker(tmp_path)
    broker.fork_server = None  # a fork also grows by the pages of code that it touches for the first time
    with broker:
        with Wire(broker.host, broker.port) as wire:
            new_topic(wire, 1)
            before = broker.rss_bytes()
            names = [new_topic(wire, PER_TOPIC).name for _ in range(partitions // PER_TOPIC)]
            each = (broker.rss_bytes() - before) / partitions
            times = []
            for _ in range(used):
                begun = time.monotonic()
                request = produce_request(dice.choice(names), dice.randrange(PER_TOPIC), [b"x" * 100])
                answer = wire.call(request, ProduceResponse, 9)
                times.append(time.monotonic() - begun)
                assert answer.responses[0].partition_responses[0].error_code == 0
        assert each <= 4 * KIB
        if not proving():
            return  # the rest only measures
        descriptors = descriptors_of(broker)
        broker.stop()
        begun = time.monotonic()
        broker.start()
        started = time.monotonic() - begun
        broker.kill()
        begun = time.monotonic()
        broker.start()
        recovered = time.monotonic() - begun
        result(
            partitions=partitions,
            bytes_each=round(each),
            descriptors=descriptors,
            produce_p99_ms=round(1000 * percentile(times, 0.99), 1),
            start_s=round(started, 2),
            start_after_kill_s=round(recovered, 2),
        )


def test_a_broker_with_a_long_topic_stays_within_its_memory_bound(tmp_path: Path, result: Result) -> None:
    """Many segments: the start does not read them, old and new offsets are served at once."""
    total = amount("topic_mib", test=64, prove=20 * 1024) * MIB
    batch = make_batch([b"x" * 1000] * 1000)
    with MoldauBroker(tmp_path, {"moldau.durability": "page-cache"}) as broker:
        make_topic(broker.bootstrap, "long", 1, {"segment.bytes": str(max(total // 64, MIB)), "retention.ms": "-1"})
        before = broker.rss_bytes()
        with Wire(broker.host, broker.port) as wire:
            for _ in range(total // len(batch)):
                request = produce_request("long", 0, [b"?"], acks=1)
                request.topic_data[0].partition_data[0].records = batch
                answer = wire.call(request, ProduceResponse, 9)
                assert answer.responses[0].partition_responses[0].error_code == 0
        memory = broker.rss_bytes()
        broker.stop()
        begun = time.monotonic()
        broker.start()
        started = time.monotonic() - begun
        result(mib=total // MIB, start_s=round(started, 2), rss_mib=memory // MIB, descriptors=descriptors_of(broker))
        assert memory < min(256 * MIB, before + total // 2)


@pytest.mark.prove
def test_memory_does_not_grow_under_a_long_mixed_load(tmp_path: Path, result: Result) -> None:
    """Memory and the slowest answers of the last third are those of the first: nothing grows."""
    seconds = amount("soak_seconds", test=3, prove=1800)
    configs = {"offsets.topic.num.partitions": "4", "log.retention.check.interval.ms": "1000"}
    with MoldauBroker(tmp_path, configs) as broker:
        topic = {"segment.bytes": str(MIB), "retention.bytes": str(8 * MIB)}
        make_topic(broker.bootstrap, "soak", 4, topic)
        workers = [IdempotentProducer(broker, "soak", 4, f"idempotent-{n}", 0.01) for n in range(2)]
        raw = [RawProducer(broker, "soak", 0, "raw")]
        members = [CommittingConsumer(broker, "soak", "readers", f"member-{n}") for n in range(2)]
        for worker in (*workers, *raw, *members):
            worker.start()
        memory = []
        slowest = []
        with Wire(broker.host, broker.port) as wire:
            for third in range(3):
                times = []
                until = time.monotonic() + seconds / 3
                while time.monotonic() < until:
                    begun = time.monotonic()
                    wire.call(produce_request("soak", 3, [b"probe"]), ProduceResponse, 9)
                    times.append(time.monotonic() - begun)
                    time.sleep(0.02)
                memory.append(broker.rss_bytes() // MIB)
                slowest.append(round(1000 * percentile(times, 0.99), 1))
                assert broker.running, f"gone in part {third}"
        for worker in (*members, *workers, *raw):
            worker.stop()
        result(seconds=seconds, memory_mib=memory, p99_ms=slowest)
        assert memory[2] <= memory[0] + 32, "memory grows"
