"""Transformers as processes that are killed, frozen and replaced, and the history of what they all did.

What one of them does stands in clients/transformer.py. Never lives here: when something is killed, what must hold
afterwards.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import IO

import confluent_kafka
from confluent_kafka import KafkaError, TopicPartition

from tests.support import foreign, requirements
from tests.support.brokers.process import BrokerProcess, clean_environment
from tests.support.clients.transformer import FENCED, GROUP, INPUT, OUTPUT, OUTPUT_PARTITIONS, REFUSED, attempts
from tests.support.waiting import wait_until
from tests.support.workloads.producer_load import PATIENCE_S, Reachable, Worker, committed_offsets
from tests.support.workloads.transaction_history import Attempt, Outcome

REPOSITORY = Path(__file__).parents[3]
OTHER_CLIENT = "franz-go"


def programs() -> list[list[str]]:
    """How the two kinds are started: one by the old protocol of transactions, one by the new (or the first again)."""
    ours = [sys.executable, "-m", "tests.support.clients.transformer"]
    if not requirements.required() and not foreign.home(foreign.CLIENTS[OTHER_CLIENT]).exists():
        return [ours, ours]
    return [ours, foreign.command(f"{OTHER_CLIENT}/transformer")[0]]


class Transformer:
    """One transactional id with its partitions, and the process that has it now."""

    def __init__(self, broker: BrokerProcess, program: Sequence[str], name: str, partitions: Sequence[int]) -> None:
        place = foreign.home(foreign.CLIENTS[OTHER_CLIENT]) if program[0].startswith("./") else REPOSITORY
        self.partitions = partitions
        self.journal = broker.directory / f"{name}.journal"
        self.frozen: list[subprocess.Popen[bytes]] = []
        self.given_up = 0  # how often it was told that its transaction is no more, with nobody in its place
        self._place = place
        self._log = broker.directory / f"{name}.log"
        self._said: IO[bytes] = self._log.open("ab")
        wanted = ",".join(map(str, partitions))
        self._command = [*program, broker.bootstrap, name, wanted, str(self.journal)]
        self._process = self._started()

    def _started(self) -> subprocess.Popen[bytes]:
        environment = {**clean_environment(), "PYTHONFAULTHANDLER": "1"}
        return subprocess.Popen(self._command, cwd=self._place, env=environment, stdout=self._said, stderr=self._said)

    def kill(self) -> None:
        """kill -9, and the next one."""
        self._process.kill()
        self._process.wait()
        self._process = self._started()

    def freeze(self) -> None:
        """It stands still, and another one takes its place."""
        self._process.send_signal(signal.SIGSTOP)
        if self._process.returncode is None:  # else it had ended by itself, and is taken away
            os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        self.frozen.append(self._process)
        self._process = self._started()

    def thaw(self) -> None:
        """Those who stood still go on, and learn that they were replaced."""
        for process in self.frozen:
            process.send_signal(signal.SIGCONT)
        for process in self.frozen:
            # One that was frozen in the call with the alarm has slept through it, and ends by that. One that was about
            # to commit what its successor aborted is told that it cannot: by Kafka's rules only that.
            status = self._end_of(process)
            assert status in (FENCED, REFUSED, -signal.SIGALRM), f"a replaced {self._command[-3]} ended with {status}"
        self.frozen.clear()

    def _end_of(self, process: subprocess.Popen[bytes]) -> int:
        """Its status. One that does not end has to say where it stands."""
        try:
            return process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            process.send_signal(signal.SIGABRT)
            process.wait(PATIENCE_S)
            said = self._log.read_text(errors="replace")[-5000:]
            raise AssertionError(f"a replaced {self._command[-3]} does not end:\n{said}") from None

    def committed(self) -> int:
        """How many transactions it was told to be committed, all processes together."""
        if not self.journal.exists():
            return 0
        return sum(attempt.outcome is Outcome.COMMITTED for attempt in attempts(self.journal))

    def wait_for_more(self, than: int) -> None:
        """Until it has committed more transactions: the process that has the id now, not one before it."""

        def has_committed() -> bool:
            nonlocal than
            if self.committed() > than:
                return True
            if self.look_after():
                than = self.committed()
            return False

        wait_until(has_committed, f"{self._command[-3]} commits a transaction")

    def look_after(self) -> bool:
        """Start the next one when it has given up, as any supervisor would; whether it had."""
        status = self._process.poll()
        # REFUSED: the broker died before it knew of a transaction that the client then ended.
        assert status in (None, REFUSED, -signal.SIGALRM), f"{self._command[-3]} ended with {status}"
        if status is not None:
            self.given_up += status == REFUSED
            self._process = self._started()
        return status is not None

    def stop(self) -> list[Attempt]:
        """End it in order; all that was attempted."""
        self._process.terminate()
        assert self._process.wait(PATIENCE_S) == 0
        self._said.close()
        return attempts(self.journal)

    def close(self) -> None:
        """Leave nothing behind, whatever happened."""
        for process in (*self.frozen, self._process):
            if process.poll() is None:
                process.kill()
                process.wait()
        self._said.close()


class StableReader(Worker):
    """Reads a topic from the start with read_committed, while all is going on."""

    def __init__(self, broker: Reachable, topic: str = OUTPUT, partitions: int = OUTPUT_PARTITIONS) -> None:
        super().__init__("reader")
        self._bootstrap = broker.bootstrap
        self._topic = topic
        self._partitions = partitions
        self.reads: list[tuple[int, int, bytes]] = []

    def work(self) -> None:
        consumer = stable_consumer(self._bootstrap, self._topic, self._partitions)
        while not self._stopping.is_set():
            for message in consumer.consume(500, 0.1):
                if message.error() is None:
                    self.reads.append((message.partition() or 0, message.offset() or 0, message.value() or b""))
        consumer.close()


def stable_consumer(bootstrap: str, topic: str, partitions: int) -> confluent_kafka.Consumer:
    """With read_committed, at the start of a topic; it says when it has reached an end."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "readers",
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "reconnect.backoff.max.ms": 200,
            "log_level": 0,
        }
    )
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
    return consumer


