"""A program with much state is killed while it saves it, and goes on from a snapshot: with the right sums, and soon.

TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import json
import random
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.core.base.files import OsFiles
from moldau.streams.state import snapshot_file
from tests.conftest import Result
from tests.support.brokers.broker_under_test import chosen
from tests.support.scale import amount, only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import PATIENCE_S

pytestmark = pytest.mark.slow

PARTITIONS = 2
CHANGED = 5_000  # of the groups, before each kill

PROGRAM = """
import logging, sys
from moldau.streams import App, sum

logging.basicConfig(level=logging.INFO)
settings = {"state.dir": sys.argv[2], "moldau.snapshot.interval.ms": "50", "session.timeout.ms": "6000"}
settings["moldau.state.memory.bytes"] = sys.argv[3]
app = App("large", bootstrap_servers=sys.argv[1], settings=settings)
app.stream("amounts", value=int).group_by_key().aggregate("sums", total=sum("value")).to("sums")
app.run(http="")
"""


class Sums:
    """What readers of committed records see: the last sum of each key."""

    def __init__(self, connection: Connection) -> None:
        self.found: dict[str, int] = {}
        self._reader = BulkReader(connection)
        self._reader.seek({("sums", partition): 0 for partition in range(PARTITIONS)})

    def until(self, done: Callable[[dict[str, int]], bool]) -> None:
        def read_until_done() -> bool:
            while not done(self.found):
                if not (parts := self._reader.read(0.1)):
                    return False
                for part in parts:
                    rows = (json.loads(record.value or b"") for record in part.records())
                    self.found.update((row["key"], row["total"]) for row in rows)
            return True

        wait_until(read_until_done, state=lambda: f"{len(self.found)} sums")

    def close(self) -> None:
        self._reader.close()


@pytest.mark.parametrize("budget", [*only_in_prove(1 << 30), 1 << 20], ids=["memory", "spilled"])
def test_large_state_survives_kill_9_and_comes_back_from_snapshots(budget: int, tmp_path: Path, result: Result) -> None:
    groups = amount("stream_groups", test=30_000, prove=1_000_000)
    kills = amount("streams_state_kills", test=1, prove=50)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    state = tmp_path / "state"
    log = tmp_path / "program.log"
    with chosen(tmp_path / "broker", {"group.min.session.timeout.ms": "1000"}) as broker:
        connection = Connection.build(broker.bootstrap, "")
        for topic in ("amounts", "sums"):
            make_topic(broker.bootstrap, topic, PARTITIONS)
        producer = connection.producer({"partitioner": "murmur2_random", "linger.ms": 20})
        expected = dict.fromkeys(map(str, range(groups)), 0)

        def add(keys: list[str]) -> None:
            for key in keys:
                number = dice.randrange(100)
                expected[key] += number
                producer.produce("amounts", str(number), key)
                producer.poll(0)
            assert producer.flush(PATIENCE_S) == 0

        sums = Sums(connection)
        add(list(expected))
        for kill in range(kills + 1):
            with log.open("ab") as output:
                command = [sys.executable, "-c", PROGRAM, broker.bootstrap, str(state), str(budget)]
                process = subprocess.Popen(command, stderr=output)
            try:
                sums.until(
                    lambda found, starts=kill + 1: (
                        found == expected
                        and len(begun(log)) == starts
                        and len(offsets := saved_offsets(state)) == PARTITIONS
                        and sum(offsets) >= groups  # the first snapshots may have only a part of the groups
                    )
                )
                if kill < kills:
                    add(dice.sample(list(expected), CHANGED))
                    time.sleep(dice.uniform(0, 0.5))  # it may just read, commit or save
            finally:
                process.kill()
                process.wait()
        sums.close()
    assert len(list(state.rglob("*.spill"))) == (budget < 1 << 30)  # only the last process's is left
    starts = begun(log)
    result(groups=groups, kills=kills, read=max(read for _, read in starts))
    assert len(starts) == kills + 1, log.read_text()
    # What was changed behind the snapshot was read, not the whole changelog.
    assert all(found == PARTITIONS and read < groups / 2 for found, read in starts[1:]), f"seed {seed}: {starts}"


def saved_offsets(state: Path) -> list[int]:
    """The changelog offset of each snapshot."""
    return [snapshot_file.load(OsFiles(), str(path))[0].offset for path in state.glob("*/*.snapshot")]


def begun(log: Path) -> list[tuple[int, int]]:
    """From how many snapshots and records of changelogs each process got its state."""
    found = re.findall(r"from (\d+) snapshots and (\d+) records", log.read_text())
    return [(int(snapshots), int(records)) for snapshots, records in found]
