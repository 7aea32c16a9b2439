"""Stand-ins for confluent-kafka's clients: one topic in memory, as much of it as the command line uses. No network."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from confluent_kafka import KafkaError, KafkaException, TopicPartition

from moldau.client.config import Connection
from moldau.client.errors import NotListening


@dataclass
class FakeMessage:
    """What a confluent-kafka message answers."""

    value_: bytes | None = b"value"
    key_: bytes | None = b"key"
    headers_: list[tuple[str, bytes | None]] | None = None
    topic_: str = "topic"
    partition_: int = 0
    offset_: int = 0
    timestamp_: int = 1_700_000_000_000
    error_: KafkaError | None = None

    def __init__(self, value: bytes | None = b"value", key: bytes | None = b"key", **more: Any) -> None:
        self.value_, self.key_ = value, key
        for name, given in more.items():
            setattr(self, f"{name}_", given)

    def topic(self) -> str:
        return self.topic_

    def partition(self) -> int:
        return self.partition_

    def offset(self) -> int:
        return self.offset_

    def timestamp(self) -> tuple[int, int]:
        return (1, self.timestamp_)

    def key(self) -> bytes | None:
        return self.key_

    def value(self) -> bytes | None:
        return self.value_

    def set_key(self, key: bytes | None) -> None:
        self.key_ = key

    def set_value(self, value: bytes | None) -> None:
        self.value_ = value

    def headers(self) -> Any:
        return self.headers_

    def set_headers(self, headers: Any) -> None:
        self.headers_ = headers

    def error(self) -> KafkaError | None:
        return self.error_


@dataclass
class FakeTopic:
    """Partitions as lists of messages, None where an offset has no record; `lows` where one does not begin at 0."""

    name: str = "topic"
    partitions: dict[int, list[FakeMessage | None]] = field(default_factory=dict)
    lows: dict[int, int] = field(default_factory=dict)

    def add(self, partition: int, value: bytes | None, **more: Any) -> None:
        held = self.partitions.setdefault(partition, [])
        offset = self.lows.get(partition, 0) + len(held)
        held.append(FakeMessage(value, topic=self.name, partition=partition, offset=offset, **more))

    def add_marker(self, partition: int) -> None:
        """An offset without a record, as the end of a transaction or compaction leaves it."""
        self.partitions.setdefault(partition, []).append(None)

    def bounds(self, partition: int) -> tuple[int, int]:
        low = self.lows.get(partition, 0)
        return low, low + len(self.partitions[partition])


class FakeConsumer:
    """Reads a FakeTopic, alone or as the only member of a group.

    `grow` is called before each poll, for records that come while somebody reads. `rebalance` takes the partitions
    away within the next `consume` and gives them back at the poll that follows.
    """

    def __init__(self, topic: FakeTopic, settings: dict[str, Any], grow: Callable[[], None]) -> None:
        self.settings = settings
        self.stored: list[TopicPartition] = []
        self.closed = False
        self.rebalance = False
        self._topic = topic
        self._grow = grow
        self._at: dict[int, int] = {}
        self._eof: set[int] = set()
        self._on_assign: Callable[[Any, Any], None] | None = None
        self._on_revoke: Callable[[Any, Any], None] | None = None

    def list_topics(self, topic: str, timeout: float) -> Any:
        if topic != self._topic.name:
            unknown = SimpleNamespace(error=KafkaError(KafkaError.UNKNOWN_TOPIC_OR_PART), partitions={})
            return SimpleNamespace(topics={topic: unknown})
        known = SimpleNamespace(error=None, partitions=dict.fromkeys(self._topic.partitions))
        return SimpleNamespace(topics={topic: known})

    def get_watermark_offsets(self, at: TopicPartition, timeout: float) -> tuple[int, int]:
        return self._topic.bounds(at.partition)

    def offsets_for_times(self, asked: Sequence[TopicPartition], timeout: float) -> list[TopicPartition]:
        answers = []
        for at in asked:
            held = self._topic.partitions[at.partition]
            later = [each.offset_ for each in held if each is not None and each.timestamp_ >= at.offset]
            answers.append(TopicPartition(at.topic, at.partition, min(later, default=-1)))
        return answers

    def assign(self, partitions: Sequence[TopicPartition]) -> None:
        self._at = {at.partition: max(at.offset, self._topic.bounds(at.partition)[0]) for at in partitions}
        self._eof.clear()

    def position(self, partitions: Sequence[TopicPartition]) -> list[TopicPartition]:
        return [TopicPartition(at.topic, at.partition, self._at.get(at.partition, -1001)) for at in partitions]

    def incremental_unassign(self, partitions: Sequence[TopicPartition]) -> None:
        for at in partitions:
            del self._at[at.partition]

    def subscribe(
        self,
        topics: Sequence[str],
        on_assign: Callable[[Any, Any], None],
        on_revoke: Callable[[Any, Any], None] = lambda *_: None,
    ) -> None:
        self._on_assign = on_assign
        self._on_revoke = on_revoke

    def poll(self, timeout: float) -> FakeMessage | None:
        self._grow()
        self._join()
        found = self._take(1)
        return found[0] if found else None

    def consume(self, count: int, timeout: float) -> list[FakeMessage]:
        self._join()
        found = self._take(count)
        if self.rebalance and self._on_revoke is not None:
            self.rebalance = False
            taken = [TopicPartition(self._topic.name, partition) for partition in self._at]
            self._at = {}
            self._on_revoke(self, taken)
        return found

    def _join(self) -> None:
        """A member that is alone gets every partition, from what is stored, unless `on_assign` says otherwise."""
        if self._on_assign is not None and not self._at:
            stored = {at.partition: at.offset for at in self.stored}
            given = [TopicPartition(self._topic.name, each, stored.get(each, 0)) for each in self._topic.partitions]
            self.assign(given)
            self._on_assign(self, given)

    def _take(self, count: int) -> list[FakeMessage]:
        found: list[FakeMessage] = []
        for partition, at in sorted(self._at.items()):
            low, end = self._topic.bounds(partition)
            while at < end and len(found) < count:
                message = self._topic.partitions[partition][at - low]
                found += [message] if message is not None else []
                at += 1
                self._eof.discard(partition)
            self._at[partition] = at
            if at == end and partition not in self._eof and len(found) < count:
                self._eof.add(partition)
                if self.settings["enable.partition.eof"]:
                    error = KafkaError(KafkaError._PARTITION_EOF)
                    found.append(FakeMessage(None, topic=self._topic.name, partition=partition, offset=at, error=error))
        return found

    @property
    def drained(self) -> bool:
        """Whether everything that is there was read."""
        return len(self._eof) == len(self._at)

    def store_offsets(self, offsets: list[TopicPartition]) -> None:
        if any(at.partition not in self._at for at in offsets):
            raise KafkaException(KafkaError(KafkaError._STATE))
        self.stored += offsets

    def close(self) -> None:
        self.closed = True


class FakeProducer:
    """Keeps what was produced and puts it into the topic; its queue takes `room` records between two polls.

    `absent`: the topic is made when it is asked for, and so many questions still do not find it. None: it was there.
    """

    def __init__(
        self, settings: dict[str, Any], topic: FakeTopic, writable: bool, room: int, absent: int | None
    ) -> None:
        self.settings = settings
        self._topic = topic
        self.produced: list[tuple[str, bytes | None, bytes | None, int, Any]] = []
        self.refuse: KafkaError | None = None
        self.stuck = 0  # records that nobody acknowledges
        self._partitions = dict.fromkeys(topic.partitions) if writable else None
        self._absent = absent
        self._room = room
        self._queued = 0

    def list_topics(self, topic: str | None = None, *, timeout: float) -> Any:
        error: KafkaError | None = None
        if topic is None:
            return SimpleNamespace(topics={self._topic.name: None} if self._absent is None else {})
        if self._partitions is None:
            error = KafkaError(KafkaError.TOPIC_AUTHORIZATION_FAILED)
        elif self._absent:
            self._absent -= 1
            error = KafkaError(KafkaError.UNKNOWN_TOPIC_OR_PART)
        return SimpleNamespace(topics={topic: SimpleNamespace(error=error, partitions=self._partitions or {})})

    def produce(
        self, topic: str, value: bytes | None, key: bytes | None, partition: int = -1, headers: Any = None
    ) -> None:
        if self._queued == self._room:
            raise BufferError
        self._queued += 1
        self.produced.append((topic, key, value, partition, headers))
        chosen = partition if partition >= 0 else zlib.crc32(key or b"") % len(self._topic.partitions)
        self._topic.add(chosen, value, key=key, headers=headers)

    def poll(self, timeout: float) -> int:
        self._queued = 0
        if self.refuse is not None:
            self.settings["on_delivery"](self.refuse, None)
        return 0

    def flush(self, timeout: float = -1) -> int:
        self.poll(0)
        return self.stuck

    def __len__(self) -> int:
        return self.stuck


class FakeConnection(Connection):
    """Hands out the fakes above. Make it with `fake_connection`."""

    topic: FakeTopic
    grow: Callable[[], None]
    room: int
    writable: bool
    absent: int | None
    consumers: list[FakeConsumer]
    producers: list[FakeProducer]

    def admin(self, extra: Any = None) -> Any:
        raise NotListening("a fake connection has no admin client")

    def consumer(self, extra: Any) -> Any:
        self.consumers.append(FakeConsumer(self.topic, dict(extra), self.grow))
        return self.consumers[-1]

    def producer(self, extra: Any) -> Any:
        self.producers.append(FakeProducer(dict(extra), self.topic, self.writable, self.room, self.absent))
        return self.producers[-1]


def fake_connection(
    topic: FakeTopic,
    *,
    grow: Callable[[], None] = lambda: None,
    room: int = 1000,
    writable: bool = True,
    absent: int | None = None,
) -> FakeConnection:
    connection = FakeConnection("fake:1", {"bootstrap.servers": "fake:1"})
    for name, given in {
        "topic": topic,
        "grow": grow,
        "room": room,
        "writable": writable,
        "absent": absent,
        "consumers": [],
        "producers": [],
    }.items():
        object.__setattr__(connection, name, given)
    return connection
