"""The quickstart's data pipeline: it produces log lines to a topic, and a consumer group of two counts them.

    files -> Follower -> producer (idempotent, keyed by file) -> topic -> two members of a group -> Counts

One thread follows files and produces. Each member has its own thread and locks the counts for one batch at a time.
The state is saved in the data directory about once a second; `moldau.cli.quickstart.line_counts` explains why it agrees
with the topic after a crash. Committed offsets are only informational: each member seeks to the offsets in the saved
state.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, TopicPartition

from moldau.cli.common.ack_monitor import AckMonitor
from moldau.cli.common.consumer_errors import affects_groupless_consumer
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.quickstart.line_counts import LineCounts, LineRecord
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.headers import headers_of
from moldau.client.diagnostics.connectivity import FailureWatch
from moldau.connect.files.positions import HEADER, FilePosition, LineChunk, position_header, position_of
from moldau.core.base.files import OsFiles

GROUP = "quickstart"
MEMBERS = 2
PARTITIONS = 4
STATE_NAME = "quickstart.json"

Headers = list[tuple[str, str | bytes | None]]

_BATCH = 2_000
_POLL_S = 0.1
_SAVE_EVERY_S = 1.0
_TOPIC_ALREADY_EXISTS = 36
# Stop waiting for the members after this long without progress.
_STALLED_S = 60.0
# Committed offsets are only informational, so the last commit is not worth a long wait.
_LEAVE_S = 5.0


@dataclass(slots=True)
class PipelineProgress:
    """What the pipeline has done in this run."""

    read: dict[str, int] = field(default_factory=dict)
    backlog: int = 0

    @property
    def lines_read(self) -> int:
        return sum(self.read.values())


class LogPipeline:
    """Call `start`, `feed` it chunks, then `close`. Read `counts` only while holding `lock`."""

    def __init__(self, connection: Connection, topic: str, data_dir: Path) -> None:
        self.progress = PipelineProgress()
        self.lock = threading.Lock()
        self.topic = topic
        self._connection = connection
        self._state_path = data_dir / STATE_NAME
        self._stop = threading.Event()
        self._failure: BaseException | None = None
        self._members: list[threading.Thread] = []
        self._saved_at = time.monotonic()
        self._cluster = Admin(connection)
        self._ids = _identity(self._cluster, topic)
        trouble = FailureWatch(connection)
        self._acknowledgements = AckMonitor(trouble, connection.timeout_s)
        self._sent = 0
        self.counts = self._load()
        ends = _ends(self._cluster, topic)
        self.progress.backlog = self.counts.begin_run(ends)
        self.positions = {**self.counts.positions(), **self._uncounted(ends)}
        self._producer = connection.producer(
            {
                "enable.idempotence": True,
                "acks": "all",
                "compression.type": "lz4",
                "linger.ms": 20,
                "partitioner": "murmur2_random",
                # Retry forever. If the broker is gone, this run stops and the next one reads the line again.
                "message.timeout.ms": 0,
                "delivery.report.only.error": True,
                "on_delivery": self._on_delivery,
                "error_cb": trouble,
            }
        )

    def start(self) -> None:
        for number in range(1, MEMBERS + 1):
            thread = threading.Thread(target=self._member, args=(number,), name=f"member-{number}", daemon=True)
            self._members.append(thread)
            thread.start()

    def feed(self, chunks: Iterable[LineChunk]) -> None:
        """Produce the lines of the chunks. Waits while the producer's queue is full."""
        produce, topic, read = self._producer.produce, self.topic, self.progress.read
        for chunk in chunks:
            key = chunk.key.encode(errors="surrogateescape")
            for text, start, end in chunk.lines:
                headers: list[tuple[str, str | bytes | None]] = [
                    (HEADER, position_header(chunk.generation, start, end))
                ]
                while True:
                    try:
                        produce(topic, text, key, headers=headers)
                        break
                    except BufferError:
                        self._producer.poll(0.05)
                        self._check_acknowledgements(waiting=False)
                self._sent += 1
            read[source_name(chunk)] = read.get(source_name(chunk), 0) + len(chunk.lines)
            self._producer.poll(0)

    def serve(self) -> None:
        """Periodic work: check for delivery errors and save the state. Raises the error of a failed member."""
        self._producer.poll(0)
        self._check_acknowledgements(waiting=False)
        if time.monotonic() - self._saved_at > _SAVE_EVERY_S:
            self._save()

    def lag(self) -> int:
        """Lines of this run and earlier ones that are not counted yet."""
        with self.lock:
            return self.progress.backlog + self.progress.lines_read - self.counts.counted - self.counts.caught_up

    def flush(self) -> None:
        """Wait until every line is acknowledged. Raises on a timeout; the next run then reads those lines again."""
        while self._producer.flush(0.2):
            self._check_acknowledgements(waiting=True)

    def drain(self) -> bool:
        """Flush, then wait until the members have counted everything; False if they stall before."""
        self.flush()
        ends = _ends(self._cluster, self.topic)
        moved, last = time.monotonic(), -1
        while (left := self._left(ends)) > 0:
            if left != last:
                moved, last = time.monotonic(), left
            elif time.monotonic() - moved > _STALLED_S:
                return False
            time.sleep(0.01)
            self.serve()
        return True

    def close(self) -> None:
        """Stop the members, giving them a short time to commit and leave, and save the state."""
        self._stop.set()
        deadline = time.monotonic() + _LEAVE_S
        for member in self._members:
            member.join(max(0.0, deadline - time.monotonic()))
        self._save()

    def check(self) -> None:
        """Raise the error of a member thread or a failed delivery, if there is one."""
        if self._failure is not None:
            raise self._failure

    def _check_acknowledgements(self, *, waiting: bool) -> None:
        """Like `check`; also raises the cause if records are not acknowledged, such as a full disk."""
        self.check()
        try:
            self._acknowledgements.check(self._sent, len(self._producer), waiting=waiting)
        except KafkaException:
            raise CliError(
                f"{self._connection.bootstrap} acknowledges no more lines; the next run reads them again",
                code=Exit.TIMEOUT,
            ) from None

    # The saved state.

    def _load(self) -> LineCounts:
        try:
            return LineCounts.decode(self._state_path.read_bytes(), *self._ids)
        except FileNotFoundError:
            return LineCounts()
        except ValueError:
            # The topic holds everything: without the state it is counted again from its first record.
            return LineCounts()

    def _save(self) -> None:
        with self.lock:
            content = self.counts.encode(*self._ids)
        OsFiles().write_file(str(self._state_path), content)
        self._saved_at = time.monotonic()

    def _uncounted(self, ends: Mapping[int, int]) -> dict[str, FilePosition]:
        """The file positions of lines that are in the topic after the saved offsets, and so not counted yet."""
        found: dict[str, FilePosition] = {}
        open_partitions = {partition for partition, end in ends.items() if end > self.counts.nexts.get(partition, 0)}
        if not open_partitions:
            return found
        consumer = self._connection.consumer(_consumer_settings("quickstart-positions", {"enable.auto.commit": False}))
        consumer.assign(self._at_nexts(open_partitions))
        while open_partitions:
            for message in consumer.consume(_BATCH, _POLL_S):
                error = message.error()
                partition, offset = message.partition() or 0, message.offset() or 0
                if error is not None:
                    if error.code() == KafkaError._PARTITION_EOF:
                        open_partitions.discard(partition)
                    elif affects_groupless_consumer(error):
                        raise KafkaException(error)
                    continue
                key, value, header, timestamp_ms = _record(message)
                if header is not None and (known := position_of(key, value, header, timestamp_ms)) is not None:
                    found[known[0]] = known[1]
                if offset >= ends.get(partition, 0) - 1:
                    open_partitions.discard(partition)
        consumer.close()
        return found

    def _at_nexts(self, partitions: Iterable[int]) -> list[TopicPartition]:
        nexts = self.counts.nexts
        return [
            TopicPartition(self.topic, partition, nexts.get(partition, OFFSET_BEGINNING)) for partition in partitions
        ]

    # The members of the group.

    def _member(self, number: int) -> None:
        try:
            self._count_until_stopped(number)
        except BaseException as error:  # noqa: BLE001 - re-raised in the main thread
            self._failure = self._failure or error

    def _count_until_stopped(self, number: int) -> None:
        # Static membership lets the next run rejoin at once, without waiting for this run's session timeout.
        settings = {"client.id": f"quickstart-{number}", "group.instance.id": f"quickstart-{number}"}
        consumer = self._connection.consumer(_consumer_settings(GROUP, settings))
        try:
            consumer.subscribe([self.topic], on_assign=self._on_assign)
            while not self._stop.is_set():
                messages = consumer.consume(_BATCH, _POLL_S)
                if messages:
                    self._count(messages)
        finally:
            consumer.close()

    def _on_assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        with self.lock:
            consumer.assign(self._at_nexts(at.partition for at in partitions))

    def _count(self, messages: Sequence[Message]) -> None:
        with self.lock:
            for message in messages:
                error = message.error()
                if error is not None:
                    if error.code() == KafkaError._PARTITION_EOF:
                        continue
                    raise KafkaException(error)
                self.counts.count(message.partition() or 0, message.offset() or 0, _record(message))

    def _left(self, ends: Mapping[int, int]) -> int:
        with self.lock:
            return sum(max(0, end - self.counts.nexts.get(partition, 0)) for partition, end in ends.items())

    def _on_delivery(self, error: KafkaError | None, _message: object) -> None:
        if error is not None and self._failure is None:
            self._failure = CliError(f"a line could not be written to {self.topic}: {error.str()}")


