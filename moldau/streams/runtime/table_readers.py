"""Makes sure that a join's tables are up to date before its stream records are processed.

This module reads the global tables, and holds back stream records until their tables have caught up.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition, OffsetOutOfRange
from moldau.client.consumer.fingerprints import fingerprint
from moldau.client.consumer.position_check import ReaderPosition, check_positions
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.streams.columnar.batch_table import total_size
from moldau.streams.columnar.records import columns
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.runtime.registry_gate import RegistryGate
from moldau.streams.runtime.state_restorer import pieces
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

_HELD_BYTES = 4 << 20  # pause fetching a partition when its held records exceed this size
_PIECE_RECORDS = 1 << 15
_LOAD_READ_S = 0.1
_RETRY_S = 0.2
_PARTITIONS_S = 30.0  # how often global tables are checked for added partitions


@dataclass(slots=True)
class TableEnds:
    """The table offsets that a join must wait for.

    They apply to the stream's records up to the offset `stream_end`. The field `offsets` holds the tables' end offsets,
    looked up after those records were written. It is None until that lookup.
    """

    stream_end: int
    offsets: dict[Partition, int] | None = None


class TableBarrier:
    """Holds back a stream's records until the joined tables have caught up.

    A table has caught up when it contains every row that existed when those records were fetched.

    `reader` fetches the records. For a stream that lags, one lookup of the tables' end offsets covers the whole
    backlog.
    """

    def __init__(self, connection: Connection, engine: StreamEngine, reader: BulkReader) -> None:
        self._tables = engine.join_tables
        self._reader = reader
        self._offsets = BulkReader(connection)  # a separate client, because `reader` always has a fetch in flight
        self._ends: dict[Partition, TableEnds] = {}
        self._held: dict[Partition, deque[tuple[FetchedPartition, TableEnds]]] = {}
        self._retry_s = 0.0

    @property
    def positions(self) -> dict[Partition, int]:
        """The offset of the first held record of each partition."""
        return {place: held[0][0].position for place, held in self._held.items()}

    def passed(self, fetched: Iterable[FetchedPartition]) -> list[FetchedPartition]:
        """Take newly fetched records, and release all records whose tables have caught up, including held ones."""
        passed = []
        for part in fetched:
            place = part[:2]
            if not self._tables.awaited(*place):
                passed.append(part)
                continue
            if place not in self._ends or self._ends[place].stream_end < part.next_position:
                self._ends[place] = TableEnds(max(part.end, part.next_position))
            self._held.setdefault(place, deque()).append((part, self._ends[place]))
        if self._held:
            self._look_up_ends()
            for place in list(self._held):
                passed += self._released(place)
        return passed

    def forget(self, places: Iterable[Partition]) -> None:
        """Discard the records that wait for joined tables in these partitions, and the related end offsets."""
        for place in places:
            self._held.pop(place, None)
            self._ends.pop(place, None)

    def close(self) -> None:
        self._offsets.close()

    def _look_up_ends(self) -> None:
        """Look up the tables' end offsets, if any records are still waiting for that lookup."""
        unknown = [(place, ends) for place, held in self._held.items() for _, ends in held if ends.offsets is None]
        if not unknown or time.monotonic() < self._retry_s:
            return
        wanted = {table for place, _ in unknown for table in self._tables.awaited(*place)}
        try:
            offsets = self._offsets.offsets(wanted, LATEST, refresh=self._retry_s != 0)
        except (KafkaError, Unreachable) as error:  # retry later; the table's reader reports permanent errors
            logger.debug("the end offsets of joined tables are unknown: %s", error)
            self._retry_s = time.monotonic() + _RETRY_S
            return
        self._retry_s = 0.0
        offsets = {table: min(end, self._reader.limits.get(table, end)) for table, end in offsets.items()}
        for _, ends in unknown:
            ends.offsets = offsets

    def _released(self, place: Partition) -> list[FetchedPartition]:
        """Remove and return a partition's held records whose tables have caught up. Pause or resume fetching it."""
        held = self._held[place]
        released = []
        while held and (ends := held[0][1].offsets) is not None and self._tables.have_rows(*place, ends):
            released.append(held.popleft()[0])
        if not held:
            del self._held[place]
            if place not in self._reader.positions:
                self._reader.seek({place: released[-1].next_position})
        elif sum(total_size(part.batches) for part, _ in held) > _HELD_BYTES:
            self._reader.forget([place])
        return released


