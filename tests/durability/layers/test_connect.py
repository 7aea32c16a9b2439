"""kill -9 of worker and broker under load: the topic has each line once, and the sink misses none.

With TEST_BROKER=apache-kafka the broker is Apache Kafka.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import EARLIEST, LATEST
from tests.conftest import Result
from tests.support.apps.connectors import written
from tests.support.brokers.broker_under_test import chosen
from tests.support.scale import amount
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.prove  # test_up_kill.py and test_connect_cluster.py also kill a worker and its broker

ROOT = Path(__file__).parents[3]
PARTITIONS = 3
SMALL = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


SOURCES = {"one by one": "tests.support.apps.connectors:Lines", "in bulk": "FileStreamSource"}


@pytest.mark.timeout(7200)
@pytest.mark.parametrize("source", SOURCES)
def test_no_line_is_lost_or_doubled(tmp_path: Path, result: Result, source: str) -> None:
    rounds = amount("connect_kills", test=2, prove=100)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    lines = 0
    log = tmp_path / "log"
    out = tmp_path / "out"
    log.touch()
    with chosen(tmp_path / "broker", SMALL) as broker:
        make_topic(broker.bootstrap, "lines", PARTITIONS)
        command = [sys.executable, "-m", "moldau", "connect", "run", *configured(tmp_path, SOURCES[source], log, out)]

        def start() -> subprocess.Popen[bytes]:
            with (tmp_path / "worker.log").open("ab") as errors:
                return subprocess.Popen([*command, "-b", broker.bootstrap], cwd=ROOT, stderr=errors)

        worker = start()
        try:
            for number in range(rounds):
                before = size(out)
                lines = grow(log, lines)
                wait_until(lambda before=before: size(out) > before, "the sink goes on", timeout_s=180)
                time.sleep(dice.uniform(0, 0.5))
                if number == 0 or (number > 1 and dice.random() < 0.6):  # two rounds kill one of each
                    worker.kill()
                    worker.wait()
                    worker = start()
                else:
                    broker.kill()
                    broker.start(180)
            lines = grow(log, lines)  # so that the last worker has something to do
            wait_until(lambda: len(numbers(out)) == lines, "the sink has everything", timeout_s=300)
            worker.terminate()
            assert worker.wait(60) == 0
        finally:
            worker.kill()
            worker.wait()
        found = in_topic(broker.bootstrap)
    doubled = len(found) - len(set(found))
    lost = len(set(range(lines)) - set(found))
    result(rounds=rounds, lines=lines, lost=lost, doubled=doubled)
    assert (lost, doubled) == (0, 0), f"seed {seed}"


def grow(log: Path, lines: int) -> int:
    """Write more lines, numbered from `lines` on; how many there are now."""
    with log.open("a") as file:
        file.writelines(f"{number}\n" for number in range(lines, lines + 3000))
    return lines + 3000


def configured(directory: Path, source: str, log: Path, out: Path) -> list[str]:
    """Files for a worker with a source and a sink."""
    kinds = "tests.support.apps.connectors"
    settings = {
        "worker": {"listeners": "http://127.0.0.1:0", "moldau.restart.delay.max.ms": "2000"},
        "source": {"name": "in", "connector.class": source, "file": log, "topic": "lines", "batch.size": 100},
        "sink": {"name": "out", "connector.class": f"{kinds}:JsonLines", "file": out, "topics": "lines"},
    }
    for name, each in settings.items():
        (directory / f"{name}.json").write_text(json.dumps(each, default=str))
    return [str(directory / f"{name}.json") for name in settings]


def size(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def numbers(out: Path) -> set[int]:
    return {int(str(value)) for value in written(out)}


def in_topic(address: str) -> list[int]:
    """The number in each record that a read_committed consumer gets."""
    found: list[int] = []
    places = [("lines", partition) for partition in range(PARTITIONS)]
    with BulkReader(Connection.build(address, "")) as reader:
        ends = reader.offsets(places, LATEST)
        reader.seek(reader.offsets(places, EARLIEST))
        while any(reader.positions[place] < end for place, end in ends.items()):
            found += [int(json.loads(record.value or b"")) for part in reader.read(1.0) for record in part.records()]
    return found
