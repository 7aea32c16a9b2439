"""The quickstart's consumer group, whose two members count the lines in the topic.

Each member has its own thread and locks the counts for one batch at a time. Committed offsets are only informational:
each member seeks to the offsets that are stored with the counts.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Sequence
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, TopicPartition

from moldau.cli.quickstart.line_counts import LineCounts, LineRecord
from moldau.client.config import Connection
from moldau.client.consumer.headers import headers_of
from moldau.client.diagnostics.read_errors import consumer_error
from moldau.connect.files.positions import HEADER

GROUP = "quickstart"
MEMBERS = 2
_BATCH = 2_000
_POLL_S = 0.1
_SETTINGS = {
    "group.id": GROUP,
    "isolation.level": "read_committed",
    "auto.offset.reset": "earliest",
    "auto.commit.interval.ms": 1_000,
    "session.timeout.ms": 10_000,
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 100,
    "fetch.queue.backoff.ms": 10,
}

# How long to wait for the members to commit and leave. It is short, because committed offsets are only informational.
_LEAVE_S = 5.0


class LineCounter:
    """Counts a topic's lines in consumer threads. Read `counts` only while holding `lock`."""

    def __init__(self, connection: Connection, topic: str, counts: LineCounts) -> None:
        self.counts = counts
        self.lock = threading.Lock()
        self._connection = connection
        self._topic = topic
        self._stop = threading.Event()
        self._failure: BaseException | None = None
        self._members: list[threading.Thread] = []

    def start(self) -> None:
        for number in range(1, MEMBERS + 1):
            thread = threading.Thread(target=self._member, args=(number,), name=f"member-{number}", daemon=True)
            self._members.append(thread)
            thread.start()

    def check(self) -> None:
        """Raise the error of a failed member."""
        if self._failure is not None:
            raise self._failure

    def close(self) -> None:
        """Stop the members, giving them a short time to commit and leave."""
        self._stop.set()
        deadline = time.monotonic() + _LEAVE_S
        for member in self._members:
            member.join(max(0.0, deadline - time.monotonic()))

    def _member(self, number: int) -> None:
        """Run one line-counting consumer, and keep the first failure for the main thread."""
        try:
            self._count_until_stopped(number)
        except BaseException as error:  # noqa: BLE001 - re-raised in the main thread
            self._failure = self._failure or error

    def _count_until_stopped(self, number: int) -> None:
        # Static membership lets the next run rejoin at once, without waiting for this run's session timeout.
        settings = {"client.id": f"quickstart-{number}", "group.instance.id": f"quickstart-{number}"}
        with closing(self._connection.consumer(_SETTINGS | settings)) as consumer:
            consumer.subscribe([self._topic], on_assign=self._on_assign)
            while not self._stop.is_set():
                self._count(consumer.consume(_BATCH, _POLL_S))

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        """Start each assigned partition at the offset that is stored with the counts."""
        with self.lock:
            starts = {at.partition: self.counts.nexts.get(at.partition, OFFSET_BEGINNING) for at in partitions}
        consumer.assign([TopicPartition(self._topic, partition, offset) for partition, offset in starts.items()])

    def _count(self, messages: Sequence[Message]) -> None:
        with self.lock:
            for message in messages:
                error = message.error()
                partition = message.partition() or 0
                offset = message.offset() or 0
                if error is None:
                    self.counts.count(partition, offset, _line_record(message))
                elif error.code() == KafkaError._PARTITION_EOF:
                    self.counts.skip_to(partition, offset)
                else:
                    raise consumer_error(message)


def _line_record(message: Message) -> LineRecord:
    key = (message.key() or b"").decode(errors="backslashreplace")
    header = dict(headers_of(message)).get(HEADER)
    return key, message.value() or b"", header, message.timestamp()[1]