class GlobalTableReader:
    """Feeds all partitions of the global tables' topics to the engine, outside the consumer group."""

    def __init__(self, connection: Connection, engine: StreamEngine, registry: RegistryGate) -> None:
        self._engine = engine
        self._registry = registry
        self._topics = engine.plan.global_topics
        self._connection = connection
        self._reader = BulkReader(connection)
        self._parts: deque[FetchedPartition] = deque()
        self._loaded: dict[Partition, ReaderPosition] = {}  # the position after the last record passed to the engine
        self._checked_interruptions = 0
        self._check_s = self._retry_s = 0.0

    def load(self, stopping: ShutdownFlag) -> None:
        """Read the topics up to their present ends, unless a stop is requested."""
        if not self._topics:
            return
        self._add_partitions()
        ends = self._reader.offsets(self._reader.positions, LATEST)
        while not stopping.is_requested:
            if not self._parts and all(self._reader.positions[place] >= end for place, end in ends.items()):
                logger.info("loaded the global tables %s", ", ".join(self._topics))
                return
            self.read(_LOAD_READ_S)
            self._engine.join_tables.commit()
            self._engine.memory.committed()
            self._engine.memory.enforce()

    def read(self, timeout_s: float = 0.0) -> None:
        """Pass the next fetched records of the global tables to the engine, and report the offsets reached."""
        if not self._topics:
            return
        if not self._parts:
            self._fetch(timeout_s)
        if self._parts:
            place = self._parts[0][:2]
            records = columns(self._parts[0])
            if not self._registry.admits(self._engine.formats.schema_ids(place[0], records)):
                return
            self._engine.join_tables.feed_global(*place, records)
            batches = self._parts.popleft().batches
            if len(records):
                offset = int(records.offsets[-1])
                epoch = next(batch.epoch for batch in batches if batch.next_offset > offset)
                digest = fingerprint(int(records.timestamps[-1]), records.keys[-1], records.values[-1])
                self._loaded[place] = ReaderPosition(offset + 1, epoch=epoch, fingerprint=digest)
        unread = {part[:2]: part.position for part in reversed(self._parts)}
        if self._checked_interruptions != self._reader.interruptions:
            # The connection was interrupted, so the topic may have lost rows that are already loaded. Report no
            # progress, which makes joins wait until this has been checked.
            unread = dict.fromkeys(self._reader.positions, -1)
        self._engine.join_tables.reached_global({**self._reader.positions, **unread})

    def close(self) -> None:
        self._reader.close()

    def _fetch(self, timeout_s: float) -> None:
        """Fetch more records. After an interruption, check that the topics still have the loaded rows."""
        if time.monotonic() >= self._check_s:
            try:
                self._add_partitions()
            except (KafkaError, Unreachable) as error:
                logger.debug("the partitions of global tables are unknown: %s", error)
        try:
            self._parts.extend(piece for part in self._reader.read(timeout_s) for piece in pieces(part, _PIECE_RECORDS))
        except OffsetOutOfRange as gone:
            starts = self._reader.offsets([gone.key], EARLIEST)
            if gone.offset >= starts[gone.key]:
                raise  # the log was truncated, as by a restore, so the next session must load the table again
            self._reader.seek(starts)
        if self._checked_interruptions != self._reader.interruptions:
            # Go back to just after the last record that was passed to the engine. The reader may have skipped later
            # offsets because their transaction was aborted. After a restore from a backup, those offsets can hold new
            # records.
            self._reader.seek({at: self._loaded.get(at, ReaderPosition(0)).offset for at in self._reader.positions})
            self._parts.clear()
            if time.monotonic() >= self._retry_s:
                self._check_history()

    def _check_history(self) -> None:
        """Raise KafkaError if a topic has lost a record that was already loaded, as after a restore from a backup."""
        try:
            self._reader.offsets(self._loaded, LATEST)  # fails at once during an outage, whereas the check would wait
            checks = check_positions(self._connection, self._loaded)
        except (KafkaError, Unreachable) as error:  # retry later; the reader reports permanent errors
            logger.debug("the last records of global tables are unknown: %s", error)
            self._retry_s = time.monotonic() + _RETRY_S
            return
        if lost := [place for place, check in checks.items() if not check.is_same]:
            reason = f"the topic of the global table {lost[0][0]} has lost rows, perhaps in a restore from a backup"
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, reason)
        self._checked_interruptions = self._reader.interruptions

    def _add_partitions(self) -> None:
        """Start reading any partitions of the global tables that are not being read yet."""
        self._check_s = time.monotonic() + _PARTITIONS_S
        places = [(topic, at) for topic in self._topics for at in range(self._reader.partitions(topic))]
        if new := [place for place in places if place not in self._reader.positions]:
            self._reader.seek(self._reader.offsets(new, EARLIEST))
