"""Power loss under load on a real file system: what was acknowledged is on the disk, once and in order."""

from __future__ import annotations

import random
import time
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.conftest import Result
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.faults.power_cut_disk import PowerCutDisk
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.log_history import problems
from tests.support.workloads.producer_load import IdempotentProducer, RawProducer, read_all

pytestmark = pytest.mark.external

TOPIC = "orders"
PARTITIONS = 3


def acknowledged(producers: Iterable[IdempotentProducer | RawProducer]) -> int:
    return sum(send.offset is not None for producer in producers for send in producer.sends())


@pytest.mark.timeout(7200)
def test_nothing_acknowledged_is_lost_by_power_loss(tmp_path: Path, result: Result) -> None:
    rounds = amount("power", test=1, prove=100)
    seed = random.randrange(1 << 32)
    moments = random.Random(seed)
    with PowerCutDisk(tmp_path) as disk:
        broker = MoldauBroker(tmp_path)
        broker.data_dir = disk.path / "data"
        with broker:
            # Segments that roll and checkpoints that come often give a power cut more to tear.
            make_topic(broker.bootstrap, TOPIC, PARTITIONS, {"segment.bytes": str(1 << 20)})
            idempotent = [IdempotentProducer(broker, TOPIC, PARTITIONS, f"idempotent-{n}") for n in range(2)]
            raw = [RawProducer(broker, TOPIC, n, f"raw-{n}") for n in range(PARTITIONS)]
            producers: list[IdempotentProducer | RawProducer] = [*idempotent, *raw]
            for producer in producers:
                producer.start()
            for _ in range(rounds):
                time.sleep(moments.uniform(0.3, 1.5))
                disk.cut()
                broker.kill()
                disk.restore()
                broker.start()
            wait_until(lambda: acknowledged(producers) > rounds * 20, "enough is acknowledged")
            for producer in producers:
                producer.stop()
            sends = [send for producer in producers for send in producer.sends()]
            log = read_all(broker.bootstrap, TOPIC, PARTITIONS)
            disk.cut()
            broker.kill()
            disk.restore()
            broker.start()
            after = read_all(broker.bootstrap, TOPIC, PARTITIONS)
            broken = problems(sends, log, [])
            broken += [] if after == log else ["the log changed with the last power loss"]
            result(cuts=rounds + 1, acknowledged=acknowledged(producers))
            assert broken[:20] == [], f"{len(broken)} problems, moments from seed {seed}"
            assert [producer.refused for producer in idempotent] == [[], []]


def test_the_simulated_power_cut_loses_unsynced_records(tmp_path: Path) -> None:
    """The check of the check: a page-cache topic, flushed by nobody, loses what it acknowledged."""
    with PowerCutDisk(tmp_path) as disk:
        broker = MoldauBroker(tmp_path)
        broker.data_dir = disk.path / "data"
        with broker:
            make_topic(broker.bootstrap, TOPIC, 1, {"moldau.durability": "page-cache"})
            producer = RawProducer(broker, TOPIC, 0, "raw")
            producer.start()
            wait_until(lambda: acknowledged([producer]) > 0, "something is acknowledged")
            disk.cut()
            broker.kill()
            producer.stop()
            disk.restore()
            broker.start()
            assert len(read_all(broker.bootstrap, TOPIC, 1)[0]) < acknowledged([producer])
