"""Decides which waiting writes go into the next Kafka transaction. It only reads the local index."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from moldau.eventstore.errors import Conflict, StoreError, StreamCorrupt
from moldau.eventstore.logs.index import StreamIndex
from moldau.eventstore.logs.log import StreamQuery, StreamWrite, expectations
from moldau.eventstore.logs.outages import HistoryChanged

Ends = dict[int, int]  # for each partition that was written, the offset after the events


@dataclass(slots=True, eq=False)
class WriteRequest:
    """One waiting call of `append` or `commit`.

    If a transaction has tried to commit this request, `sent` holds the offsets at which its events would end. If the
    commit's outcome is unknown, the log is read at these offsets. If the events are there, the commit succeeded.
    """

    writes: Sequence[StreamWrite]
    checks: Mapping[str, int]
    id: str
    trace: str
    is_append: bool
    sent: Ends | None = None
    history: int = 0  # the number of data losses that had been detected before this request

    def expectations(self) -> list[tuple[str, int]]:
        return list(expectations(self.writes, self.checks).items())


@dataclass(slots=True)
class Plan:
    """The contents of one Kafka transaction.

    `positions` holds the offset up to which each partition was checked. `accepted` holds the requests to write, with
    the end offsets that they get if the batches start at `positions`. `settled` holds the requests that already have a
    result. All other requests wait for the next transaction.
    """

    positions: dict[int, int] = field(default_factory=dict)
    accepted: dict[WriteRequest, Ends] = field(default_factory=dict)
    settled: dict[WriteRequest, Ends | StoreError] = field(default_factory=dict)
    batches: dict[int, list[tuple[WriteRequest, StreamWrite]]] = field(default_factory=dict)


def plan_group(requests: Iterable[WriteRequest], index: StreamIndex, partition_of: Callable[[str], int]) -> Plan:
    """Check requests against the index, and plan a transaction with the ones that can be written together.

    Update the index first. The update must come after the requests were made, and after any earlier attempt to write
    their events.
    """
    plan = Plan()
    written: set[str] = set()
    ends: Ends = {}
    with index.consistent_read():
        for request in requests:
            outcome = _outcome(request, index, partition_of)
            if outcome is not None:
                plan.settled[request] = outcome
                continue
            streams = [stream for stream, _ in request.expectations()]
            if not written.isdisjoint(streams):
                # An earlier request in this plan writes to one of these streams. That write may still be aborted, so
                # postpone this request instead of failing it.
                continue
            for partition in set(map(partition_of, streams)) - plan.positions.keys():
                ends[partition] = plan.positions[partition] = index.position(partition)
            offsets = plan.accepted[request] = {}
            for write in request.writes:
                partition = partition_of(write.stream)
                offsets[partition] = ends[partition] = ends[partition] + len(write.events)
                plan.batches.setdefault(partition, []).append((request, write))
                written.add(write.stream)
    return plan


def _outcome(request: WriteRequest, index: StreamIndex, partition_of: Callable[[str], int]) -> Ends | StoreError | None:
    """Return a request's result or error, judging only by the committed events. Return None if a write is needed."""
    stream, expected, events = request.writes[-1]
    if request.history != index.history:
        return HistoryChanged(*request.writes[0][:2])
    if request.sent is not None:
        last = index.select(StreamQuery(stream, expected + len(events) - 1, limit=1))
        if last and last[0].offset + 1 == request.sent[last[0].partition]:
            return request.sent
    for name, wanted in request.expectations():
        try:
            index.require_intact(name)
        except StreamCorrupt as error:
            return error
        actual = index.version(name)
        if actual == wanted:
            continue
        earlier = index.appended(stream, request.id) if request.is_append and request.id else None
        if earlier is not None and earlier[:2] == (expected + 1, expected + len(events)):
            return {partition_of(stream): earlier[2] + 1}
        return Conflict(name, wanted, actual)
    return None
