"""Stores the events that a projection has set aside ("parked") after a handler failed.

The events are listed in the table `moldau_projection_parked`. Each stream has a queue. Its first event is the one that
failed, and later events wait behind it to keep their order. The rows are written in the same transaction as the
projection's checkpoint.

A row only points to its event. A replay reads the event from the store, so it cannot bring back a deleted stream or
erased personal data. Only the class of an exception is stored, because its message may quote personal values.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from sqlalchemy import Connection, inspect, select

from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.positions import Position
from moldau.eventstore.projections.checkpoints import PARKED
from moldau.eventstore.projections.parked_event import ParkedEvent

Request = Literal["replay", "discard"]

_C = PARKED.c


class ParkedRows:
    """The failed and waiting ("parked") events of one version of a view.

    Only a running projection adds and removes rows, while it holds the lock on its checkpoint. Other clients only set
    the column `requested`, to ask that an event be replayed or discarded.
    """

    def __init__(self, view: str, version: int) -> None:
        self._key = {"name": view, "version": version}
        self._mine = (_C.name == view) & (_C.version == version)

    def streams(self, connection: Connection, topic_id: str) -> set[str]:
        """Return the names of a topic's streams that have failed (parked) events."""
        return set(connection.scalars(select(_C.stream).where(self._mine, _C.topic_id == topic_id).distinct()))

    def add(self, connection: Connection, topic: str, topic_id: str, events: Sequence[tuple[StoredEvent, str]]) -> None:
        """Insert a row for each `(event, error)` pair. The error is "" if the event only waits for an earlier one."""
        shared = {**self._key, "topic": topic, "topic_id": topic_id, "time_ms": _now_ms(), "requested": ""}
        rows = [
            {
                **shared,
                "event_partition": stored.partition,
                "event_offset": stored.offset,
                "stream": stored.stream,
                "stream_version": stored.version,
                "type": stored.type,
                "error": error,
                "attempts": 1 if error else 0,
            }
            for stored, error in events
        ]
        connection.execute(PARKED.insert(), rows)

    def next_requested(self, connection: Connection) -> Any:
        """Return the row of the first failed event whose replay or discard was requested, or None."""
        return connection.execute(self._in_order(_C.requested != "").limit(1)).first()

    def release(self, connection: Connection, row: Any) -> None:
        """Remove a stream's first failed (parked) event, and request a replay of its next one."""
        connection.execute(PARKED.delete().where(self._at(row)))
        rest = self._in_order(_C.topic_id == row.topic_id, _C.stream == row.stream)
        if (following := connection.execute(rest.limit(1)).first()) is not None:
            connection.execute(PARKED.update().where(self._at(following)).values(requested="replay"))

    def keep(self, connection: Connection, row: Any, error: str) -> None:
        """Update a failed event's row after its replay has failed too.

        Store the error, count the attempt, and clear the request for a replay.
        """
        update = PARKED.update().where(self._at(row), _C.requested == row.requested)
        connection.execute(update.values(error=error, attempts=row.attempts + 1, time_ms=_now_ms(), requested=""))

    def remove_stream(self, connection: Connection, topic_id: str, stream: str) -> int:
        delete = PARKED.delete().where(self._mine, _C.topic_id == topic_id, _C.stream == stream)
        return connection.execute(delete).rowcount

    def clear(self, connection: Connection) -> None:
        connection.execute(PARKED.delete().where(self._mine))

    def request(self, connection: Connection, request: Request, stream: str | None, topic: str | None) -> int:
        """Mark failed events for replay or discard, and return their number. `stream` and `topic` are filters.

        Events that only wait behind a failed event are neither marked nor counted.
        """
        if not inspect(connection).has_table(PARKED.name):
            return 0
        chosen = [
            column == str(value) for column, value in ((_C.stream, stream), (_C.topic, topic)) if value is not None
        ]
        update = PARKED.update().where(self._mine, _C.error != "", *chosen)
        return connection.execute(update.values(requested=request)).rowcount

    def events(self, connection: Connection) -> list[ParkedEvent]:
        """Return the first failed (parked) event of each stream, with the number of events that wait for it."""
        if not inspect(connection).has_table(PARKED.name):
            return []
        queues: dict[tuple[str, str], list[Any]] = {}
        for row in connection.execute(self._in_order()):
            queues.setdefault((row.topic_id, row.stream), []).append(row)
        return [
            ParkedEvent(
                row.topic,
                row.stream,
                row.stream_version,
                row.event_partition,
                row.event_offset,
                row.type,
                row.error,
                row.attempts,
                row.time_ms,
                row.requested,
                len(held),
            )
            for row, *held in queues.values()
        ]

    def stream_of_write(self, connection: Connection, end: Position, versions: Mapping[str, int]) -> str | None:
        """Check whether any event of a write was set aside (parked). Return that event's stream name, or None.

        The write is identified by its end position, `end`, and by the stream `versions` that it produced.
        """
        near = _C.event_offset.in_({offset - 1 for offset in end.offsets}) | _C.stream.in_(list(versions))
        for row in connection.execute(self._in_order(_C.topic_id == end.topic_id, near)).all():
            is_last = row.event_offset + 1 == end.offsets[row.event_partition]
            if is_last or row.stream_version == versions.get(row.stream):
                return str(row.stream)
        return None

    def _in_order(self, *conditions: Any) -> Any:
        """Return a query for this view's failed (parked) events that match the conditions, in log order."""
        return select(PARKED).where(self._mine, *conditions).order_by(_C.topic_id, _C.event_partition, _C.event_offset)

    def _at(self, row: Any) -> Any:
        """Return a WHERE condition that matches exactly this row."""
        place = (_C.event_partition == row.event_partition) & (_C.event_offset == row.event_offset)
        return self._mine & (_C.topic_id == row.topic_id) & place


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
