"""Decides which fetched records of one connector's topics may be fed to the engine. It does no I/O.

The gate releases records up to a target cut, and holds the later ones. The records between two commits at whole cuts
are called a step. The engine holds back its outputs in the commits inside a step.

With live input, the target is the newest cut whose records have all arrived, so a step takes one commit. A backlog or a
large transaction does not fit into memory. The target is then chosen first, and its records pass as they arrive.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from operator import attrgetter
from typing import NamedTuple

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.client.model import PartitionKey
from moldau.streams.columnar.batch_table import total_size

Offsets = Mapping[PartitionKey, int]


class GateCut(NamedTuple):
    """A cut's end offsets for the partitions of a gate, and whether it is between two database transactions."""

    ends: Offsets
    is_whole: bool

    def is_reached(self, offsets: Offsets) -> bool:
        return all(offsets.get(partition, -1) >= end for partition, end in self.ends.items())

    def exceeds(self, limits: Offsets) -> bool:
        return any(self.ends.get(partition, 0) > limit for partition, limit in limits.items())


class CutGate:
    """Holds fetched records until a cut covers them."""

    def __init__(self, start: Offsets, *, step_records: int, partition_bytes: int) -> None:
        """Create a gate for the partitions in `start`.

        Args:
            start: The end of the records that were fed before. No step can end at an earlier cut.
            step_records: A step spans several whole cuts only while it has at most this many offsets.
            partition_bytes: A partition that holds this many bytes is full, and should not be fetched.
        """
        self.partitions = start.keys()
        self.target: GateCut | None = None
        self.upcoming: deque[GateCut] = deque()  # the known cuts after the target
        self._start = GateCut(start, is_whole=False)
        self._step_records = step_records
        self._partition_bytes = partition_bytes
        self._step_start = sum(start.values())
        self._is_target_committed = False
        self._is_step_split = False  # whether a commit has fallen inside the current step
        self._held: dict[PartitionKey, deque[FetchedPartition]] = {}
        self._held_bytes: Counter[PartitionKey] = Counter()

    @property
    def positions(self) -> dict[PartitionKey, int]:
        """The first held offset of each partition that has held records."""
        return {partition: parts[0].position for partition, parts in self._held.items()}

    @property
    def full(self) -> set[PartitionKey]:
        return {partition for partition in self._held if self._held_bytes[partition] >= self._partition_bytes}

    @property
    def awaits_commit(self) -> bool:
        """Whether the next step must wait for a commit at the target. Otherwise the outputs might never be written."""
        return self.target is not None and self.target.is_whole and not self._is_target_committed

    @property
    def is_inside_transaction(self) -> bool:
        return self.target is not None and not self.target.is_whole

    def add_cut(self, cut: GateCut) -> None:
        """Add the next cut of the cut topic."""
        # Offsets go back if a restore or a failover has lost records. The cuts with these records cannot be reached.
        while self.upcoming and not self.upcoming[-1].is_reached(cut.ends):
            self.upcoming.pop()
        if self.target is not None and not self.target.is_reached(cut.ends):
            self.target = None
        previous = self.upcoming[-1] if self.upcoming else self.target
        if previous is not None and previous.is_whole and previous.ends == cut.ends:
            return  # only other tables have changed
        self.upcoming.append(GateCut(cut.ends, cut.is_whole and self._start.is_reached(cut.ends)))

    def hold(self, part: FetchedPartition) -> None:
        self._held.setdefault(part[:2], deque()).append(part)
        self._held_bytes[part[:2]] += total_size(part.batches)

    def remove(self, partitions: Iterable[PartitionKey]) -> list[FetchedPartition]:
        """Remove and return all held records of these partitions."""
        parts: list[FetchedPartition] = []
        for partition in partitions:
            parts += self._held.pop(partition, ())
            del self._held_bytes[partition]
        return parts

    def advance(self, fetched: Offsets, limits: Offsets) -> None:
        """Choose a later target if possible. `fetched` says how far records have arrived. None follow `limits`."""
        if self.target is not None and self.target.exceeds(limits):
            self.target = self.target._replace(is_whole=False)
        if not self.upcoming or (self.awaits_commit and self._is_step_split):
            return
        count = self._next_whole(fetched, limits)
        if not count and not self.awaits_commit:
            count = self._next_partial(limits)
        for _ in range(count):
            self.target = self.upcoming.popleft()
            self._is_target_committed = False

    def _next_whole(self, fetched: Offsets, limits: Offsets) -> int:
        """Return how many cuts to advance to reach the best whole cut, or 0 if there is none yet."""
        can_wait = not self.full
        best = 0
        for count, cut in enumerate(self.upcoming, 1):
            if not cut.is_whole:
                continue
            is_large = sum(cut.ends.values()) - self._step_start > self._step_records
            if is_large and (best or self.awaits_commit):
                break
            if cut.exceeds(limits) or (can_wait and not cut.is_reached(fetched)):
                break
            best = count
        return best

    def _next_partial(self, limits: Offsets) -> int:
        """Return how many cuts precede the next one at which a step can end."""
        ends = (index for index, cut in enumerate(self.upcoming) if cut.is_whole and not cut.exceeds(limits))
        return next(ends, len(self.upcoming))

    def release(self) -> list[FetchedPartition]:
        """Remove and return the held records before the target, with the markers and aborted records after them."""
        ends = (self.target or self._start).ends
        released = []
        for partition, parts in sorted(self._held.items()):  # the session merges adjacent parts of a topic
            while parts and (part := _take_before(parts, ends[partition])):
                released.append(part)
                self._held_bytes[partition] -= total_size(part.batches)
            if not parts:
                del self._held[partition]
        return released

    def is_at_cut(self, fed: Offsets) -> bool:
        """Return whether the released records before `fed` are whole database transactions."""
        return self.target is not None and self.target.is_whole and self.target.is_reached(fed)

    def commit(self, fed: Offsets) -> bool:
        """Note a commit at these offsets, and return whether it is at a whole cut."""
        is_at_cut = self.is_at_cut(fed)
        self._is_target_committed = is_at_cut
        self._is_step_split = not is_at_cut
        if self.target is not None and is_at_cut:
            self._step_start = sum(self.target.ends.values())
        return is_at_cut


def _take_before(parts: deque[FetchedPartition], end: int) -> FetchedPartition | None:
    """Remove and return the batches of the first part that start before `end`. Return None if all are later."""
    part = parts[0]
    count = bisect_left(part.batches, end, key=attrgetter("base_offset"))
    if count == len(part.batches):
        return parts.popleft()
    offset = part.batches[count].base_offset
    if offset <= part.position:
        return None
    parts[0] = part._replace(position=offset, batches=part.batches[count:])
    return part._replace(next_position=offset, batches=part.batches[:count])
