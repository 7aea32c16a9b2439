"""Producers and a group that keep going while their broker is killed and comes back, and remember all they did.

Each runs on a thread of its own. What they did is handed over as values of workloads/log_history.py once they have
stopped.
"""

from __future__ import annotations

import re
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable
from functools import partial
from typing import Any, Protocol

import confluent_kafka

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.support.brokers.process import BrokerProcess
from tests.support.scale import proving
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Closed, Wire
from tests.support.workloads.epoch_bump_duplicates import Copy, EndedEpoch, EpochLog, explains
from tests.support.workloads.log_history import ANYWHERE, Commit, Send

PATIENCE_S = 90.0
WAITING_MAX = 20_000
# Between two records of a producer. Only `make prove` can afford producers that keep the broker busy.
PAUSE_S, RAW_PAUSE_S = (0.0005, 0.0) if proving() else (0.005, 0.01)


class Reachable(Protocol):
    """A broker or a whole cluster."""

    @property
    def bootstrap(self) -> str: ...


class Worker(ABC):
    """A thread that works until told to stop; what went wrong inside is raised by `stop`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.failure: BaseException | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive(), f"{self.name} did not stop"
        if self.failure is not None:
            raise self.failure

    def _run(self) -> None:
        try:
            self.work()
        except BaseException as error:
            self.failure = error

    @abstractmethod
    def work(self) -> None:
        """Until `_stopping` is set."""


class IdempotentProducer(Worker):
    """confluent-kafka with idempotence: it retries by itself, for as long as the broker is away."""

    def __init__(self, broker: Reachable, topic: str, partitions: int, name: str, pause_s: float = PAUSE_S) -> None:
        super().__init__(name)
        self._broker = broker
        self._topic = topic
        self._partitions = partitions
        self._pause_s = pause_s
        # In the order of sending; the place of the acknowledgement is filled in by delivery reports.
        self._sent: list[tuple[int, bytes]] = []
        self._offsets: dict[int, int] = {}
        self.refused: list[object] = []
        self.epochs = EpochLog()

    def work(self) -> None:
        producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": self._broker.bootstrap,
                "enable.idempotence": True,
                "linger.ms": 2,
                "batch.num.messages": 50,
                "delivery.timeout.ms": int(PATIENCE_S * 1000),
                "reconnect.backoff.max.ms": 200,
                "debug": "eos",
                "log_level": 7,
            },
            logger=self.epochs,
        )
        while not self._stopping.is_set():
            # librdkafka may miss a broker that is up for a second now and then: what waits must not outgrow its queue.
            if len(producer) > WAITING_MAX:
                producer.poll(0.05)
                continue
            number = len(self._sent)
            partition = number % self._partitions
            value = b"%s %d" % (self.name.encode(), number)
            self._sent.append((partition, value))
            producer.produce(self._topic, value, partition=partition, on_delivery=self._report(number))
            producer.poll(0)
            time.sleep(self._pause_s)
        left = producer.flush(PATIENCE_S)
        assert left == 0, f"{left} records of {self.name} were neither acknowledged nor refused"

    def _report(self, number: int) -> Any:
        def report(error: object, message: confluent_kafka.Message) -> None:
            if error is None:
                offset = message.offset()
                self._offsets[number] = ANYWHERE if offset is None else offset
            else:
                self.refused.append(error)

        return report

    @property
    def acknowledged(self) -> int:
        return len(self._offsets)

    def sends(self) -> list[Send]:
        return [
            Send(self.name, partition, value, self._offsets.get(number), True)
            for number, (partition, value) in enumerate(self._sent)
        ]


class RawProducer(Worker):
    """Raw requests without idempotence, one on its way at a time; what got no answer is never sent again."""

    def __init__(self, broker: BrokerProcess, topic: str, partition: int, name: str) -> None:
        super().__init__(name)
        self._broker = broker
        self._topic = topic
        self._partition = partition
        self._sends: list[Send] = []

    def work(self) -> None:
        connection: Wire | None = None
        while not self._stopping.wait(RAW_PAUSE_S):
            if connection is None:
                connection = self._connect()
                continue
            value = b"%s %d" % (self.name.encode(), len(self._sends))
            offset = self._send(connection, value)
            self._sends.append(Send(self.name, self._partition, value, offset, False))
            if offset is None:
                connection.close()
                connection = None
        if connection is not None:
            connection.close()

    def _connect(self) -> Wire | None:
        try:
            return Wire(self._broker.host, self._broker.port, timeout_s=10.0)
        except OSError:
            time.sleep(0.01)
            return None

    def _send(self, connection: Wire, value: bytes) -> int | None:
        """The offset of the acknowledgement, or None."""
        try:
            answer = connection.call(produce_request(self._topic, self._partition, [value]), ProduceResponse, 9)
        except Closed, OSError:
            return None
        part = answer.responses[0].partition_responses[0]
        return part.base_offset if part.error_code == 0 else None

    def sends(self) -> list[Send]:
        return self._sends


class CommittingConsumer(Worker):
    """A member of a group that commits what it has read before it reads on, and remembers both."""

    def __init__(self, broker: Reachable, topic: str, group: str, name: str) -> None:
        super().__init__(name)
        self._broker = broker
        self._topic = topic
        self._group = group
        self.reads: list[tuple[int, int, bytes]] = []
        self.acknowledged: dict[int, int] = {}
        self.tried: dict[int, int] = {}
        # Records read again although this very member had heard that they were committed.
        self.rewinds: list[tuple[int, int]] = []

    def work(self) -> None:
        consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": self._broker.bootstrap,
                "group.id": self._group,
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "session.timeout.ms": 10_000,
                "heartbeat.interval.ms": 300,
                "reconnect.backoff.max.ms": 200,
                "log_level": 0,
            }
        )
        consumer.subscribe([self._topic])
        while not self._stopping.is_set():
            messages = [message for message in consumer.consume(200, 0.1) if message.error() is None]
            for message in messages:
                self._note(message.partition() or 0, message.offset() or 0, message.value() or b"")
            if messages:
                self._commit(consumer, messages)
        consumer.close()

    def _note(self, partition: int, offset: int, value: bytes) -> None:
        self.reads.append((partition, offset, value))
        if offset < self.acknowledged.get(partition, 0):
            self.rewinds.append((partition, offset))

    def _commit(self, consumer: confluent_kafka.Consumer, messages: list[confluent_kafka.Message]) -> None:
        ends: dict[int, int] = {}
        for message in messages:
            ends[message.partition() or 0] = (message.offset() or 0) + 1
        for partition, end in ends.items():
            self.tried[partition] = max(end, self.tried.get(partition, -1))
        parts = [confluent_kafka.TopicPartition(self._topic, partition, end) for partition, end in ends.items()]
        try:
            done = consumer.commit(offsets=parts, asynchronous=False)
        except confluent_kafka.KafkaException:
            return  # nobody knows whether it arrived
        for part in done:
            if part.error is None:
                self.acknowledged[part.partition] = max(part.offset, self.acknowledged.get(part.partition, 0))


def produce_request(topic: str, partition: int, values: list[bytes], **more: Any) -> ProduceRequest:
    """One batch for one partition, acks=all unless said otherwise."""
    producer = more.pop("producer", batches.Producer())
    part = PartitionProduceData(index=partition, records=batches.build(values, producer))
    topic_data = [TopicProduceData(name=topic, partition_data=[part])]
    return ProduceRequest(**{"acks": -1, "timeout_ms": 30_000, "topic_data": topic_data, **more})


def commits_of(members: list[CommittingConsumer]) -> dict[int, Commit]:
    """The group's commits, over all of its members."""
    partitions = {partition for member in members for partition in member.tried}
    return {
        partition: Commit(
            max(member.acknowledged.get(partition, -1) for member in members),
            max(member.tried.get(partition, -1) for member in members),
        )
        for partition in partitions
    }


