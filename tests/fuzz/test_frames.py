"""Mutated frames against a live broker: it lives, serves others meanwhile, and stays within its memory."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest

from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from tests.conftest import Result
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.process import BrokerProcess
from tests.support.fuzzing.connection_flood import Barrage
from tests.support.fuzzing.request_mutation import World, frames
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.background_client import BackgroundClient

pytestmark = pytest.mark.slow

MIB = 1 << 20
BUDGET = 32 * MIB
ALLOWANCE = 64 * MIB
# Small budgets make a leak stand out; a topic by each mutated name would be growth that was asked for.
CONFIGS = {
    "moldau.receive.budget.bytes": str(BUDGET),
    "moldau.send.budget.bytes": str(BUDGET),
    "socket.request.max.bytes": str(16 * MIB),
    "auto.create.topics.enable": "false",
}


def topic_id(broker: BrokerProcess, topic: str) -> bytes:
    with Wire(broker.host, broker.port) as connection:
        request = MetadataRequest(topics=[MetadataRequestTopic(name=topic)], allow_auto_topic_creation=False)
        return connection.call(request, MetadataResponse, 12).topics[0].topic_id


@pytest.mark.timeout(3600)
def test_the_broker_survives_mutated_frames(tmp_path: Path, result: Result) -> None:
    count = amount("frames", test=400, prove=1_000_000)
    seed = random.randrange(1 << 32)
    with MoldauBroker(tmp_path, CONFIGS) as broker:
        make_topic(broker.bootstrap, "fuzzed", 2)
        make_topic(broker.bootstrap, "neighbour")
        idle = broker.rss_bytes()
        world = World("fuzzed", topic_id(broker, "fuzzed"))
        neighbour = BackgroundClient(broker, "neighbour")
        begun = time.monotonic()
        outcomes = Barrage(broker.host, broker.port, frames(world, random.Random(seed))).run(count)
        seconds = time.monotonic() - begun
        wait_until(lambda: neighbour.rounds > 10 or neighbour.failure)
        neighbour.stop()
        peak = max(neighbour.peak_bytes, broker.peak_rss_bytes())
        result(
            frames=count,
            seconds=round(seconds),
            **outcomes,
            idle_mib=idle // MIB,
            peak_mib=peak // MIB,
            neighbour_rounds=neighbour.rounds,
            neighbour_slowest_ms=round(neighbour.slowest_s * 1000),
        )
        assert broker.running, f"seed {seed}: {broker.log_tail()}"
        assert outcomes["refused"] == 0
        assert outcomes["answered"] > count // 20, "hardly a frame was understood: the mutations are too wild"
        assert peak <= idle + 2 * BUDGET + ALLOWANCE, f"seed {seed}"
        _, is_found, trace = broker.log_path.read_text().partition("Traceback")
        assert not is_found, f"seed {seed}: {trace[:2000]}"
