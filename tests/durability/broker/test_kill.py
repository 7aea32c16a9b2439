"""kill -9 under load, again and again: what was acknowledged stays, once and in order; the group goes on."""

from __future__ import annotations

import random
import time
from pathlib import Path

import pytest

from tests.conftest import Result
from tests.support.brokers.broker_under_test import chosen
from tests.support.scale import amount, prove_after_first, proving
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.log_history import group_problems, problems
from tests.support.workloads.other_client_loads import AiokafkaProducer, KafkaPythonProducer, OtherProducer
from tests.support.workloads.producer_load import (
    CommittingConsumer,
    IdempotentProducer,
    RawProducer,
    Worker,
    commits_of,
    committed_offsets,
    read_all,
)

pytestmark = pytest.mark.slow

Producer = IdempotentProducer | OtherProducer | RawProducer
TOPIC = "orders"
GROUP = "readers"
PARTITIONS = 4
LONGEST_RUN_S = 2.0 if proving() else 0.5  # between two kills
# Every few batches: the files of some checkpoints are older than their points.
OFTEN = {"moldau.log.checkpoint.bytes": "20000"}


def at_work(producers: list[Producer], members: list[CommittingConsumer]) -> bool:
    """Whether each producer has had an acknowledgement, and the group has committed something of each partition."""
    return all(any(send.offset is not None for send in producer.sends()) for producer in producers) and all(
        any(member.acknowledged.get(partition, 0) for member in members) for partition in range(PARTITIONS)
    )


def acknowledged(producers: list[Producer]) -> int:
    return sum(send.offset is not None for producer in producers for send in producer.sends())


# kafka-python leaves the sockets of connections that broke to the collector.
@pytest.mark.essential
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.timeout(7200)
@pytest.mark.parametrize(
    ("mode", "configs"), prove_after_first([("synced", {}), ("page-cache", OFTEN)]), ids=["synced", "page-cache"]
)
def test_nothing_acknowledged_is_lost_reordered_or_doubled_by_kill_9(
    tmp_path: Path, result: Result, mode: str, configs: dict[str, str]
) -> None:
    rounds = amount("kills", test=1, prove=200)
    seed = random.randrange(1 << 32)
    moments = random.Random(seed)
    with chosen(tmp_path, {"offsets.topic.num.partitions": "4", **configs}) as broker:
        make_topic(broker.bootstrap, TOPIC, PARTITIONS, broker.topic_configs(mode))
        idempotent = [IdempotentProducer(broker, TOPIC, PARTITIONS, f"idempotent-{n}") for n in range(2)]
        others: list[OtherProducer] = [
            AiokafkaProducer(broker, TOPIC, PARTITIONS, "aiokafka"),
            KafkaPythonProducer(broker, TOPIC, PARTITIONS, "kafka-python"),
        ]
        raw = [RawProducer(broker, TOPIC, n, f"raw-{n}") for n in range(PARTITIONS)]
        members = [CommittingConsumer(broker, TOPIC, GROUP, f"member-{n}") for n in range(2)]
        producers: list[Producer] = [*idempotent, *others, *raw]
        workers: list[Worker] = [*producers, *members]
        for worker in workers:
            worker.start()
        # Before anybody is killed: not every library can start while its broker is away.
        wait_until(lambda: at_work(producers, members), "everybody is at work")
        slowest = 0.0
        for _ in range(rounds):
            time.sleep(moments.uniform(0.3, LONGEST_RUN_S))
            broker.kill()
            begun = time.monotonic()
            broker.start()
            slowest = max(slowest, time.monotonic() - begun)
        before = acknowledged(producers)
        wait_until(lambda: acknowledged(producers) > before + 100, "more is acknowledged after the last start")
        # The producers first: what they still hold must go through.
        for producer in producers:
            producer.stop()
        log = read_all(broker.bootstrap, TOPIC, PARTITIONS)
        for member in members:
            member.stop()
        broker.kill()
        broker.start()
        sends = [send for producer in producers for send in producer.sends()]
        reads = [read for member in members for read in member.reads]
        after = read_all(broker.bootstrap, TOPIC, PARTITIONS)
        broken = problems(sends, log, reads)
        broken += [] if after == log else ["the log changed with the last kill"]
        resumed = committed_offsets(broker.bootstrap, TOPIC, GROUP, PARTITIONS)
        broken += group_problems(commits_of(members), resumed, log, reads)
        result(
            kills=rounds + 1, acknowledged=acknowledged(producers), read=len(reads), slowest_start_s=round(slowest, 2)
        )
        assert broken[:20] == [], f"{len(broken)} problems, moments from seed {seed}"
        assert [producer.refused for producer in (*idempotent, *others)] == [[]] * 4
        assert all(any(send.offset is not None for send in producer.sends()) for producer in producers)
        assert [member.rewinds for member in members] == [[], []]
        assert min(resumed.values()) > 0
