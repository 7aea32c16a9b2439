"""A projection stores its parked events in the view's database, in the checkpoint's transaction.

- To find the event, a failed transaction is repeated in halves, so handlers may be called again for other events.
- Only the exception's class is stored. The traceback is logged, unless a store has `keys`.
- After a replay or discard, each held event takes one transaction. Other streams wait meanwhile.
- `once=True` returns, and a new version goes live, even with parked events. `--once` then exits with code 1.
- A failure on `Deleted` or `Forgotten`, or an event that does not decode, still ends the run.
- A rebuild, a new version or the deletion of the stream removes parked events.

Implementation:
A version's rows in `moldau_projection_parked`: a queue for each stream, whose first event is the one that failed.

A row only points to its event. A replay reads that from the store, so it sees deletions and forgotten subjects.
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
    """Only a running projection adds and removes rows, with the checkpoint locked. Others set `requested`."""

    def __init__(self, view: str, version: int) -> None:
        self._key = {"name": view, "version": version}
        self._mine = (_C.name == view) & (_C.version == version)

    def streams(self, connection: Connection, topic_id: str) -> set[str]:
        return set(connection.scalars(select(_C.stream).where(self._mine, _C.topic_id == topic_id).distinct()))

    def add(self, connection: Connection, topic: str, topic_id: str, events: Sequence[tuple[StoredEvent, str]]) -> None:
        """Each event comes with its error, or with "" if it is held."""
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
        """The first row with a request, or None."""
        return connection.execute(self._in_order(_C.requested != "").limit(1)).first()

    def release(self, connection: Connection, row: Any) -> None:
        """Remove the first row of a stream, and request the next."""
        connection.execute(PARKED.delete().where(self._at(row)))
        rest = self._in_order(_C.topic_id == row.topic_id, _C.stream == row.stream)
        if (following := connection.execute(rest.limit(1)).first()) is not None:
            connection.execute(PARKED.update().where(self._at(following)).values(requested="replay"))

    def keep(self, connection: Connection, row: Any, error: str) -> None:
        """A replay has failed."""
        update = PARKED.update().where(self._at(row), _C.requested == row.requested)
        connection.execute(update.values(error=error, attempts=row.attempts + 1, time_ms=_now_ms(), requested=""))

    def remove_stream(self, connection: Connection, topic_id: str, stream: str) -> int:
        delete = PARKED.delete().where(self._mine, _C.topic_id == topic_id, _C.stream == stream)
        return connection.execute(delete).rowcount

    def clear(self, connection: Connection) -> None:
        connection.execute(PARKED.delete().where(self._mine))

    def request(self, connection: Connection, request: Request, stream: str | None, topic: str | None) -> int:
        """Return the number of events. Those that are only held are not among them."""
        if not inspect(connection).has_table(PARKED.name):
            return 0
        chosen = [
            column == str(value) for column, value in ((_C.stream, stream), (_C.topic, topic)) if value is not None
        ]
        update = PARKED.update().where(self._mine, _C.error != "", *chosen)
        return connection.execute(update.values(requested=request)).rowcount

    def events(self, connection: Connection) -> list[ParkedEvent]:
        if not inspect(connection).has_table(PARKED.name):
            return []
        queues: dict[tuple[str, str], list[Any]] = {}
        for row in connection.execute(self._in_order()):
            queues.setdefault((row.topic_id, row.stream), []).append(row)
        return [
            ParkedEvent(
                *(row.topic, row.stream, row.stream_version, row.event_partition, row.event_offset, row.type),
                *(row.error, row.attempts, row.time_ms, row.requested, len(held)),
            )
            for row, *held in queues.values()
        ]

    def stream_of_write(self, connection: Connection, end: Position, versions: Mapping[str, int]) -> str | None:
        """A stream in which an event of a write is parked or held. The write ends at `end`, or at `versions`."""
        near = _C.event_offset.in_({offset - 1 for offset in end.offsets}) | _C.stream.in_(list(versions))
        for row in connection.execute(self._in_order(_C.topic_id == end.topic_id, near)).all():
            is_last = row.event_offset + 1 == end.offsets[row.event_partition]
            if is_last or row.stream_version == versions.get(row.stream):
                return str(row.stream)
        return None

    def _in_order(self, *conditions: Any) -> Any:
        return select(PARKED).where(self._mine, *conditions).order_by(_C.topic_id, _C.event_partition, _C.event_offset)

    def _at(self, row: Any) -> Any:
        place = (_C.event_partition == row.event_partition) & (_C.event_offset == row.event_offset)
        return self._mine & (_C.topic_id == row.topic_id) & place


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