def read_outputs(bootstrap: str) -> dict[int, list[tuple[int, bytes]]]:
    """What `read_stable` finds of all outputs."""
    return read_stable(bootstrap, OUTPUT, OUTPUT_PARTITIONS)


def read_stable(bootstrap: str, topic: str, partitions: int) -> dict[int, list[tuple[int, bytes]]]:
    """All that read_committed finds, up to the end: an open transaction before it would keep this from ending."""
    consumer = stable_consumer(bootstrap, topic, partitions)
    places = [TopicPartition(topic, partition) for partition in range(partitions)]
    ends = {place.partition: consumer.get_watermark_offsets(place, 30)[1] for place in places}
    found: dict[int, list[tuple[int, bytes]]] = {partition: [] for partition in ends}
    reached = dict.fromkeys(ends, 0)

    def has_read_all() -> bool:
        while any(reached[partition] < end for partition, end in ends.items()):
            if not (messages := consumer.consume(5_000, 0.2)):
                return False
            for message in messages:
                error, partition, offset = message.error(), message.partition() or 0, message.offset() or 0
                if error is not None and error.code() == KafkaError._PARTITION_EOF:
                    reached[partition] = offset
                elif error is None:
                    found[partition].append((offset, message.value() or b""))
        return True

    wait_until(has_read_all, "the consumer reaches the end offsets")
    consumer.close()
    return found


def wait_for_the_end(bootstrap: str, clients: Sequence[Transformer], ends: dict[int, int]) -> dict[int, int]:
    """Until the group has passed every record; its positions."""
    positions: dict[int, int] = {}

    def is_at_the_end() -> bool:
        nonlocal positions
        for client in clients:
            client.look_after()
        with contextlib.suppress(confluent_kafka.KafkaException):  # a transaction is open: perhaps of one that died
            positions = committed_offsets(bootstrap, INPUT, GROUP, len(ends), timeout_s=1.0)
        return positions == ends

    wait_until(is_at_the_end, "the group reaches the end offsets")
    return positions
