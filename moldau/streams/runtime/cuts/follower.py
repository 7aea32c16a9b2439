"""Follows one cut topic: fills its gate, pauses the partitions that are full, and notices when cuts stop coming."""

from __future__ import annotations

from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition
from moldau.client.cuts.format import decode_cut
from moldau.client.model import PartitionKey
from moldau.streams.runtime.config import StreamsConfig
from moldau.streams.runtime.cuts.gate import CutGate, Offsets
from moldau.streams.runtime.cuts.lookup import CutTopic

# The partitions of a gate share this part of the state's memory budget, within the limits below. Each may hold its
# share, and one more fetch of the same size.
_MEMORY_SHARE = 32
_PARTITION_BYTES_MIN = 64 << 10
_PARTITION_BYTES_MAX = 4 << 20
_CUT_FETCH_BYTES = 256 << 10
_UPCOMING_MAX = 2000  # the cut topic is not fetched while this many cuts wait
_NEW_LEADER_MS = 1000  # a new leader may briefly report a high watermark that is too low


class CutFollower:
    """Reads a cut topic with the session's reader, so that a cut arrives in the same response as its records."""

    def __init__(self, topic: CutTopic, offset: int, fed: Offsets, reader: BulkReader, options: StreamsConfig) -> None:
        """Start reading `topic` at `offset`. `fed` has the position of each partition to gate."""
        self.topic = topic
        self.cut_partition = topic.name, 0
        self.sources = {source for source, _ in fed}
        self.next_offset = offset
        self.newest_ms = 0  # the timestamp of the last cut that was read
        self.is_outdated = False  # whether the connector has added or dropped one of the program's source topics
        self.is_rereading = False  # whether the last cut says that a table must be read again
        self._awaits_rereads = options.awaits_rereads
        self.stalled_since_ms: int | None = None  # since when the gate has waited without any progress
        share = options.memory_bytes // _MEMORY_SHARE // len(fed)
        partition_bytes = min(max(share, _PARTITION_BYTES_MIN), _PARTITION_BYTES_MAX)
        # A position after the newest cut has only passed markers, or records that get no cut.
        newest = topic.for_gate(topic.newest.cut, fed).ends
        start = {partition: min(position, newest[partition]) for partition, position in fed.items()}
        self.gate = CutGate(start, step_records=options.cut_step_records, partition_bytes=partition_bytes)
        self._reader = reader
        self._interruptions = reader.interruptions
        self._paused: dict[PartitionKey, int] = {}  # the offsets at which fetching will resume
        self._uncovered_since_ms: dict[tuple[PartitionKey, int], int] = {}  # by partition and first held offset
        reader.fetch_sizes.update(dict.fromkeys(fed, partition_bytes))
        reader.fetch_sizes[self.cut_partition] = _CUT_FETCH_BYTES
        reader.seek({self.cut_partition: offset})

    @property
    def fetched(self) -> Offsets:
        return {**self._reader.positions, **self._paused}

    @property
    def has_unread(self) -> bool:
        """Whether records are held, or the cut topic may have cuts that were not applied."""
        return bool(self.gate.positions or self.gate.upcoming) or self.cut_partition not in self._reader.drained()

    def add_cuts(self, part: FetchedPartition) -> None:
        """Add the fetched records of the cut topic to the gate."""
        self.next_offset = part.next_position
        sources = self.topic.sources
        for record in part.records():
            cut = decode_cut(record.value)
            self.is_rereading = cut.rereading
            if cut.rereading and self._awaits_rereads:
                cut.whole = False
            if record.offset > self.topic.newest.offset and self.topic.sources_in(cut) != sources:
                self.is_outdated = True
            if not self.is_outdated:
                self.gate.add_cut(self.topic.for_gate(cut, self.gate.partitions))
            self.newest_ms = record.timestamp

    def release(self, now_ms: int) -> list[FetchedPartition]:
        """Return the held records that may be fed now."""
        gate = self.gate
        fetched = self.fetched
        target = gate.target
        # The session stops reading a partition while the engine finishes a step. The next step must not begin yet.
        is_engine_ready = gate.partitions <= fetched.keys()
        if is_engine_ready:
            gate.advance(fetched, self._reader.limits)
        released = gate.release()
        self._pause_full_partitions()

        held = gate.positions
        has_progress = bool(released) or gate.target is not target or not is_engine_ready
        if has_progress or (not held and not gate.upcoming and gate.is_at_cut(fetched)):
            self.stalled_since_ms = None
        elif self.stalled_since_ms is None:
            self.stalled_since_ms = now_ms
        is_interrupted = self._interruptions != self._reader.interruptions
        self._interruptions = self._reader.interruptions
        uncovered = () if gate.upcoming or is_interrupted else held.items()
        self._uncovered_since_ms = {first: self._uncovered_since_ms.get(first, now_ms) for first in uncovered}
        return released

    def topic_without_cut(self) -> str | None:
        """Return a topic that has a record for which no cut will come, or None.

        A cut is written before its records are committed. It is therefore below any high watermark of the cut topic
        that was requested after one of these records had arrived.
        """
        for ((topic, _), _), since_ms in self._uncovered_since_ms.items():
            if self._reader.has_caught_up(self.cut_partition, since_ms + _NEW_LEADER_MS):
                return topic
        return None

    def forget(self, partitions: set[PartitionKey]) -> None:
        """Discard the held records of partitions that the session has stopped reading."""
        self.gate.remove(partitions)
        for partition in partitions:
            self._paused.pop(partition, None)

    def close(self) -> list[FetchedPartition]:
        """Stop reading the cut topic, resume all other partitions, and return their held records."""
        self._reader.seek(self._paused)
        self._reader.forget([self.cut_partition])
        for partition in (*self.gate.partitions, self.cut_partition):
            del self._reader.fetch_sizes[partition]
        return self.gate.remove(self.gate.partitions)

    def _pause_full_partitions(self) -> None:
        full = self.gate.full
        if len(self.gate.upcoming) >= _UPCOMING_MAX:
            full.add(self.cut_partition)
        for partition in full - self._paused.keys():
            self._paused[partition] = self._reader.positions[partition]
            self._reader.forget([partition])
        for partition in self._paused.keys() - full:
            self._reader.seek({partition: self._paused.pop(partition)})
