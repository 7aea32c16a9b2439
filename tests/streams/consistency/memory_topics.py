"""The committed data that the processes of a simulation share: topics, offsets and snapshots."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from moldau.streams.editing.storage import TaskProgress
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.snapshot_file import LoadedSnapshot
from moldau.streams.testing import DriverRecord
from tests.streams.consistency.commits import Partition


class MemoryTopics:
    """Every topic has `partitions` partitions. A log has None in the place of a deleted record."""

    def __init__(self, partitions: int) -> None:
        self.partitions = partitions
        self.logs = defaultdict[Partition, list[DriverRecord | None]](list)
        self.progress = defaultdict[Partition, TaskProgress](lambda: TaskProgress(0, "", {}))
        self.snapshots: dict[Partition, LoadedSnapshot] = {}

    def places(self, topics: Iterable[str]) -> list[Partition]:
        return [(topic, partition) for topic in topics for partition in range(self.partitions)]

    def append(self, topic: str, record: DriverRecord) -> int:
        """Append a record, and return its offset."""
        log = self.logs[topic, record.partition]
        log.append(record)
        return len(log) - 1

    def ends(self, places: Iterable[Partition]) -> dict[Partition, int]:
        return {place: len(self.logs[place]) for place in places}

    def read(self, place: Partition, start: int = 0, stop: int | None = None) -> dict[int, DriverRecord]:
        return {offset: record for offset, record in enumerate(self.logs[place][start:stop], start) if record}

    def has_unread(self, topics: Iterable[str]) -> bool:
        return any(self.read(place, self.progress[place].offset) for place in self.places(topics))

    def replaced(self, place: Partition) -> list[int]:
        """Return the offsets of the records that a later record with the same key replaces."""
        records = self.read(place)
        newest = {record.key: offset for offset, record in records.items()}
        return [offset for offset, record in records.items() if offset < newest[record.key]]

    def delete(self, place: Partition, offsets: Iterable[int]) -> None:
        for offset in offsets:
            self.logs[place][offset] = None

    def changelog(self, place: Partition) -> Changelog:
        """Return the latest snapshot of a changelog partition, and the later records in two batches."""
        saved = self.snapshots.get(place)
        records = list(self.read(place, saved.offset if saved else 0).values())
        middle = len(records) // 2
        timed = [
            ([(record.key, record.value) for record in half], [record.timestamp for record in half])
            for half in (records[:middle], records[middle:])
            if half
        ]
        return Changelog(lambda: [pairs for pairs, _ in timed], len(self.logs[place]), saved, lambda: timed)