def _watermarks(consumer: confluent_kafka.Consumer, part: confluent_kafka.TopicPartition) -> tuple[int, int] | None:
    """Return a partition's first and end offsets, or None while a new leader has not yet learned of its election."""
    try:
        return consumer.get_watermark_offsets(part, 30)
    except confluent_kafka.KafkaException as error:
        if error.args[0].code() != confluent_kafka.KafkaError.NOT_LEADER_FOR_PARTITION:
            raise
        return None


def read_all(bootstrap: str, topic: str, partitions: int) -> dict[int, list[tuple[int, bytes]]]:
    """Everything in the topic, from its start to the end it has now."""
    settings: dict[str, Any] = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "error"}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, **settings})
    parts = [confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(partitions)]
    ends = {part.partition: wait_until(partial(_watermarks, consumer, part))[1] for part in parts}
    found: dict[int, list[tuple[int, bytes]]] = {partition: [] for partition in ends}
    consumer.assign(parts)

    def has_read_all() -> bool:
        while any(len(found[partition]) < end for partition, end in ends.items()):
            if not (messages := consumer.consume(5_000, 0.5)):
                return False
            for message in messages:
                assert message.error() is None, message.error()
                found[message.partition() or 0].append((message.offset() or 0, message.value() or b""))
        return True

    wait_until(has_read_all, state=lambda: {partition: len(records) for partition, records in found.items()})
    consumer.close()
    return found


