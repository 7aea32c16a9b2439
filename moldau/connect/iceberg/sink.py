"""Appends each record to an Iceberg table exactly once.

`put` buffers rows. `tick` and `flush` write and commit them, and the worker repeats these calls during an outage.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from importlib.util import find_spec
from typing import TYPE_CHECKING

from moldau.connect.batching import BatchingSink
from moldau.connect.columnar.lake_records import LakeSink
from moldau.connect.columnar.records import ColumnRecords
from moldau.connect.fingerprinting import FingerprintingSink, LastRecord
from moldau.connect.iceberg.settings import IcebergSettings
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.settings import BadSettings
from moldau.core.base.errors import MoldauError
from moldau.core.base.extras import install_command

if TYPE_CHECKING:
    from moldau.connect.iceberg.writer import TableWriter

logger = logging.getLogger("moldau.connect")


class IcebergSink(IcebergSettings, BatchingSink, FingerprintingSink, LakeSink):
    """Appends records to an Apache Iceberg table, exactly once."""

    exact_numbers = True
    reads_log_keys = True
    restores_types = True
    clock: Callable[[], float] = staticmethod(time.time)

    _writer: TableWriter

    @property
    def commit_delay_ms(self) -> int:
        return self.commit_ms

    def check(self) -> None:
        super().check()
        for package in ("pyiceberg", "pyiceberg_core", "pyarrow", "sqlalchemy"):
            if find_spec(package) is None:
                raise BadSettings({"connector.class": f"IcebergSink needs {package}: {install_command('iceberg')}"})

    def start(self) -> None:
        from moldau.connect.columnar.json_columns import JsonColumns
        from moldau.connect.iceberg.writer import TableWriter

        self._writer = TableWriter(self, self.clock, has_marks=self.handles_revisions)
        self.json_columns = JsonColumns()
        self.lake = self._writer.lake
        self.views = self.lake.views if self.lake else None

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        """Return the table's offsets. A topic that was created again is read from its beginning."""
        self._writer.restart(self.topic_ids)
        for place in partitions:
            position = self._writer.positions.get(place)
            if position is None or position.offset is None:
                continue
            if position.topic_id and self.topic_ids.get(place.topic) not in (None, position.topic_id):
                self.require_new_topic(place, position.offset)
                logger.warning("%s: topic %s was created again; its records are appended", self.name, place.topic)
                self._writer.resume(place, 0, None)
            else:
                self._writer.resume(place, position.offset, position.last)
        return dict(self._writer.stored)

    def stored_records(self) -> Mapping[TopicPartition, LastRecord]:
        return {place: progress.last for place, progress in self._writer.progress.items() if progress.last}

    def differences(self) -> str:
        return (
            self._writer.revision_problem
            or (self.lake.problem if self.lake else "")
            or self._writer.find_type_problem()
        )

    def takes_repeated_rows(self, topic: str) -> bool:
        return self.lake is not None and self.lake.keeps_history(topic)

    def mark_lost(self, offsets: Offsets) -> None:
        self._writer.mark_lost(offsets)

    def change_offsets(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        self._writer.change_offsets(offsets)

    def put(self, records: Sequence[SinkRecord]) -> None:
        """Buffer the records. If some cannot be written, raise BadRecords and buffer nothing."""
        if isinstance(records, ColumnRecords) and self.json_columns is not None:
            if self._writer.add_columns(records, self.last_records):
                return
            self.json_columns.note_unused()
        self._writer.add(records, self.last_records)

    def tick(self) -> bool:
        """Commit the buffer if it is old or full, and return whether it was."""
        is_due = self._writer.is_due
        if is_due:
            self._writer.commit()
        return is_due

    def flush(self, written: Offsets) -> Offsets:
        """Commit the buffer if the task is draining, and return the offsets that the table has."""
        for place, offset in written.items():
            self._writer.advance(place, offset, self.last_read.get(place))
        if self.draining:
            self._writer.commit()
        stored = self._writer.stored
        return {place: min(stored[place], offset) for place, offset in written.items() if place in stored}

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        """Try to commit what a failed task has buffered. If the topic was deleted, the buffer has the only copy."""
        del partitions  # A rebalance always revokes all partitions.
        try:
            if not self._writer.has_failed:
                self._writer.commit()
        except MoldauError as error:
            logger.info("%s leaves its buffered records to the next task: %s", self.name, error)
        self._writer.clear()

    def stop(self) -> None:
        if hasattr(self, "_writer"):
            self._writer.close()