def source_name(chunk: LineChunk) -> str:
    """The file's path as its record key is displayed, with bytes that are not UTF-8 escaped."""
    return chunk.key.encode(errors="surrogateescape").decode(errors="backslashreplace")


def _record(message: Message) -> LineRecord:
    header: bytes | None = None
    for name, content in headers_of(message):
        if name == HEADER:
            header = content
    key, value = message.key() or b"", message.value() or b""
    return key.decode(errors="backslashreplace"), value, header, message.timestamp()[1]


def _consumer_settings(group: str, more: Mapping[str, Any]) -> dict[str, Any]:
    return {
        "group.id": group,
        "auto.offset.reset": "earliest",
        "auto.commit.interval.ms": 1_000,
        "session.timeout.ms": 10_000,
        "enable.partition.eof": True,
        "fetch.wait.max.ms": 100,
        "fetch.queue.backoff.ms": 10,
        **more,
    }


def _identity(cluster: Admin, topic: str) -> tuple[str, str]:
    """(cluster id, topic id). Creates the topic if it does not exist."""
    try:
        cluster.create_replicated_topic(topic, PARTITIONS, -1, {})
    except KafkaException as error:
        if error.args[0].code() != _TOPIC_ALREADY_EXISTS:
            raise
    (found,) = cluster.topics([topic])
    return cluster.id(), found.id


def _ends(cluster: Admin, topic: str) -> dict[int, int]:
    (found,) = cluster.topics([topic])
    offsets = cluster.offsets([(topic, partition.id) for partition in found.partitions], latest=True)
    return {partition: end for (_, partition), end in offsets.items()}
