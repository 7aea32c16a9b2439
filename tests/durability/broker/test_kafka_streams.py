"""An application of Kafka Streams with exactly-once processing keeps its sums right while its broker stops and dies.

It is Sums.java of tests/interop/clients/java_exactly_once: it repartitions records by key, keeps a sum for each in a
store with a changelog, and writes every new sum. TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import random
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from tests.conftest import Result
from tests.support import foreign
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.process import BrokerProcess, clean_environment
from tests.support.clients.transformer_processes import stable_consumer
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import PATIENCE_S, IdempotentProducer

pytestmark = pytest.mark.external

NAME = "sums"
PARTITIONS = 2
KEYS = 4
CONFIGS = {"offsets.topic.num.partitions": "4", "transaction.state.log.num.partitions": "4"}
RESTART_EVERY_S = 10.0


@contextmanager
def application(broker: BrokerProcess) -> Iterator[subprocess.Popen[bytes]]:
    """The application, once it runs. It ends in order."""
    said = broker.directory / "application.log"
    line, place = foreign.command("java-exactly-once/sums", broker.bootstrap, NAME, str(broker.directory / "state"))
    with said.open("wb") as out:
        process = subprocess.Popen(line, cwd=place, env=clean_environment(), stdout=out, stderr=out)
    try:

        def is_running() -> bool:
            assert process.poll() is None, said.read_text()
            return "RUNNING" in said.read_text()

        wait_until(is_running, state=said.read_text)
        yield process
        assert process.poll() is None, said.read_text()
        process.terminate()
        process.wait(PATIENCE_S)
    finally:
        process.kill()
        process.wait()


def read_sums(bootstrap: str, count: int) -> dict[str, list[int]]:
    """The first `count` sums and whatever stands behind them, by key."""
    consumer = stable_consumer(bootstrap, f"{NAME}-out", PARTITIONS)
    found: dict[str, list[int]] = defaultdict(list)

    def read_available() -> int:
        while messages := [message for message in consumer.consume(10_000, 1.0) if message.error() is None]:
            for message in messages:
                found[(message.key() or b"").decode()].append(int(message.value() or b""))
        return sum(map(len, found.values()))

    # A member that was lost with the last restart is waited for, and then its transaction.
    wait_until(lambda: read_available() >= count, state=read_available, timeout_s=2 * PATIENCE_S)
    consumer.close()
    return found


@pytest.mark.timeout(7200)
def test_sums_of_a_streams_application_are_right_across_restarts(tmp_path: Path, result: Result) -> None:
    seconds = amount("streams_seconds", test=12, prove=600)
    seed = random.randrange(1 << 32)
    moments = random.Random(seed)
    restarts = 0
    with chosen(tmp_path, CONFIGS) as broker:
        make_topic(broker.bootstrap, f"{NAME}-in", PARTITIONS)
        make_topic(broker.bootstrap, f"{NAME}-out", PARTITIONS)
        # Each sends its name and a number, from 0 on: a key and an amount.
        feeders = [IdempotentProducer(broker, f"{NAME}-in", PARTITIONS, f"key-{n}", pause_s=0.01) for n in range(KEYS)]
        begun = time.monotonic()
        with application(broker):
            for feeder in feeders:
                feeder.start()
            while (left := begun + seconds - time.monotonic()) > RESTART_EVERY_S / 2 or not restarts:
                time.sleep(min(max(left, 0), moments.uniform(0.5, 1.5) * RESTART_EVERY_S))
                moments.choice([broker.kill, broker.stop])()
                broker.start()
                restarts += 1
            for feeder in feeders:
                feeder.stop()
            counts = {feeder.name: len(feeder.sends()) for feeder in feeders}
            sums = read_sums(broker.bootstrap, sum(counts.values()))
    result(seconds=round(time.monotonic() - begun), restarts=restarts, records=sum(counts.values()))
    # What a sum grew by is the amount that was added: each one once, in whatever order the partitions came.
    amounts = {key: sorted(after - before for before, after in pairwise([0, *found])) for key, found in sums.items()}
    wrong = {key: amounts.get(key) for key, count in counts.items() if amounts.get(key) != list(range(count))}
    assert wrong == {}, f"moments from seed {seed}"
