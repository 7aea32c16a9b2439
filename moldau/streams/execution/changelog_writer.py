"""Writes the changes of a store to its changelog partition."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.streams.columnar.binary import ByteStrings, as_list, count_of
from moldau.streams.execution.error_handling import OffsetCallback, RecordWriter

# Writes the first records of a changelog faster than a `RecordWriter`, and returns their number. It takes the topic,
# the partition, and the arguments of `ChangelogWriter.write`.
BulkChangeWriter = Callable[[str, int, ByteStrings, ByteStrings, OffsetCallback | None], int]


@dataclass(frozen=True)
class ChangelogWriter:
    """Writes records to one changelog partition, in bulk where that is possible. Nothing else may write to it."""

    topic: str
    partition: int
    write_one: RecordWriter
    write_changes: BulkChangeWriter | None

    def write(self, keys: ByteStrings, values: ByteStrings, reached: OffsetCallback | None) -> int:
        """Write a record for each key, and return their number. `reached` gets the offset of the last record."""
        count = count_of(keys)
        written = 0
        if count and self.write_changes:
            written = self.write_changes(self.topic, self.partition, keys, values, reached)
        if written < count:
            keys = as_list(keys)
            values = as_list(values)
            for at in range(written, count):
                callback = reached if at == count - 1 else None
                self.write_one(self.topic, keys[at], values[at], None, self.partition, None, callback)
        return count
