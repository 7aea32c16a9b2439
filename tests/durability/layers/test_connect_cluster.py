"""Workers of a cluster are killed, frozen, stopped and cut off under load: the topic has each record once.

With TEST_BROKER=apache-kafka the broker is Apache Kafka.
"""

from __future__ import annotations

import signal
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from moldau.client.config import Connection
from tests.conftest import Result
from tests.support.apps.connect_cluster import CLUSTER, WorkerProcess, committed_values
from tests.support.apps.connectors import written
from tests.support.apps.divided_source import Files
from tests.support.brokers.broker_under_test import chosen
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.scale import proving
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

BROKER = {"group.min.session.timeout.ms": "1000", "group.initial.rebalance.delay.ms": "0", **SMALL_INTERNAL_TOPICS}
SHORT_SESSION = {"session.timeout.ms": "3000", "heartbeat.interval.ms": "300", "moldau.restart.delay.ms": "100"}
SHORT_STOP = {"task.shutdown.graceful.timeout.ms": "5000"}
TASKS = 5  # three of the source, two of the sink


class Pipeline:
    """Growing files -> a source -> a topic -> a sink, on two workers."""

    def __init__(self, directory: Path, bootstrap: str, workers: list[WorkerProcess]) -> None:
        self.workers = workers
        self.connection = Connection.build(bootstrap, "")
        self.files = Files(directory / "files")
        self.output = directory / "out"
        self.files.grow("abc", 10)
        self._stops = threading.Event()
        self._writer = threading.Thread(target=self._write, daemon=True)

    def start(self) -> None:
        for worker in self.workers:
            worker.await_ready()
        sink = {"connector.class": "tests.support.apps.connectors:JsonLines", "file": str(self.output)}
        self.workers[0].put(self.files.config("lines", 3))
        self.workers[1].put({"name": "out", **sink, "topics": "lines", "tasks.max": "2"})
        self._writer.start()
        self.await_shared()

    def _write(self) -> None:
        while not self._stops.wait(0.2 if proving() else 1.0):
            self.files.grow("abc", 2)

    def stop_writing(self) -> None:
        self._stops.set()
        if self._writer.is_alive():
            self._writer.join()

    def await_shared(self) -> None:
        def is_shared() -> bool:
            running = self.workers[0].running_on()
            return sorted(running.count(each.address) for each in self.workers) == [2, 3]

        wait_until(is_shared, "the workers share the tasks")

    def await_takeover(self, survivor: WorkerProcess) -> float:
        """The seconds until it runs all tasks, and the sink has a record of each file that was written meanwhile."""
        began_s = time.monotonic()
        wait_until(lambda: survivor.running_on() == [survivor.address] * TASKS, "all tasks have moved")
        self.await_delivery()
        return round(time.monotonic() - began_s, 1)

    def await_delivery(self) -> None:
        expected = {value.decode().strip('"') for value in self.files.expected()}
        wait_until(lambda: expected <= set(written(self.output)), "the sink has caught up")

    def check(self) -> None:
        self.stop_writing()
        self.await_delivery()
        for worker in self.workers:
            worker.stop()
            assert "Traceback" not in worker.log.read_text()
        assert committed_values(self.connection, "lines") == self.files.expected()


@contextmanager
def pipeline(directory: Path, bootstrap: str, settings: dict[str, str]) -> Iterator[Pipeline]:
    make_topic(bootstrap, "lines", 4)
    with ExitStack() as stack:
        workers = [
            stack.enter_context(WorkerProcess(directory, bootstrap, CLUSTER | SHORT_STOP | settings)) for _ in range(2)
        ]
        running = Pipeline(directory, bootstrap, workers)
        stack.callback(running.stop_writing)
        running.start()
        yield running


def has_tasks(worker: WorkerProcess) -> bool:
    with urllib.request.urlopen(f"http://{worker.address}/metrics", timeout=60) as response:
        return b"moldau_connect_running{" in response.read()


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "settings",
    [
        pytest.param(SHORT_SESSION, marks=pytest.mark.slow, id="short"),
        pytest.param({}, marks=pytest.mark.prove, id="default"),
    ],
)
def test_tasks_move_and_each_record_is_written_once(tmp_path: Path, result: Result, settings: dict[str, str]) -> None:
    with chosen(tmp_path / "broker", BROKER) as broker, pipeline(tmp_path, broker.bootstrap, settings) as running:
        leader = running.workers[0]("GET", "/connectors/out/status")[1]["connector"]["worker_id"]
        one, two = sorted(running.workers, key=lambda worker: worker.address != leader)

        one.kill()
        killed_s = running.await_takeover(two)
        one.start()
        running.await_shared()

        two.process.send_signal(signal.SIGSTOP)  # it leads by now
        running.files.grow("0", 10)  # the work is divided anew, so its tasks' shares are outdated when it wakes
        frozen_s = running.await_takeover(one)
        two.process.send_signal(signal.SIGCONT)
        running.await_shared()

        broker.kill()
        for worker in running.workers:
            wait_until(lambda worker=worker: not has_tasks(worker), "its tasks have stopped")  # type: ignore[misc]
            assert (worker("GET", "/health")[0], worker("PUT", "/connectors/out/pause")[0]) == (500, 503)
        broker.start(180)
        running.await_shared()

        one.stop()
        stopped_s = running.await_takeover(two)
        running.check()
    result(killed_s=killed_s, frozen_s=frozen_s, stopped_s=stopped_s)