def doubled_batches(bootstrap: str, topic: str, found: Iterable[str]) -> list[str]:
    """For "duplicated" among what `problems` found: the batches there, with the epochs of their leaders and producers.

    They tell a leader that forgot a producer (the same epoch and sequence twice) from a client that began anew.
    """
    shown: dict[str, None] = {}
    for partition, offsets in filter(None, map(_copies_in, found)):
        for each in _batches_at(bootstrap, (topic, partition), offsets, around=5):
            producer = f"{each.producer_id}/{each.producer_epoch}, sequence {each.base_sequence}"
            shown[f"{partition}-{each.base_offset}: {each.count} of {producer}, epoch {each.epoch}"] = None
    return list(shown)


def unexplained(
    bootstrap: str, topic: str, found: Iterable[str], ended: Collection[EndedEpoch], nodes: Collection[int]
) -> list[str]:
    """What `problems` found, but for values that stand twice because answers of `nodes` ended a producer's epoch."""
    left = []
    for each in found:
        place = _copies_in(each)
        if place is not None:
            partition, offsets = place
            written = _batches_at(bootstrap, (topic, partition), offsets)
            if explains(ended, nodes, [Copy(batch.producer_id, batch.producer_epoch) for batch in written]):
                continue
        left.append(each)
    return left


def _copies_in(problem: str) -> tuple[int, list[int]] | None:
    """Partition and offsets of a value that stands more than once."""
    place = re.search(r"^duplicated: .* stands at (\d+)-\[([\d, ]+)\]$", problem)
    return None if place is None else (int(place[1]), [int(offset) for offset in place[2].split(", ")])


def _batches_at(bootstrap: str, place: tuple[str, int], offsets: list[int], around: int = 0) -> list[RecordBatch]:
    """The batches that hold these offsets, or some that are not more than `around` away."""
    reader = BulkReader(Connection.build(bootstrap, ""))
    reader.seek({place: max(offsets[0] - around, 0)})
    found: dict[int, RecordBatch] = {}
    while reader.positions[place] <= offsets[-1]:
        for part in reader.read(1.0):
            found |= {each.base_offset: each for each in part.batches}
    reader.close()
    return [
        each
        for each in found.values()
        if any(each.base_offset - around <= offset <= each.last_offset + around for offset in offsets)
    ]


def committed_offsets(
    bootstrap: str, topic: str, group: str, partitions: int, timeout_s: float = 30.0
) -> dict[int, int]:
    """What the group has committed; -1 where nothing. Raises KafkaException while a transaction may change it."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": group})
    parts = [confluent_kafka.TopicPartition(topic, partition) for partition in range(partitions)]
    committed = consumer.committed(parts, timeout_s)
    consumer.close()
    for part in committed:
        if part.error is not None:
            raise confluent_kafka.KafkaException(part.error)
    return {part.partition: part.offset if part.offset >= 0 else -1 for part in committed}
