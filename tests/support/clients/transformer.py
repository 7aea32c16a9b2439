"""A program that processes records exactly once: it reads, writes and moves its position in one transaction.

    python -m tests.support.clients.transformer BOOTSTRAP ID PARTITIONS JOURNAL      (partitions: "0,1")

It goes on until SIGTERM, whatever the broker does; it ends with FENCED when another one took its id, and with REFUSED
when its transaction was ended by somebody else, which may mean the same. The journal gets a line when a transaction
begins ("begin NAME OUTPUTS") and when its end was acknowledged ("committed NAME" or "aborted NAME"), so that all it
knew is there after a kill -9. What it writes: workloads/transaction_history.py. Its kin on franz-go stands in
tests/interop/clients/franz_go/transformer.
"""

from __future__ import annotations

import itertools
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TextIO

import confluent_kafka
from confluent_kafka import KafkaError, KafkaException, TopicPartition

from tests.support.workloads.transaction_history import Attempt, Outcome, output_value

INPUT = "orders"
OUTPUT = "invoices"
GROUP = "billing"
OUTPUT_PARTITIONS = 3
AT_ONCE = 100
EVERY_ABORT = 7  # one transaction of so many is aborted on purpose
PASSING = (KafkaError._TIMED_OUT, KafkaError._TRANSPORT)
FENCED = 3
REFUSED = 4
HANGS_S = 3.0


class AbortNeeded(Exception):
    """The transaction cannot be committed any more."""


class Transformer:
    """One transactional id, and the partitions that are its."""

    def __init__(self, bootstrap: str, name: str, partitions: Sequence[int], journal: TextIO) -> None:
        self._name = name
        self._partitions = partitions
        self._journal = journal
        common: dict[str, Any] = {"bootstrap.servers": bootstrap, "reconnect.backoff.max.ms": 200, "log_level": 0}
        self._producer = confluent_kafka.Producer({**common, "transactional.id": name, "linger.ms": 1})
        self._consumer = confluent_kafka.Consumer(
            {**common, "group.id": GROUP, "enable.auto.commit": False, "isolation.level": "read_committed"}
        )

    def run(self, goes_on: Callable[[], bool]) -> None:
        """Raises KafkaException when the id is somebody else's by now."""
        persist(lambda: self._producer.init_transactions(30))
        self._rewind()
        numbers = itertools.count()
        while goes_on():
            messages = [message for message in self._consumer.consume(AT_ONCE, 0.1) if message.error() is None]
            if messages and not self._process(next(numbers), messages):
                self._rewind()
        self._consumer.close()

    def reason(self, error: KafkaError) -> int:
        """The code of what ended the producer: `produce` says only that something did."""
        if error.code() == KafkaError._FATAL:
            try:
                self._producer.abort_transaction(1)
            except KafkaException as said:
                return int(said.args[0].code())
        return int(error.code())

    def _rewind(self) -> None:
        """To what is committed: an aborted transaction did not move the group."""
        parts = [TopicPartition(INPUT, partition) for partition in self._partitions]
        while True:
            try:
                found = self._consumer.committed(parts, 30)
                break
            except KafkaException:
                time.sleep(0.02)  # the broker is away, or about to serve its groups
        self._consumer.assign([TopicPartition(INPUT, part.partition, max(part.offset, 0)) for part in found])

    def _process(self, number: int, messages: Sequence[confluent_kafka.Message]) -> bool:
        """One transaction; whether it was committed."""
        name = f"{self._name}/{os.getpid()}/{number}"
        self._journal.write(f"begin {name} {len(messages)}\n")
        self._producer.begin_transaction()
        try:
            self._send(name, messages)
            if number % EVERY_ABORT == EVERY_ABORT - 1:
                raise AbortNeeded
            persist(lambda: self._producer.commit_transaction(30))
        except AbortNeeded:
            persist(lambda: self._producer.abort_transaction(30))
            self._journal.write(f"aborted {name}\n")
            return False
        self._journal.write(f"committed {name}\n")
        return True

    def _send(self, name: str, messages: Sequence[confluent_kafka.Message]) -> None:
        ends: dict[int, int] = {}
        for message in messages:
            partition = message.partition() or 0
            offset = message.offset() or 0
            value = output_value(name, partition, offset, message.value() or b"")
            self._producer.produce(OUTPUT, value, partition=offset % OUTPUT_PARTITIONS)
            ends[partition] = offset + 1
        parts = [TopicPartition(INPUT, partition, end) for partition, end in ends.items()]
        member = self._consumer.consumer_group_metadata()
        # After a restart of the broker this call may hang for ever, whatever its timeout (librdkafka 5456, 5511):
        # the alarm ends the process, and whoever looks after it starts the next one.
        signal.setitimer(signal.ITIMER_REAL, HANGS_S)
        persist(lambda: self._producer.send_offsets_to_transaction(parts, member, 30))
        signal.setitimer(signal.ITIMER_REAL, 0)


def persist(call: Callable[[], Any]) -> Any:
    """The call again and again, for as long as the library advises that. Raises AbortNeeded, KafkaException."""
    while True:
        try:
            return call()
        except KafkaException as raised:
            error: KafkaError = raised.args[0]
            if error.txn_requires_abort():
                raise AbortNeeded from raised
            if error.fatal() or not (
                error.retriable() or error.code() in (KafkaError._TIMED_OUT, KafkaError._TRANSPORT)
            ):
                raise


def attempts(journal: Path) -> list[Attempt]:
    """What a journal says. A last line that was cut by the kill counts for nothing."""
    outputs: dict[str, int] = {}
    outcomes: dict[str, Outcome] = {}
    for line in journal.read_text().splitlines(keepends=True):
        word, _, rest = line.rstrip("\n").partition(" ")
        if not line.endswith("\n"):
            break
        if word == "begin":
            name, count = rest.split()
            outputs[name] = int(count)
        else:
            outcomes[rest] = Outcome(word)
    return [Attempt(name, count, outcomes.get(name, Outcome.UNKNOWN)) for name, count in outputs.items()]


def main(bootstrap: str, name: str, partitions: str, journal: str) -> int:
    stopping: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: stopping.append(number))
    with Path(journal).open("a", buffering=1) as lines:
        transformer = Transformer(bootstrap, name, [int(each) for each in partitions.split(",")], lines)
        try:
            transformer.run(lambda: not stopping)
        except KafkaException as error:
            status = {KafkaError._FENCED: FENCED, KafkaError.INVALID_TXN_STATE: REFUSED}.get(
                transformer.reason(error.args[0])
            )
            if status is None:
                raise
            # Whoever takes a fenced librdkafka down in order may meet a double free, or wait for ever.
            os._exit(status)
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
