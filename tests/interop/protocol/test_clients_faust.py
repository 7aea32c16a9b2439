"""A Faust worker in a virtual environment of its own, by password: an agent, a table, a restart that restores it.

TEST_BROKER=apache-kafka runs it on the oracle.
"""

from __future__ import annotations

import os
import signal
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import confluent_kafka
import pytest

from tests.support import foreign
from tests.support.brokers.process import BrokerProcess
from tests.support.security.sasl_listener import ALICE, sasl_of
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

WORDS = ["whale", "sea", "whale", "ship", "whale", "sea"]
COUNTED = {"whale 1", "whale 2", "whale 3", "sea 1", "sea 2", "ship 1"}
STOP_S = 30.0
PATIENCE_S = 120.0  # on a busy machine a worker takes a while to start


@contextmanager
def worker(broker: BrokerProcess, prefix: str, directory: Path) -> Iterator[None]:
    """A worker that has restored its table and runs meanwhile, its log in `directory`."""
    # The `worker` command overrides the app's `web_enabled`, and would listen on a fixed port.
    command = ("worker", "--without-web", "-l", "info")
    arguments = (sasl_of(broker).bootstrap, prefix, str(directory / "data"), *ALICE, *command)
    line, place = foreign.command("faust", *arguments)
    log_path = directory / f"worker-{uuid.uuid4().hex[:6]}.log"
    with log_path.open("wb") as log:
        process = subprocess.Popen(
            line,
            cwd=place,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={**os.environ, "PYTHONWARNINGS": "ignore"},
        )

    def is_ready() -> bool:
        assert process.poll() is None, log_path.read_text()
        return "Worker ready" in log_path.read_text()

    try:
        # After a restore Faust resumes its input before it seeks to the committed offsets. A record that it
        # fetches during that seek never reaches the agent.
        wait_until(is_ready, "the worker is ready", timeout_s=PATIENCE_S)
        yield
    finally:
        process.send_signal(signal.SIGTERM)
        try:
            process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def send(broker: BrokerProcess, topic: str, words: list[str]) -> None:
    producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap})
    for word in words:
        producer.produce(topic, word.encode(), key=word.encode())
    assert producer.flush(30) == 0


def test_a_worker_counts_and_goes_on_after_a_restart(broker: BrokerProcess, tmp_path: Path) -> None:
    prefix = f"faust-{uuid.uuid4().hex[:8]}"
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": broker.bootstrap, "group.id": f"{prefix}-test", "auto.offset.reset": "earliest"}
    )
    seen: set[str] = set()

    def has_counted(wanted: set[str]) -> bool:
        message = consumer.poll(0.2)
        if message is not None and message.error() is None:
            seen.add((message.value() or b"").decode())
        return seen >= wanted

    for name in ("words", "counts"):
        make_topic(broker.bootstrap, f"{prefix}-{name}", 2)
    try:
        with worker(broker, prefix, tmp_path):
            send(broker, f"{prefix}-words", WORDS)
            consumer.subscribe([f"{prefix}-counts"])
            wait_until(lambda: has_counted(COUNTED), "all words are counted", timeout_s=PATIENCE_S)
        with worker(broker, prefix, tmp_path):
            send(broker, f"{prefix}-words", ["whale"])
            wait_until(lambda: has_counted({"whale 4"}), "the table was restored", timeout_s=PATIENCE_S)
    finally:
        consumer.close()
    assert seen == {*COUNTED, "whale 4"}
