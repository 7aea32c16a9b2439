"""The records that a subscription's work depends on, and the check that they still exist.

Events, parked events, steps and commands are in different partitions, and a restore can set each back to another
moment. A partition loses only its newest records, so one record stands for all those before it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping

import msgspec

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore.errors import EventsLost
from moldau.eventstore.logs.log import EventLog, StreamQuery
from moldau.eventstore.positions import Anchor
from moldau.eventstore.reading.loss_check import has_history

_ID_CHARS = 12


class Written(msgspec.Struct, frozen=True, array_like=True):
    """A record that was appended. `topic` is the start of the topic's id."""

    topic: str
    partition: int
    offset: int
    stream: str
    version: int
    id: str

    @classmethod
    def to(cls, log: EventLog, offset: int, stream: str, version: int, id: str) -> Written:
        return cls(short_id(log), log.partition_of(stream), offset, stream, version, id[-_ID_CHARS:])


class Place(msgspec.Struct, frozen=True, array_like=True):
    """How far a partition of events was read."""

    offset: int = 0
    anchor: Anchor | None = None


def short_id(log: EventLog) -> str:
    return log.identity[:_ID_CHARS]


def newest(records: Iterable[Written]) -> tuple[Written, ...]:
    """Return the last of the records in each partition."""
    ordered = sorted(records, key=lambda record: (record.topic, record.partition, record.offset))
    return tuple({(record.topic, record.partition): record for record in ordered}.values())


class Basis:
    """What one run has read and written. `logs` are by topic; records of any other topic are not checked."""

    def __init__(self, topic: str, logs: Mapping[str, EventLog]) -> None:
        self.places: dict[int, Place] = {}
        self._topic = topic
        self._events = logs[topic]
        self._logs = {short_id(log): (name, log) for name, log in logs.items()}
        # Also by the log's `history`, so that a write after a loss does not replace the evidence of it.
        self._written: dict[tuple[str, int, int], Written] = {}
        self._verified = self.epoch
        self._lock = asyncio.Lock()

    @property
    def epoch(self) -> int:
        """It rises whenever one of the logs may have lost records."""
        return sum(log.history + log.interruptions for _, log in self._logs.values())

    @property
    def written(self) -> tuple[Written, ...]:
        return tuple(self._written.values())

    def add_log(self, topic: str, log: EventLog) -> None:
        self._logs[short_id(log)] = topic, log

    def note(self, record: Written) -> None:
        if record.topic in self._logs:
            key = record.topic, record.partition, self._logs[record.topic][1].history
            if record.offset >= self._written.get(key, record).offset:
                self._written[key] = record

    async def verify(self) -> None:
        """Raises EventsLost. It sends no request unless a connection or a leader has changed."""
        if self._verified != self.epoch:
            async with self._lock:
                if self._verified != (epoch := self.epoch):
                    await self.require(dict(self.places), self.written)
                    self._verified = epoch

    async def require(self, places: Mapping[int, Place], written: Iterable[Written] = ()) -> None:
        if loss := await self.loss(places, written):
            raise EventsLost(loss)

    async def loss(self, places: Mapping[int, Place], written: Iterable[Written] = ()) -> str:
        """Describe the first thing that is missing, or return "" if all exist."""
        for partition, place in places.items():
            if place.offset and not await has_history(self._events, partition, place.offset, place.anchor):
                return f"{self._topic}-{partition} no longer has the events that were read up to offset {place.offset}"
        for record in written:
            topic, log = self._logs.get(record.topic, ("", None))
            if log is not None and not await _exists(log, record):
                return f"{topic}-{record.partition} no longer has the record that was written at offset {record.offset}"
        return ""


async def _exists(log: EventLog, record: Written) -> bool:
    (page,) = await log.read_streams([StreamQuery(record.stream, record.version - 1, record.version)])
    if page.version == DELETED_VERSION or page.start_offset > record.offset:
        return True
    # The offset counts too: a lost step or command that was repeated has the same id, but proves no earlier record.
    return any(stored.offset == record.offset and stored.id.endswith(record.id) for stored in page.events)
