"""Sends the commit or abort markers of prepared transactions to their partitions.

Failed writes are retried at the next tick. A transaction is complete once every partition has its marker, and requests
can wait for its completion. The caller supplies the function that writes a marker.

Many partitions of a stream program's transaction are changelogs, which nobody reads. Their markers are written after
the others are committed, so that consumers do not wait for them. The decision is already durable, so any order is safe.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.shard import PreparedTransaction
from moldau.core.coordinators.transaction.state_machine import TopicPartition

log = logging.getLogger("moldau.transactions")


class TxnMarker(NamedTuple):
    producer_id: int
    epoch: int
    commit: bool
    coordinator_epoch: int
    version: int = 0


# Writes a marker to a partition; completes with NONE once it is committed there.
WriteMarker = Callable[[TopicPartition, TxnMarker], Pending[ErrorCode]]
# Selects the partitions of a transaction whose markers are written after the others.
SelectPostponed = Callable[[frozenset[TopicPartition]], list[TopicPartition]]


class MarkerOrder(NamedTuple):
    """Says which markers are postponed, and how to schedule them on the event loop."""

    select_postponed: SelectPostponed
    call_soon: Callable[[Callable[[], None]], object]


class MarkerWaiter(NamedTuple):
    """A request that waits for a transaction to complete; `then` receives whether it did so in time."""

    deadline_ms: int
    then: Callable[[bool], None]


class _PendingMarkers:
    """A prepared transaction whose markers are being written."""

    __slots__ = ("failed", "postponed", "prepared", "unwritten", "waiters")

    def __init__(self, prepared: PreparedTransaction) -> None:
        self.prepared = prepared
        self.unwritten = set(prepared.partitions)
        self.failed: list[TopicPartition] = []  # to be tried again
        self.postponed: list[TopicPartition] = []  # to be written after the others, or at the next tick
        self.waiters: list[MarkerWaiter] = []


class TxnMarkerSender:
    """Writes the markers of prepared transactions, and retries failed writes.

    `done` is called when all markers of a transaction are written. If it returns False, it is called again at the next
    tick.

    `epoch_of` returns the current coordinator epoch for a transactional id. It is called for every attempt, because
    partitions reject markers with an old epoch, and the epoch can rise while markers are outstanding.
    """

    __slots__ = ("_done", "_ends", "_epoch_of", "_order", "_write")

    def __init__(
        self,
        write: WriteMarker,
        done: Callable[[PreparedTransaction], bool],
        epoch_of: Callable[[str], int],
        order: MarkerOrder | None = None,
    ) -> None:
        self._write = write
        self._done = done
        self._order = order
        self._epoch_of = epoch_of
        self._ends: dict[str, _PendingMarkers] = {}

    def __len__(self) -> int:
        return len(self._ends)

    def send(self, prepared: PreparedTransaction) -> None:
        """Start writing a transaction's markers.

        Do nothing if they are already being written, which happens when a shard is reloaded.
        """
        before = self._ends.get(prepared.transactional_id)
        if before is not None and before.prepared == prepared:
            return
        end = _PendingMarkers(prepared)
        if before is not None:
            end.waiters = before.waiters
        self._ends[prepared.transactional_id] = end
        if self._order is not None:
            end.postponed = self._order.select_postponed(prepared.partitions)
        self._try(end, sorted(prepared.partitions.difference(end.postponed)))
        if not prepared.partitions:
            self._finish(end)

    def forget(self, concerns: Callable[[str], bool]) -> None:
        """Drop the transactions whose coordinator has moved, and wake their waiters.

        `concerns(transactional_id)` selects the transactions.
        """
        for name in [name for name in self._ends if concerns(name)]:
            _wake(self._ends.pop(name).waiters, ended=False)

    def wait(self, name: str, waiter: MarkerWaiter) -> bool:
        """Notify `waiter` when a transaction's markers are written. Return False if none are pending."""
        end = self._ends.get(name)
        if end is None:
            return False
        end.waiters.append(waiter)
        return True

    def tick(self, now_ms: int) -> None:
        """Retry failed writes and time out waiters."""
        for end in list(self._ends.values()):
            late = [waiter for waiter in end.waiters if waiter.deadline_ms <= now_ms]
            if late:
                end.waiters = [waiter for waiter in end.waiters if waiter.deadline_ms > now_ms]
                _wake(late, ended=False)
            if not end.unwritten:
                self._finish(end)
            failed = end.failed
            end.failed = []
            self._try(end, failed)
            self._write_postponed(end)  # a stalled partition must not hold back the others

    def _write_postponed(self, end: _PendingMarkers) -> None:
        """Write a transaction's postponed markers, unless its coordinator has moved."""
        if end.postponed and self._ends.get(end.prepared.transactional_id) is end:
            postponed = end.postponed
            end.postponed = []
            self._try(end, sorted(postponed))

    def _try(self, end: _PendingMarkers, partitions: list[TopicPartition]) -> None:
        """Write a transaction's marker to these partitions."""
        name, producer_id, epoch, commit, _, version = end.prepared
        marker = TxnMarker(producer_id, epoch, commit, self._epoch_of(name), version)
        for where in partitions:
            self._write(where, marker).then(partial(self._written, end, where))

    def _written(self, end: _PendingMarkers, where: TopicPartition, error: ErrorCode) -> None:
        """Handle the result of one marker write, and complete the transaction after its last marker."""
        name = end.prepared.transactional_id
        if self._ends.get(name) is not end:
            return
        if error is ErrorCode.INVALID_PRODUCER_EPOCH:
            log.warning("%s-%d rejected the transaction marker of %s: the marker's producer epoch is old", *where, name)
        # Retry after any other error, unless the topic was deleted and so needs no marker.
        elif error and error is not ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            end.failed.append(where)
            return
        end.unwritten.discard(where)
        if not end.unwritten:
            self._finish(end)
        elif len(end.unwritten) == len(end.postponed) and self._order is not None:
            self._order.call_soon(partial(self._write_postponed, end))  # after the consumers' responses

    def _finish(self, end: _PendingMarkers) -> None:
        """Complete a transaction whose markers are all written, and wake the requests that wait for it."""
        if self._done(end.prepared):
            del self._ends[end.prepared.transactional_id]
            _wake(end.waiters, ended=True)


def _wake(waiters: list[MarkerWaiter], *, ended: bool) -> None:
    for waiter in waiters:
        waiter.then(ended)
