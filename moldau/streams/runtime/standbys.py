"""Follows the changelogs of the tasks that other processes run, so that a takeover needs no restore.

A standby is a store and a position in its changelog. It has only committed records, and writes nothing. It begins like
a restore, or with the store of a task that was just revoked. Like a snapshot, it is used only while the changelog still
has its history and its later tombstones. Otherwise it is dropped, and a takeover restores the state as usual.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from dataclasses import dataclass
from functools import cache, partial

from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition, OffsetOutOfRange
from moldau.client.consumer.fingerprints import RecordIdentity, fetch_identities, identity_at
from moldau.client.consumer.position_check import NO_EPOCH, ReaderPosition, check_positions, topic_id_text
from moldau.client.errors import Unreachable
from moldau.client.model import LATEST
from moldau.client.pipeline.reports import RestoreProgress
from moldau.core.base.errors import CorruptData, KafkaError
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.engine.standby_store import StandbyStore
from moldau.streams.errors import SpillCorrupt, StateMismatch
from moldau.streams.runtime.state_restorer import BATCH_RECORDS, RestoreDisplay, decoded, pieces, restore_points
from moldau.streams.runtime.worker_context import WorkerContext
from moldau.streams.state.changelog import Changelog

logger = logging.getLogger("moldau.streams")

_FETCH_BYTES = 512 << 10  # A fetch is applied at once, so its size bounds the delay of this process's own results.
_FETCH_WAIT_MS = 5
_INTERVAL_S = 0.5  # how often standbys that have caught up are updated; larger batches cost less
_CAUGHT_UP_S = 0.5  # A process joins its group when catching up with the changelogs takes less than this.
_RETRY_S = 5.0
_DROPPED_S = 60.0  # A dropped standby begins again after this time, because its fault may last.
_SAFE_GAP_S = 10.0  # A standby that was up to date this recently cannot have missed a tombstone.


@dataclass(slots=True)
class _Standby:
    store: StandbyStore
    offset: int  # the next offset to read
    last: RecordIdentity | None = None  # the record before `offset`, if it is known
    is_empty: bool = False  # whether the store has got nothing yet
    is_prepared: bool = False
    current_s: float | None = None  # the wall-clock time at which the store last had all committed records


class Standbys:
    """Keeps a standby for each task that this process does not run. Other threads may read `progress`."""

    def __init__(self, worker: WorkerContext, engine: StreamEngine) -> None:
        self.progress: RestoreProgress | None = None  # set while the process waits for its standbys
        self._connection = worker.connection
        self._snapshots = worker.snapshots
        self._tombstones_ms = cache(worker.snapshots.tombstones_ms)
        self._engine = engine
        self._logs = {  # the changelog partitions of each task
            (topic, at): [(log, at) for log in engine.logs(topic)]
            for topic in engine.plan.inputs
            for at in range(engine.partitions[topic])
        }
        self._standbys: dict[Partition, _Standby] = {}
        self._unidentified: set[Partition] = set()  # the standbys whose last record must be looked up
        self._dropped_s: dict[Partition, float] = {}
        self._reader = self._new_reader()
        self._interruptions = 0  # those of the reader, as last seen
        self._needs_check = False  # whether the changelogs may have lost records since they were checked
        self._due_s = 0.0
        self._called_s = time.monotonic()  # when `follow` last returned

    def _new_reader(self) -> BulkReader:
        return BulkReader(
            self._connection, max_bytes=_FETCH_BYTES, partition_max_bytes=_FETCH_BYTES, max_wait_ms=_FETCH_WAIT_MS
        )

    def _logs_of(self, tasks: Iterable[Partition]) -> list[Partition]:
        return [log for task in tasks for log in self._logs[task]]

    def catch_up(self, poll: Callable[[], None]) -> None:
        """Load the state of all tasks, until little is left to read. `poll` is called often, and may raise."""
        logs = self._logs_of(self._logs)
        began_s = time.monotonic()
        self._start(logs, poll)
        took_s = math.inf
        while took_s >= _CAUGHT_UP_S:
            round_s = time.monotonic()
            self._read_to_end(logs, poll, with_open=False)
            if time.monotonic() - round_s >= took_s:
                logger.warning("the other processes write state faster than this one reads it, so it joins them now")
                return
            took_s = time.monotonic() - round_s
        logger.info("caught up with %d changelogs in %.1f s", len(self._standbys), time.monotonic() - began_s)

    def follow(self, running: Collection[Partition]) -> None:
        """Update the standbys of all tasks but the `running` ones. Call this between transactions.

        It takes at most about as long as the caller has worked since the last call. Errors of the cluster are retried.
        """
        now_s = time.monotonic()
        if now_s >= self._due_s:
            logs = self._logs_of(task for task in self._logs if task not in running)
            try:
                is_current = self._follow_until(logs, now_s + min(now_s - self._called_s, _INTERVAL_S))
                self._due_s = now_s + _INTERVAL_S if is_current else now_s
            except (KafkaError, Unreachable, CorruptData) as error:
                logger.warning("standbys are not updated: %s; trying again in %.0f s", error, _RETRY_S)
                self._due_s = time.monotonic() + _RETRY_S
                self._reader.close()
                self._reader = self._new_reader()
                self._needs_check = True
        self._called_s = time.monotonic()

    def _follow_until(self, logs: Collection[Partition], deadline_s: float) -> bool:
        """Start and update standbys until a deadline, and return whether all have caught up."""
        for log in logs:
            if log not in self._standbys and time.monotonic() >= self._dropped_s.get(log, -math.inf) + _DROPPED_S:
                self._start([log], lambda: None)
                if time.monotonic() >= deadline_s:
                    return False
        while not self._read(logs):
            if time.monotonic() >= deadline_s:
                return False
        return True

    def keep(self, tasks: Collection[Partition]) -> None:
        """Turn the stores of committed tasks into standbys. The tasks must be closed next. This does no I/O."""
        states = self._engine.states()
        for log in self._logs_of(tasks):
            if (state := states.get(log)) is not None and (replica := state.as_replica()) is not None:
                store = StandbyStore(self._engine, *log, replica)
                self._standbys[log] = _Standby(store, state.offset, current_s=time.time())
                self._unidentified.add(log)

    def finish(self, logs: Collection[Partition], poll: Callable[[], None]) -> set[Partition]:
        """Read changelogs to their ends for a takeover, and return those that `hand_over` has.

        The tasks' previous owners must have stopped. `poll` is called often, and may raise.
        """
        self._check(logs)
        self._read_to_end(logs, poll, with_open=True)
        return self._standbys.keys() & logs

    def hand_over(self, log: Partition) -> Changelog:
        """Stop following a changelog, and return its state for a task."""
        standby = self._standbys.pop(log)
        return standby.store.hand_over(standby.offset)

    def close(self) -> None:
        self._reader.close()
        while self._standbys:
            self._standbys.popitem()[1].store.close()

    def _start(self, logs: Collection[Partition], poll: Callable[[], None]) -> None:
        """Create the standbys of these changelogs, from their snapshots if there are any."""
        fingerprints = partial(fetch_identities, self._connection)
        with BulkReader(self._connection) as reader:
            points = restore_points(reader, logs, self._snapshots, self._engine.shape, fingerprints) if logs else {}
        for log, (saved, start, _) in points.items():
            poll()
            store = StandbyStore(self._engine, *log)
            self._standbys[log] = _Standby(store, start, is_empty=saved is None)
            if saved is not None:
                self._unidentified.add(log)
                try:
                    store.replica.load_snapshot(saved)
                except StateMismatch as error:
                    self._drop(log, error.reason)
                except SpillCorrupt as error:
                    self._drop(log, str(error))

    def _read_to_end(self, logs: Collection[Partition], poll: Callable[[], None], *, with_open: bool) -> None:
        """Read up to the current end offsets. `with_open` also waits for the transactions that are open now."""
        starts = {log: self._standbys[log].offset for log in logs if log in self._standbys}
        with BulkReader(self._connection) as reader:
            ends = reader.offsets(starts, LATEST, with_open=with_open) if starts else {}
        total = sum(ends.values()) - sum(starts.values())
        with closing(RestoreDisplay()) as display:
            try:
                while left := self._left(ends):
                    self.progress = RestoreProgress(total - sum(left.values()), total)
                    display.show(self.progress)
                    poll()
                    self._read(left)
            finally:
                self.progress = None
        for log in self._standbys.keys() & logs:
            self._prepare(log)

    def _left(self, ends: dict[Partition, int]) -> dict[Partition, int]:
        """Return how many offsets each unfinished standby has to read."""
        offsets = {log: self._standbys[log].offset for log in ends if log in self._standbys}
        return {log: ends[log] - offset for log, offset in offsets.items() if offset < ends[log]}

    def _read(self, logs: Collection[Partition]) -> bool:
        """Fetch and apply records once, and return whether these changelogs have no more."""
        self._identify()
        self._drop_outdated(logs)
        reader = self._reader
        offsets = {log: self._standbys[log].offset for log in logs if log in self._standbys}
        reader.forget(reader.positions.keys() - offsets)
        reader.seek(dict(offsets.items() - reader.positions.items()))
        fetched_s = time.time()
        try:
            parts = reader.read_current(_FETCH_WAIT_MS / 1000) if offsets else []
        except OffsetOutOfRange as gone:
            self._drop(gone.key, f"its changelog has no offset {gone.offset}")
            return False
        if self._interruptions != reader.interruptions:
            self._interruptions = reader.interruptions
            self._needs_check = True
            reader.forget(offsets)  # so that `drained` shows when the brokers respond again
            return False
        if self._needs_check and (parts or reader.drained()):
            self._check(list(self._standbys))
            self._needs_check = False
        for part in parts:
            self._apply(part)
        for log in reader.drained() & self._standbys.keys():
            self._standbys[log].current_s = fetched_s
            self._prepare(log)
        return offsets.keys() <= reader.drained()

    def _apply(self, part: FetchedPartition) -> None:
        """Apply fetched records to their standby, unless it was dropped."""
        log = part.topic, part.partition
        if (standby := self._standbys.get(log)) is None:
            return
        has_schemas = part.topic in self._engine.formats.restored_with_schemas
        try:
            for piece in pieces(part, BATCH_RECORDS) if part.batches else ():
                standby.store.apply(*decoded(piece, has_schemas=has_schemas))
                standby.is_empty = standby.is_prepared = False
        except StateMismatch as error:
            self._drop(log, error.reason)
            return
        standby.offset = part.next_position
        standby.last = identity_at(part, part.next_position - 1)

    def _prepare(self, log: Partition) -> None:
        """Build a standby's indexes and check its types, so that a takeover need not. Drop it on a mismatch."""
        standby = self._standbys[log]
        if not standby.is_prepared:
            standby.is_prepared = True
            try:
                standby.store.replica.prepare()
            except StateMismatch as error:
                self._drop(log, error.reason)

    def _identify(self) -> None:
        """Look up the last record of each standby that began with a snapshot or a task's store."""
        offsets = {log: self._standbys[log].offset for log in self._unidentified & self._standbys.keys()}
        if wanted := {log: offset - 1 for log, offset in offsets.items() if offset}:
            for log, record in fetch_identities(self._connection, wanted).items():
                self._standbys[log].last = record
        self._unidentified.clear()

    def _check(self, logs: Collection[Partition]) -> None:
        """Drop the standbys whose records the changelogs may have lost, such as after a restore from a backup."""
        self._identify()
        self._drop_outdated(logs)
        positions = {}
        for log in self._standbys.keys() & logs:
            standby = self._standbys[log]
            topic_id = topic_id_text(self._snapshots.topic_ids[log])
            positions[log] = ReaderPosition(standby.offset, topic_id, *standby.last or (NO_EPOCH, ""))
        for log, check in check_positions(self._connection, positions).items():
            if not check.is_same:
                self._drop(log, "its changelog has lost records, or was created again")
            elif not (check.is_confirmed or self._standbys[log].is_empty):
                self._drop(log, "its last record cannot be verified against the changelog")

    def _drop_outdated(self, logs: Collection[Partition]) -> None:
        """Drop the standbys that are so far behind that compaction may have removed tombstones which they lack."""
        now_s = time.time()
        for log in self._standbys.keys() & logs:
            gap_s = now_s - (self._standbys[log].current_s or now_s)
            # Allow only half the retention time, in case the brokers' clocks differ.
            if gap_s > _SAFE_GAP_S and 2000 * gap_s > self._tombstones_ms(log[0]):
                self._drop(log, f"it is {gap_s:.0f} s behind, which is too long for the topic's delete.retention.ms")

    def _drop(self, log: Partition, reason: str) -> None:
        logger.warning("the standby of %s-%d is dropped, because %s", *log, reason)
        self._dropped_s[log] = time.monotonic()
        self._standbys.pop(log).store.close()
