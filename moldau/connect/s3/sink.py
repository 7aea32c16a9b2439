"""Writes each record to S3 exactly once, with the settings and object names of Confluent's connector.

`put` only buffers. `tick` and `flush` send the requests, and the worker repeats them while the store is unavailable.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from importlib.util import find_spec
from types import NoneType
from typing import TYPE_CHECKING
from urllib.parse import unquote

import msgspec

from moldau.connect.batching import BatchingSink
from moldau.connect.columnar.lake_records import CaptureWarning, LakeRecords, LakeSink, split_problem
from moldau.connect.columnar.records import ColumnRecords
from moldau.connect.connector import BadRecords
from moldau.connect.fingerprinting import FingerprintingSink, LastRecord
from moldau.connect.record_groups import by_origin, values_of
from moldau.connect.records import Offsets, SinkRecord, TopicPartition
from moldau.connect.runtime.sink.declarations import is_captured
from moldau.connect.s3.commits import RECORD, Commit, PartitionCommits
from moldau.connect.s3.formats import Bytes, FileFormat, JsonLines
from moldau.connect.s3.paths import Paths, escaped, joined
from moldau.connect.s3.settings import S3Settings
from moldau.connect.s3.workers import Workers
from moldau.connect.s3.writer import PartitionWriter, Run, longest_open_ms
from moldau.connect.settings import BadSettings
from moldau.connect.transforms.data import parsed
from moldau.core.base.errors import MoldauError
from moldau.core.base.extras import install_command

if TYPE_CHECKING:
    from moldau.connect.s3.bucket import Bucket
    from moldau.connect.s3.stable_columns import StableColumns

logger = logging.getLogger("moldau.connect")

_TOMBSTONE = "the record is a tombstone; set behavior.on.null.values to ignore or write"
_FITTING_ROUNDS = 5  # A round can store the types of new fields, with which other records of the batch then conflict.


class S3Sink(S3Settings, BatchingSink, FingerprintingSink, LakeSink):
    """Writes records to S3 or a compatible store as JSON lines, Parquet, Avro or bytes."""

    exact_numbers = True
    clock: Callable[[], float] = staticmethod(time.time)

    _pools: tuple[Workers, ...] = ()
    _stable: StableColumns | None = None
    _capture_warning: CaptureWarning | None = None

    @property
    def commit_delay_ms(self) -> int:
        return longest_open_ms(self)

    @property
    def _has_plain_events(self) -> bool:
        """Whether the format stores change events as they are, like the file sink. Parquet has a history instead."""
        return self.format in ("JsonFormat", "AvroFormat")

    def check(self) -> None:
        super().check()
        for package in ["obstore", *["pyarrow"] * ("ParquetFormat" in self.formats.values())]:
            if find_spec(package) is None:
                raise BadSettings({"connector.class": f"S3Sink needs {package}: {install_command('parquet')}"})
        self._paths = Paths(self)
        self._directory = joined(self.commits_dir, self.topics_dir, escaped(self.name))

    def start(self) -> None:
        self._bucket = self.open_bucket()
        self._formats = {part: self._format(name) for part, name in self.formats.items()}
        self._writers: dict[TopicPartition, PartitionWriter] = {}
        self._counting = threading.Lock()
        self._is_healthy = True
        # Use two pools to avoid a deadlock: each partition's job waits for the jobs that upload its objects.
        self._pools = self._by_partition, self._by_object = Workers(self.threads), Workers(self.threads)
        if self.formats == {"values": "ParquetFormat"} and self._paths.takes_columns:
            from moldau.connect.columnar.json_columns import JsonColumns

            self.json_columns = JsonColumns()
        if self.format == "ParquetFormat" and self.stable_columns:
            from moldau.connect.s3.stable_columns import StableColumns

            self._stable = StableColumns(self, self._bucket, self._directory)
            self.lake = LakeRecords(self._stable, self.counts, skips_tombstones=self.null_values != "write")
            self.typed_topics = self._stable.topics
            self.views = self.lake.views
        elif self.format == "ParquetFormat":
            self._capture_warning = CaptureWarning(self.name)
        self.omits_placeholders = self._has_plain_events

    def open_bucket(self) -> Bucket:
        from moldau.connect.s3.bucket import open_bucket

        return open_bucket(self)

    def _format(self, name: str) -> FileFormat:
        if name == "ParquetFormat":
            from moldau.connect.s3.parquet import Parquet

            return Parquet(self)
        if name == "AvroFormat":
            from moldau.connect.s3.avro import Avro

            return Avro(self)
        return JsonLines(self) if name == "JsonFormat" else Bytes(self)

    def open(self, partitions: Sequence[TopicPartition]) -> Offsets:
        """Claim the assigned partitions in the bucket, and return their stored offsets."""
        for place, commits in zip(partitions, self._by_partition.map(self._claim, partitions), strict=True):
            self._writers[place] = PartitionWriter(place, commits, self, self._paths, self._formats)
        if self._stable is not None:
            records = {place: self._writers[place].commits.record for place in partitions}
            used = {place.topic for place, record in records.items() if record.objects or record.last_record}
            for topic in sorted({place.topic for place in partitions}):
                self._stable.open(topic, has_commits=topic in used)
        return {place: offset for place in partitions if (offset := self._writers[place].stored) is not None}

    def stored_records(self) -> Mapping[TopicPartition, LastRecord]:
        return {place: last for place, writer in self._writers.items() if (last := writer.commits.last_record)}

    def takes_repeated_rows(self, topic: str) -> bool:
        return self.lake is not None and self.lake.keeps_history(topic)

    def keeps_history(self, topic: str) -> bool:
        del topic
        return self._has_plain_events and not self._paths.needs_fields  # A truncate event has no row to give a path.

    def differences(self) -> str:
        if self.lake is None or self._stable is None:
            return ""
        return self.lake.problem or split_problem(self._stable.split_columns(), self.accepted_columns)

    def mark_lost(self, offsets: Offsets) -> None:
        for place, offset in offsets.items():
            self._writers[place].commits.mark_lost(offset)

    def _claim(self, place: TopicPartition) -> PartitionCommits:
        """Become the only task that may commit a partition's files to the bucket. This fences other tasks."""
        directory = f"{self._directory}/{escaped(place.topic, 249)}/{place.partition}"
        commits = PartitionCommits(self._bucket, directory, self._by_object, conditional=self.conditional)
        commits.claim(self.topic_ids.get(place.topic), lambda offset: self.require_new_topic(place, offset))
        return commits

    def change_offsets(self, offsets: Mapping[TopicPartition, int | None] | None) -> None:
        """Change the committed offsets that are stored in the bucket. None resets the offsets of all partitions."""
        if offsets is None:
            keys = [key[len(self._directory) + 1 :].split("/") for key in self._bucket.keys(self._directory)]
            offsets = {TopicPartition(unquote(key[0]), int(key[1])): None for key in keys if key[2:] == [RECORD]}
        self._by_partition.map(lambda change: self._claim(change[0]).alter(change[1]), list(offsets.items()))

    def put(self, records: Sequence[SinkRecord]) -> None:
        """Buffer the records. If some cannot be written, raise BadRecords and buffer nothing."""
        now_ms = int(self.clock() * 1000)
        if self._capture_warning is not None:
            self._capture_warning.check(records)
        if self.lake is not None and self.lake.applies(records):
            prepared = self.lake.prepared(records)
            try:
                self._buffer(self._settled_plan(list(prepared.values()), now_ms), now_ms)
            except BadRecords as bad:
                indexes = list(prepared)
                raise BadRecords({indexes[index]: why for index, why in bad.reasons.items()}) from None
            return
        if isinstance(records, ColumnRecords):
            plans = {
                place: self._writers[place].plan_column(column, now_ms) for place, column in records.columns.items()
            }
            if all(plans.values()) and not (self._stable and self._stable.settle(plans)):
                self._buffer(plans, now_ms)
                return
            if self.json_columns is not None:
                self.json_columns.note_unused()
        self._buffer(self._settled_plan(records, now_ms), now_ms)

    def _settled_plan(self, records: Sequence[SinkRecord], now_ms: int) -> dict[TopicPartition, list[Run]]:
        """Encode the records with their topics' stored column types, if they have any."""
        plans = self._plan(records, now_ms)
        for _ in range(_FITTING_ROUNDS):
            if self._stable is None or not (conflicts := self._stable.settle(plans)):
                break
            records = self._stable.fitted(records, conflicts)
            plans = self._plan(records, now_ms)
        if self.null_values != "write" and (tombstones := values_of(records).count(None)):
            self.counts["ignored_tombstones"] += tombstones
        return plans

    def _skips(self, tombstone: SinkRecord) -> bool:
        """Return whether to skip a tombstone. A captured table's tombstone only repeats the delete event before it."""
        if self.sets_null_values:
            return self.null_values == "ignore"
        return self.follows_declarations and self._has_plain_events and self.keeps_envelopes and is_captured(tombstone)

    def _plan(self, records: Sequence[SinkRecord], now_ms: int) -> dict[TopicPartition, list[Run]]:
        """Encode the records of each partition. Raise BadRecords if some cannot be written."""
        classes = set(map(type, values_of(records)))
        if msgspec.Raw in classes:
            records = [msgspec.structs.replace(record, value=parsed(record.value)) for record in records]
            classes = set(map(type, values_of(records)))
        reasons: dict[int, str] = {}  # keyed by id(record)
        kept = records
        if NoneType in classes and self.null_values != "write":
            kept = [record for record in records if record.value is not None]
            reasons = {id(record): _TOMBSTONE for record in records if record.value is None and not self._skips(record)}
        groups = by_origin(kept)

        def reject(record: SinkRecord, why: str) -> None:
            reasons[id(record)] = why

        plans = {place: self._writers[place].plan(group, now_ms, reject) for place, group in groups.items()}
        if reasons:
            raise BadRecords(
                {index: reasons[id(record)] for index, record in enumerate(records) if id(record) in reasons}
            )
        return plans

    def _buffer(self, plans: Mapping[TopicPartition, list[Run]], now_ms: int) -> None:
        was_healthy = self._is_healthy
        self._is_healthy = False
        for place, runs in plans.items():
            writer = self._writers[place]
            writer.last_record = self.last_records.get(writer.place)
            for run in runs:
                writer.add(run, now_ms)
        self._keep_limits()
        self._is_healthy = was_healthy

    def _keep_limits(self) -> None:
        """Close the files of the largest partitions until the buffers are within their limits."""
        for measure, limit in (("size", self.buffer_bytes), ("open_files", self.open_files)):
            held = [(getattr(writer.buffer, measure), writer) for writer in self._writers.values()]
            total = sum(amount for amount, _ in held)
            for amount, writer in sorted(held, key=lambda pair: -pair[0]) if total > limit else ():
                writer.close_files()
                total -= amount
                if total <= limit:
                    break

    def tick(self) -> bool:
        """Close the files whose time is up, and store all closed files. Return whether any were stored."""
        now_s = self.clock()
        for writer in self._writers.values():
            if writer.buffer.due_s <= now_s:
                writer.close_files()
        return self._store()

    def flush(self, written: Offsets) -> Offsets:
        """Store the closed files, and return the offsets that are safe to commit."""
        writers = {place: self._writers[place] for place in written}
        for place, writer in writers.items():
            if (last := self.last_read.get(place)) is not None and last.offset + 1 == written[place]:
                writer.last_record = last
            writer.skip_to(written[place])
            if self.draining:
                writer.close_files()
        self._store()
        return {
            place: min(writer.stored, written[place]) for place, writer in writers.items() if writer.stored is not None
        }

    def _store(self) -> bool:
        """Upload and commit the closed files of all partitions. Return whether there was anything to store."""
        self.gauges["buffered_bytes"] = sum(writer.buffer.size for writer in self._writers.values())
        self.gauges["open_files"] = sum(writer.buffer.open_files for writer in self._writers.values())
        due = [writer for writer in self._writers.values() if writer.has_closed_files]
        self._is_healthy = False
        self._by_partition.map(lambda writer: writer.store(self._count), due)
        self._is_healthy = True
        return bool(due)

    def _count(self, commit: Commit) -> None:
        """Add a commit's objects to the metrics."""
        objects = commit.record.objects if commit.record else ()
        with self._counting:
            self.counts["objects"] += len(objects)
            self.counts["object_bytes"] += sum(staged.size for staged in objects)

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        """Release the partitions, and try to store their buffered records first.

        After a task has failed, records can still be in the buffers. The next task could normally read these records
        again. But if the topic was deleted, the buffers hold the only copy.
        """
        for writer in [self._writers.pop(place) for place in partitions if place in self._writers]:
            if self._is_healthy:  # Store nothing if an earlier request or `put` failed partway.
                try:
                    writer.close_files()
                    writer.store(self._count)
                except MoldauError as error:
                    self._is_healthy = False
                    logger.info("%s leaves its buffered records to the next task: %s", self.name, error)

    def stop(self) -> None:
        for pool in self._pools:
            pool.close()
