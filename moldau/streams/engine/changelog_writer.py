"""Writes the changes of a store to its changelog partition."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from moldau.streams.engine.error_handling import BulkWriter, OffsetCallback, RecordWriter

_BULK_MIN = 8  # Fewer records than this are written faster one by one.


@dataclass(frozen=True)
class ChangelogWriter:
    """Writes records to one changelog partition, in bulk where that is possible."""

    topic: str
    partition: int
    write_one: RecordWriter
    write_many: BulkWriter | None

    def write(self, keys: Sequence[bytes], values: Sequence[bytes | None], reached: OffsetCallback | None) -> None:
        """Write a record for each key. `reached` is called with the offset of the last record."""
        topic, partition, last = self.topic, self.partition, len(keys) - 1
        written = 0
        if last >= _BULK_MIN and self.write_many:
            written = self.write_many(topic, keys[:-1], values[:-1], None, partition)
        for at in range(written, len(keys)):
            self.write_one(topic, keys[at], values[at], None, partition, None, reached if at == last else None)
