"""Every record of a stream program counts exactly once while its processes and the broker are killed."""

from __future__ import annotations

import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import pytest

from moldau.client.config import Connection
from tests.conftest import Result
from tests.support.apps.page_view_counter import GRACE, WINDOW_MS, User, View
from tests.support.apps.stream_processes import BROKER, PARTITIONS, Outputs, Program
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.scale import amount, proving
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.producer_load import PATIENCE_S, Worker

pytestmark = pytest.mark.slow

APP = "tests.support.apps.page_view_counter:app"
USERS = 20
PROCESSES = 2 if proving() else 1
LEAST = amount("streams_records", test=500, prove=10_000)  # records, in any case
LEAD = 100_000  # else slow programs would have millions left to do at the end
BEGIN = 1_700_000_000_000
SMALL = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
OUTPUTS = ("windowed", "totals", "joined")


class Views(Worker):
    """Produces views, a millisecond of their time each; at most `LEAD` more than `joined` says came out again."""

    def __init__(self, connection: Connection, joined: Callable[[], int]) -> None:
        super().__init__("views")
        self._connection = connection
        self._joined = joined
        self.sent = 0

    def work(self) -> None:
        settings = {"enable.idempotence": True, "delivery.timeout.ms": 600_000, "reconnect.backoff.max.ms": 200}
        producer = self._connection.producer({**settings, "partitioner": "murmur2_random"})
        while not self._stopping.is_set():
            for _ in range(50):
                user = user_of(self.sent)
                value = msgspec.json.encode(View(user, self.sent))
                producer.produce("views", value, user, timestamp=BEGIN + self.sent)
                self.sent += 1
            producer.poll(0)
            self._stopping.wait(0.05 if proving() else 0.5)
            while self.sent - self._joined() > LEAD and not self._stopping.wait(0.05):
                producer.poll(0)
        # In each partition a last one that closes all windows.
        end = BEGIN + self.sent + 2 * int(GRACE.total_seconds() * 1000)
        for partition in range(PARTITIONS):
            producer.produce("views", msgspec.json.encode(View("last", 0)), "last", partition, timestamp=end)
        assert producer.flush(PATIENCE_S) == 0


class Sums(NamedTuple):
    n: int
    total: int


@pytest.mark.essential
@pytest.mark.timeout(7200)
def test_each_record_counts_once_across_kill_9(tmp_path: Path, result: Result) -> None:
    rounds = amount("streams_kills", test=1, prove=200)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    begun = time.monotonic()
    with MoldauBroker(tmp_path / "broker", BROKER | SMALL) as broker:
        connection = Connection.build(broker.bootstrap, "")
        for topic in ("views", "users", *OUTPUTS):
            make_topic(broker.bootstrap, topic, PARTITIONS, {"retention.ms": "-1"})  # the views are of long ago
        users = connection.producer({"partitioner": "murmur2_random"})
        for number in range(USERS):
            users.produce("users", msgspec.json.encode(User(f"country {number}")), user_of(number))
        assert users.flush(PATIENCE_S) == 0
        outputs = Outputs(connection, OUTPUTS)
        views = Views(connection, lambda: len(outputs.rows["joined"]))
        views.start()
        programs = outputs.programs = [
            Program(APP, broker.bootstrap, tmp_path / f"program{number}.log") for number in range(PROCESSES)
        ]
        try:
            for number in range(rounds):
                shown = len(outputs.rows["joined"])
                outputs.until(lambda shown=shown: len(outputs.rows["joined"]) > shown)
                time.sleep(dice.uniform(0, 0.7))
                drawn = dice.sample([*programs, broker], dice.choice([1, 1, 2]))
                for victim in drawn if number else (programs[0], broker):  # a single round kills one of each kind
                    victim.kill()
                    victim.start()
            outputs.until(lambda: len(outputs.rows["joined"]) >= LEAST)
            views.stop()
            outputs.until(lambda: len(outputs.rows["joined"]) >= views.sent)
            outputs.until(lambda: sum(row["n"] for row in outputs.rows["windowed"]) >= views.sent)
            statuses = [program.stop() for program in programs]
            outputs.drain([(topic, partition) for topic in OUTPUTS for partition in range(PARTITIONS)])
        finally:
            for program in programs:
                program.end()
            outputs.close()
    result(rounds=rounds, records=views.sent, seconds=round(time.monotonic() - begun))
    assert statuses == [0] * PROCESSES, f"seed {seed}"
    problems = wrong(views.sent, outputs.rows)
    assert problems == [], f"seed {seed}"


def user_of(number: int) -> str:
    return f"u{number % USERS}"


def wrong(sent: int, rows: dict[str, list[dict[str, Any]]]) -> list[str]:
    """Where the outputs differ from a count of the records, one by one."""
    windows: dict[tuple[str, int], Sums] = defaultdict(lambda: Sums(0, 0))
    totals: dict[str, Sums] = defaultdict(lambda: Sums(0, 0))
    for number in range(sent):
        user = user_of(number)
        window = (BEGIN + number) // WINDOW_MS * WINDOW_MS
        windows[user, window] = Sums(windows[user, window].n + 1, windows[user, window].total + number)
        totals[user] = Sums(totals[user].n + 1, totals[user].total + number)
    found = [((row["user"], row["window_start"]), Sums(row["n"], row["total"])) for row in rows["windowed"]]
    problems = [f"the window {key} has {sums}, not {windows[key]}" for key, sums in found if sums != windows[key]]
    problems += [f"{key} came {n} times" for key, n in Counter(key for key, _ in found).items() if n > 1]
    problems += [f"the window {key} is missing" for key in windows.keys() - {key for key, _ in found}]
    last = {row["key"]: Sums(row["n"], row["total"]) for row in rows["totals"]}
    problems += [
        f"{key} has the total {last.get(key)}, not {sums}" for key, sums in totals.items() if last.get(key) != sums
    ]
    joined = Counter(row["number"] for row in rows["joined"])
    problems += [f"view {number} was joined {joined[number]} times" for number in range(sent) if joined[number] != 1]
    return problems[:20]
