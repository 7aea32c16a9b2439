"""Timers, sessions, joins of streams and async calls give each result exactly once through kill -9 and rebalances."""

from __future__ import annotations

import random
import time
from collections import Counter
from pathlib import Path
from typing import Any

import msgspec
import pytest

from moldau.client.config import Connection
from tests.conftest import Result
from tests.support.apps.click_bursts import BURST, WITHIN_MS, Click
from tests.support.apps.slow_calls import HANG
from tests.support.apps.stream_processes import BROKER, PARTITIONS, Outputs, Program
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.peer import ApacheKafka
from tests.support.scale import amount, proving
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import PATIENCE_S, Worker

# tests/streams/operators restarts each operator, and test_streams_kill.py kills a program.
pytestmark = [pytest.mark.prove, pytest.mark.timeout(7200)]

APP = "tests.support.apps.click_bursts:app"
SLOW_APP = "tests.support.apps.slow_calls:app"
OUTPUTS = ("timed", "visits", "paired", "fetched")
USERS = 20
LEAD = 10_000  # clicks that the programs may lag
BEGIN = 1_700_000_000_000
SMALL = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


class Clicks(Worker):
    """Spreads each burst over all partitions, so that only their timestamp order gives the right results."""

    def __init__(self, connection: Connection, outputs: Outputs) -> None:
        super().__init__("clicks")
        self._connection = connection
        self._outputs = outputs
        self.sent = 0

    def work(self) -> None:
        producer = self._connection.producer({"enable.idempotence": True})
        while not self._stopping.wait(0.05 if proving() else 0.5):
            for _ in range(10 * BURST if self.sent - BURST * len(self._outputs.rows["timed"]) < LEAD else 0):
                value = msgspec.json.encode(Click(f"u{self.sent // BURST % USERS}", self.sent))
                producer.produce("clicks", value, None, self.sent % PARTITIONS, timestamp=BEGIN + self.sent)
                self.sent += 1
            producer.poll(0)
        for partition in range(PARTITIONS):
            last = msgspec.json.encode(Click("last", -1))
            producer.produce("clicks", last, None, partition, timestamp=BEGIN + self.sent + 60_000)
        assert producer.flush(PATIENCE_S) == 0


@pytest.mark.parametrize(
    "kind", [MoldauBroker, pytest.param(ApacheKafka, marks=pytest.mark.external)], ids=lambda k: k.name
)
def test_each_result_is_written_once(kind: type[MoldauBroker | ApacheKafka], tmp_path: Path, result: Result) -> None:
    rounds = amount("operator_kills", test=1, prove=30)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    with kind(tmp_path / "broker", BROKER | SMALL) as broker:
        connection = Connection.build(broker.bootstrap, "")
        for topic in ("clicks", *OUTPUTS):
            make_topic(broker.bootstrap, topic, PARTITIONS, {"retention.ms": "-1"})  # the clicks are of long ago
        outputs = Outputs(connection, OUTPUTS)
        clicks = Clicks(connection, outputs)
        clicks.start()
        programs = outputs.programs = [Program(APP, broker.bootstrap, tmp_path / f"{name}.log") for name in "ab"]
        try:
            for number in range(rounds):
                wait_for_results(outputs)
                time.sleep(dice.uniform(0, 0.5))
                victim = dice.choice(programs)
                victim.kill()
                if number % 2:  # the other process takes all tasks, and then gives some back
                    outputs.programs = [each for each in programs if each is not victim]
                    wait_for_results(outputs, at_least=100)
                    outputs.programs = programs
                victim.start()
            wait_for_results(outputs)
            clicks.stop()
            expected = expected_results(clicks.sent)
            outputs.until(lambda: all(len(outputs.rows[topic]) >= len(expected[topic]) for topic in OUTPUTS))
            for program in programs:
                program.stop()
            outputs.drain([(topic, partition) for topic in OUTPUTS for partition in range(PARTITIONS)])
        finally:
            clicks.stop()
            for program in programs:
                program.end()
            outputs.close()
    result(rounds=rounds, records=clicks.sent)
    for topic in OUTPUTS:
        found = Counter(summary(topic, row) for row in outputs.rows[topic])
        assert (found - expected[topic], expected[topic] - found) == ({}, {}), f"{topic}, seed {seed}"


def wait_for_results(outputs: Outputs, at_least: int = 1) -> None:
    outputs.read()
    shown = len(outputs.rows["timed"])
    outputs.until(lambda: len(outputs.rows["timed"]) >= shown + at_least)


def summary(topic: str, row: dict[str, Any]) -> tuple[int, ...]:
    if topic == "timed":
        return tuple(row["numbers"])
    if topic == "visits":
        return row["window_start"] - BEGIN, row["n"], row["total"]
    return (row["first_number"], row["number"]) if topic == "paired" else (row["number"],)


def expected_results(sent: int) -> dict[str, Counter[tuple[int, ...]]]:
    firsts = range(0, sent, BURST)
    return {
        "timed": Counter(tuple(range(first, first + BURST)) for first in firsts),
        "visits": Counter((first, BURST, sum(range(first, first + BURST))) for first in firsts),
        "paired": Counter((first, first + later) for first in firsts for later in range(WITHIN_MS + 1)),
        "fetched": Counter((first,) for first in firsts),
    }


def test_a_backlog_and_hung_calls_time_out_no_transaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    numbers = range(30_000)
    topics = ("slow", "fetched")
    with MoldauBroker(tmp_path / "broker", BROKER) as broker:
        connection = Connection.build(broker.bootstrap, "")
        for topic in ("numbers", *topics):
            make_topic(broker.bootstrap, topic, PARTITIONS)
        producer = connection.producer({})
        for number in numbers:
            producer.produce("numbers", str(number), str(number % 499))
        assert producer.flush(PATIENCE_S) == 0
        outputs = Outputs(connection, topics)
        monkeypatch.setenv(HANG, "1")
        (program,) = outputs.programs = [Program(SLOW_APP, broker.bootstrap, tmp_path / "program.log")]
        try:
            outputs.until(lambda: len(outputs.rows["slow"]) >= 1000)
            assert (program.stop(), outputs.rows["fetched"]) == (0, [])
            monkeypatch.delenv(HANG)
            program.start()
            outputs.until(lambda: sum(map(len, outputs.rows.values())) >= len(numbers) + len(numbers[::20]))
        finally:
            program.end()
            outputs.close()
    found = [sorted(row["number"] for row in outputs.rows[topic]) for topic in topics]
    assert found == [list(numbers[::20]), list(numbers)]
    assert "trying again" not in (tmp_path / "program.log").read_text()
