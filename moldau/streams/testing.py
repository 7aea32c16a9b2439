"""Defines `TestDriver`, which runs a program on the real engine with in-memory topics and a test clock."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
import weakref
from collections.abc import Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import chain
from typing import Any, NamedTuple

import msgspec
import numpy as np

from moldau.core.base.decoding import described
from moldau.core.protocol.partitioner import partition_of
from moldau.serialization.changes.column_types import UNKNOWN_TYPE
from moldau.serialization.schema_cache import wait_for_registry
from moldau.serialization.structs.memory_registry import memory_cache
from moldau.serialization.structs.registry import StructRegistry
from moldau.streams.app import App
from moldau.streams.columnar.headers import pack_headers, unpack_headers
from moldau.streams.columnar.row_formats import row_format
from moldau.streams.columnar.serde import ValueSerde, schema_id, to_json
from moldau.streams.columnar.struct_mirror import StructMirror
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.time_rules import with_defaults
from moldau.streams.dsl.topology import JSON, REGISTRY_FORMATS
from moldau.streams.dsl.values.schema import value_type
from moldau.streams.dsl.windows import milliseconds
from moldau.streams.editing.decision import OnEdit
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.editing.manifest import Manifest
from moldau.streams.editing.memory_storage import MemoryStorage, record_columns
from moldau.streams.editing.replay import ReplayResources
from moldau.streams.editing.storage import TaskProgress
from moldau.streams.engine.engine import StreamEngine
from moldau.streams.engine.frontiers import Frontiers
from moldau.streams.engine.topic_formats import SchemaIds, TopicFormats, ValueEncoder
from moldau.streams.execution.error_handling import Headers, OffsetCallback
from moldau.streams.execution.stream_time import ClockMode, EngineClock
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.runtime.config import DEAD_LETTER_TIME, StreamsConfig
from moldau.streams.state.changelog import Changelog
from moldau.streams.state.memory_budget import MEMORY_BYTES, MemoryBudget
from moldau.streams.state.snapshot_file import LoadedSnapshot

# A changelog is restored in several batches, as on a cluster. This tests that a later batch can overwrite or delete
# rows from an earlier one.
_RESTORE_BATCHES = 2

GivenHeaders = Mapping[str, str | bytes | None] | Sequence[tuple[str, str | bytes | None]]


class DriverRecord(NamedTuple):
    """A record that `TestDriver.read` returns.

    Attributes:
        key: The encoded key, or None.
        value: The encoded value, or None for a tombstone.
        timestamp: The record timestamp in epoch milliseconds.
        partition: The partition that the record was written to.
        headers: The headers, as pairs of name and value.
    """

    key: bytes | None
    value: bytes | None
    timestamp: int
    partition: int = 0
    headers: Sequence[tuple[str, str | bytes | None]] = ()

    def json(self) -> Any:
        """Return the value as plain JSON data, such as a dict, whatever the topic's format. A tombstone gives None."""
        return None if self.value is None else msgspec.json.decode(self.value)

    def decode(self, kind: Any) -> Any:
        """Return the value as an instance of a type, whatever the topic's format. A tombstone gives None.

        Args:
            kind: The type, such as a `msgspec.Struct`.
        """
        return None if self.value is None else ValueSerde(value_type(kind), is_external=True).decode([self.value])[0]


class FormattedRecord(DriverRecord):
    """A record of a topic whose format is not JSON."""

    formats: TopicFormats
    format: str
    written: Any  # the type that the program reads or writes

    def json(self) -> Any:
        """Decode the value from the topic's format, and return it as plain JSON data."""
        value = self.decode(self.written)
        rows = row_format(self.written)
        return msgspec.json.decode(to_json(value) if rows is None or value is None else rows.to_json(value))

    def decode(self, kind: Any) -> Any:
        if self.value is None:
            return None
        decoder = self.formats.decoder("", self.format, value_type(kind))
        if self.format in REGISTRY_FORMATS and (writer_id := schema_id(self.value)) is not None:
            _fetch(self.formats, {("", writer_id)})
        return decoder.decode([self.value])[0]


class TestDriver:
    """Runs a stream program in a test, with topics in memory and a clock that the test controls.

    It uses the same engine as a running program, but needs no broker. Schemas are registered in memory, whatever the
    program's registry settings say, and their compatibility is not checked.

    By default, the driver is more lenient about time than a cluster. It accepts record timestamps that are ahead of its
    clock, so you need not call `advance` first. The details depend on `now_ms`:

    - Without `now_ms`, any future timestamp is accepted, and an empty partition counts as idle at once.
    - With `now_ms`, each record may move the time forward by at most the `ahead` option of its stream.

    Args:
        app: The program. Add all its steps before you create the driver.
        partitions: The number of partitions of every topic.
        now_ms: The clock's initial time in epoch milliseconds. The default is 1,700,000,000,000.
        strict_clock: Whether to treat future timestamps and empty partitions as a cluster does.
        memory_bytes: The memory budget for state. State beyond the budget spills to a temporary directory. With 0, all
            state spills at each commit.

    Attributes:
        now_ms: The clock's current time in epoch milliseconds.

    Raises:
        ValueError: The program has no input, or its steps do not fit together.

    Example:
        >>> app = App("shop")
        >>> orders = app.stream("orders", value=Order)
        >>> hourly = orders.group_by("customer").window(tumbling(timedelta(hours=1)))
        >>> hourly.aggregate("hourly", cents=sum("cents")).to("hourly")
        >>> driver = TestDriver(app)
        >>> driver.send("orders", Order("ann", 250))
        >>> driver.read("hourly")  # the window is still open
        []
        >>> driver.advance(timedelta(hours=2))
        >>> [(record.json()["customer"], record.json()["cents"]) for record in driver.read("hourly")]
        [('ann', 250)]
    """

    __test__ = False  # not a test class for pytest

    def __init__(
        self,
        app: App,
        *,
        partitions: int = 1,
        now_ms: int | None = None,
        strict_clock: bool = False,
        memory_bytes: int = MEMORY_BYTES,
    ) -> None:
        self.now_ms = 1_700_000_000_000 if now_ms is None else now_ms
        if strict_clock:
            follows = ClockMode.NONE
        elif now_ms is None:
            follows = ClockMode.ALL
        else:
            follows = ClockMode.NEAR
        self._clock = EngineClock(follows=follows)
        self._registry: StructRegistry | None = None
        self._routes: set[str] = set()
        # Describes the program. It is computed only when a test first replaces the program with another version.
        self._manifest: Manifest | None = None
        self._settings = with_defaults(app.settings)
        self._use(app.plan())
        app.attach(lambda: self._engine)
        self._partitions = partitions
        self._topics: dict[str, list[list[DriverRecord]]] = {}
        self._positions: dict[tuple[str, int], int] = {}
        self._times: dict[tuple[str, int], str] = {}
        self._frontiers: dict[tuple[str, int], Frontiers] = {}
        # The read positions in topics that only earlier versions of the program used.
        self._unused_positions: dict[tuple[str, int], int] = {}
        # A test may write to a topic that is not an input of the program. This holds the ((topic, partition), offset)
        # of each such record.
        self._sent: set[tuple[tuple[str, int], int]] = set()
        self._read: dict[str, int] = {}
        self._order: dict[str, list[DriverRecord]] = {}
        self._saved: dict[tuple[str, int], LoadedSnapshot] = {}
        self._memory = MemoryBudget(memory_bytes)
        self._directory = ""  # the temporary directory for snapshots of spilled state
        self._start()

    @property
    def dropped(self) -> Mapping[str, int]:
        """The number of records dropped since the last start, by reason, such as "late" or "broken"."""
        return {reason: number for reason, number in self._engine.dropped.items() if number}

    def send(
        self,
        topic: str,
        value: Any,
        *,
        key: str | bytes | None = None,
        at: int | None = None,
        partition: int = -1,
        headers: GivenHeaders = (),
    ) -> None:
        """Write a record to a topic, and process all pending records.

        Args:
            topic: The name of the topic.
            value: The value, or None for a tombstone. Bytes are written as they are, and other values in the topic's
                format. A struct is written with its own schema. To test how the program reads old records, send an
                instance of an older version of the class.
            key: The record key. A string is written as UTF-8.
            at: The record timestamp in epoch milliseconds. The default is the clock's time.
            partition: The partition. By default, it is chosen by the key, and is 0 for a record without one.
            headers: The headers, as a mapping or as pairs.

        Raises:
            TaskFailed: A record cannot be processed, and its stream has neither `errors="skip"` nor `dead_letters`.
        """
        self.put(topic, value, key=key, at=at, partition=partition, headers=headers)
        self.run()

    def put(
        self,
        topic: str,
        value: Any,
        *,
        key: str | bytes | None = None,
        at: int | None = None,
        partition: int = -1,
        headers: GivenHeaders = (),
    ) -> None:
        """Write a record to a topic without processing it.

        The next `run`, `send` or `advance` processes all pending records as one batch.

        Args:
            topic: The name of the topic.
            value: The value, or None for a tombstone. Bytes are written as they are, and other values in the topic's
                format. A struct is written with its own schema. To test how the program reads old records, send an
                instance of an older version of the class.
            key: The record key. A string is written as UTF-8.
            at: The record timestamp in epoch milliseconds. The default is the clock's time.
            partition: The partition. By default, it is chosen by the key, and is 0 for a record without one.
            headers: The headers, as a mapping or as pairs.
        """
        data = value if value is None or isinstance(value, bytes) else self._encoded(topic, value)
        pairs: Headers = [*unpack_headers(pack_headers(headers.items() if isinstance(headers, Mapping) else headers))]
        self._write(topic, key.encode() if isinstance(key, str) else key, data, at, partition, pairs)
        if (topic, 0) not in self._positions:
            partition = self._order[topic][-1].partition
            self._sent.add(((topic, partition), len(self._log(topic)[partition]) - 1))

    def advance(self, time: timedelta) -> None:
        """Process the pending records, and then move the clock forward.

        This lets partitions become idle, so that windows close and timers fire.

        Args:
            time: How far to move the clock.

        Raises:
            TaskFailed: A record cannot be processed, and its stream has neither `errors="skip"` nor `dead_letters`.
            ValueError: The time is negative.
        """
        self.run()
        passed_ms = milliseconds(time, "time")
        self.now_ms += passed_ms
        if self._clock.followed_ms > 0:
            self._clock.followed_ms += passed_ms
        self.run()

    def run(self) -> None:
        """Process all pending records, and commit the results.

        Raises:
            TaskFailed: A record cannot be processed, and its stream has neither `errors="skip"` nor `dead_letters`.
        """
        self._clock.now_ms = self.now_ms
        while True:
            self._expect_repartitioned()
            worked = any([self._feed_topic(topic) for topic in self._inputs])  # noqa: C419 - feed every topic
            self._engine.reached(self._positions)
            self._engine.commit(self.now_ms)
            self._engine.committed()
            self._memory.enforce()
            for place in self._positions:
                self._times[place] = self._engine.times(*place)
                self._frontiers[place] = self._engine.frontiers(*place)
            self._clock.user_loop.wait()
            worked = worked or self._engine.has_more_work
            if not worked and all(
                position == len(self._log(topic)[partition]) for (topic, partition), position in self._positions.items()
            ):
                return

    def restart(self, app: App | None = None, *, rebuild: bool = False, keep_state: bool = False) -> None:
        """Simulate a restart of the program, or the start of its next version.

        State is restored from the changelogs, and from snapshots if `save` was called. Processing resumes at the
        committed offsets.

        Args:
            app: The edited program, with the same name. By default, the program stays the same.
            rebuild: Whether to recompute the state that the edits affect, and correct the outputs, like `moldau streams
                run --rebuild`.
            keep_state: Whether to keep the stored state even if it does not fully fit the edited program, like `moldau
                streams run --keep-state`.

        Raises:
            StateMismatch: The stored state does not fit the edited program, or cannot be rebuilt.
            TaskFailed: The rebuild cannot process a record.
            ValueError: The program has another name, or both `rebuild` and `keep_state` are set.
        """
        if app is not None or rebuild or keep_state:
            self._edit(self._plan if app is None else app.plan(), OnEdit.of(rebuild=rebuild, keep_state=keep_state))
        if app is not None:
            self._settings = with_defaults(app.settings)
            app.attach(lambda: self._engine)
        self._start()

    def close(self) -> None:
        """Finish the program's lifespan functions, and stop the event loop of its async functions."""
        self._clock.user_loop.close()

    def save(self) -> None:
        """Take snapshots of the state, from which later calls of `restart` restore it."""
        for place, state in self._engine.states().items():
            taken = state.snapshot()
            spilled = ""
            if taken.disk is not None:
                if not self._directory:
                    self._directory = tempfile.mkdtemp()
                    weakref.finalize(self, shutil.rmtree, self._directory, ignore_errors=True)
                spilled = os.path.join(tempfile.mkdtemp(dir=self._directory), "spilled")
                taken.disk.link(spilled)
            self._saved[place] = LoadedSnapshot(taken.offset, taken.times, list(taken.frames()), spilled)

    def read(self, topic: str) -> list[DriverRecord]:
        """Return a topic's new records since the last call, in the order of writing.

        Args:
            topic: The name of the topic. A topic that nothing has written to gives an empty list.
        """
        records = self._order.get(topic, [])
        begin = self._read.get(topic, 0)
        self._read[topic] = len(records)
        if topic not in self._declared:
            return records[begin:]
        form, value = self._declared[topic]
        formatted = [FormattedRecord(*record) for record in records[begin:]]
        for record in formatted:
            record.formats = self._formats
            record.format = form
            record.written = value.type
        return list(formatted)

    def _encoded(self, topic: str, value: Any) -> bytes:
        """Encode a value from the test in the format that the program declares for the topic."""
        if topic not in self._declared:
            return value.encode() if isinstance(value, str) else to_json(value)
        form, declared = self._declared[topic]
        # The format must be MessagePack, because that is the only non-JSON format that supports unions.
        if isinstance(value, dict) and declared.union:
            return msgspec.msgpack.encode(value)
        if isinstance(value, dict) and (rows := row_format(declared.type)) is not None:
            value = rows.row((value, UNKNOWN_TYPE))
        elif isinstance(value, dict):
            if declared.type is bytes:  # a table of change events declares no class for its records
                raise TypeError(
                    f"cannot write a dict to {topic} as {form}, because it has no schema: send the row as an "
                    "instance of its class, or None to delete it"
                )
            value = msgspec.convert(value, described(StructMirror(declared.type, is_read=True).struct))
        key = topic, type(value)
        if key not in self._encoders:
            self._encoders[key] = wait_for_registry(lambda: self._formats.new_encoder(topic, form, value_type(key[1])))
        return self._encoders[key](value)

    def _use(self, plan: ExecutionPlan) -> None:
        """Switch to a plan. Restart the event loop with the plan's lifespan functions, and record its topic formats."""
        self._plan = plan
        self._clock.user_loop.close()
        loop = self._clock.user_loop = UserLoop(plan.lifespans, lambda _: asyncio.sleep(0))
        weakref.finalize(self, loop.close)
        loop.start()
        if plan.uses_registry and self._registry is None:
            self._registry = StructRegistry(memory_cache())
        self._declared = {topic: (form, value) for topic, form, value in plan.formats if form != JSON}
        self._encoders: dict[tuple[str, type], ValueEncoder] = {}

    def _edit(self, plan: ExecutionPlan, mode: OnEdit) -> None:
        """Switch to an edited program, and keep or rebuild its state as `mode` says.

        If this fails, the driver stays with the earlier program.
        """
        earlier = self._plan
        if plan.app != earlier.app:
            raise ValueError(f"the edited program must have the name {earlier.app!r}, not {plan.app!r}")
        manifest = self._manifest or ProgramEditor(earlier).manifest
        editor = ProgramEditor(plan)
        offsets = {
            place: TaskProgress(offset, self._times.get(place, ""), self._frontiers.get(place, {}))
            for place, offset in (self._unused_positions | self._positions).items()
        }
        self._use(plan)
        try:
            formats = self._new_formats()
            fetch = partial(_fetch, formats)
            storage = MemoryStorage(
                self._partitions,
                self._log,
                writer=self._write,
                fetch_schemas=fetch,
                offsets=offsets,
                routes=self._routes,
                stored=manifest,
                sent=self._sent,
            )
            self._clock.now_ms = self.now_ms
            self._manifest = editor.prepare(
                storage, mode, ReplayResources(formats, lambda: self._clock, self._memory.limit_bytes)
            )
        except BaseException:
            earlier.use_layouts(manifest.layouts)
            self._use(earlier)
            raise
        self._positions = {place: task.offset for place, task in offsets.items() if place[0] in plan.inputs}
        self._unused_positions = {place: task.offset for place, task in offsets.items() if place not in self._positions}
        self._times = {place: task.times for place, task in offsets.items()}
        self._frontiers = {place: task.frontiers for place, task in offsets.items()}
        self._saved.clear()

    def _new_formats(self) -> TopicFormats:
        """Create the program's encoders and decoders, and register its schemas.

        If the program chooses a topic per record, the driver treats every chosen topic as existing.
        """
        routes = self._routes

        def exists(topic: str) -> bool:
            routes.add(topic)
            return True

        formats = TopicFormats(self._plan, self._registry)
        formats.topic_exists = exists
        formats.partition_count = lambda _topic: self._partitions
        wait_for_registry(formats.register)
        return formats

    def _start(self) -> None:
        """Create a new engine, and restore the state of each partition from snapshots and changelogs."""
        self._clock.user_loop.cancel()
        self._formats = self._new_formats()
        inputs = self._inputs = self._plan.inputs
        self._global_positions = {
            (topic, at): 0 for topic in self._plan.global_topics for at in range(self._partitions)
        }
        self._memory.close()
        self._engine = StreamEngine(
            self._plan,
            dict.fromkeys([*inputs, *self._plan.global_topics, *self._plan.ordered_outputs], self._partitions),
            self._write,
            self._clock,
            formats=self._formats,
            memory=self._memory,
        )
        self._engine.dead_letter_time = self._settings.get(DEAD_LETTER_TIME, StreamsConfig().dead_letter_time)
        self._engine.stored_frontiers = self._frontiers
        for topic in inputs:
            for partition in range(self._partitions):
                logs = {name: self._kept(name, partition) for name in self._engine.logs(topic)}
                self._engine.open(topic, partition, self._times.get((topic, partition), ""), logs)
                self._positions.setdefault((topic, partition), 0)
                if self._engine.is_replayed(topic):
                    self._positions[topic, partition] = logs[topic].end

    def _kept(self, topic: str, partition: int) -> Changelog:
        """Return a changelog partition to restore from: its saved snapshot, if any, and the later records."""
        records = self._log(topic)[partition]
        saved = self._saved.get((topic, partition))
        begin = 0 if saved is None else saved.offset
        pairs = [(record.key, record.value) for record in records[begin:]]
        size = len(pairs) // _RESTORE_BATCHES + 1
        times = [record.timestamp for record in records[begin:]]
        timed = [(pairs[at : at + size], times[at : at + size]) for at in range(0, len(pairs), size)]
        return Changelog(lambda: [batch for batch, _ in timed], len(records), saved, lambda: timed)

    def _read_global_tables(self) -> None:
        tables = self._engine.join_tables
        for (topic, partition), position in self._global_positions.items():
            if records := self._log(topic)[partition][position:]:
                columns = record_columns(records, position)
                _fetch(self._formats, self._formats.schema_ids(topic, columns))
                tables.feed_global(topic, partition, columns)
                self._global_positions[topic, partition] += len(records)
        tables.reached_global(self._global_positions)

    def _has_table_rows(self, topic: str, partition: int) -> bool:
        """Return whether this partition can be processed, because the tables that it joins have caught up."""
        tables = self._engine.join_tables
        ends = {(table, at): len(self._log(table)[at]) for table, at in tables.awaited(topic, partition)}
        return tables.have_rows(topic, partition, ends)

    def _expect_repartitioned(self) -> None:
        """Tell the engine where its repartition topics end, so that it can bypass those that it has read."""
        handover = self._engine.handover
        handover.expect({(topic, at): len(self._log(topic)[at]) for topic, at in handover.unknown_ends()})
        handover.reached(self._positions)

    def _feed_topic(self, topic: str) -> bool:
        """Pass a topic's pending records to the engine, and return whether there were any."""
        self._read_global_tables()
        pending = {}
        for partition, log in enumerate(self._log(topic)):
            position = self._positions[topic, partition]
            if position >= len(log):  # A paused partition stays at its end. Otherwise each pause would cause a report.
                self._engine.wait(topic, partition, self.now_ms)
            if not self._engine.ready(topic, partition):
                continue
            if position >= len(log):
                self._engine.read_until((topic, partition), self.now_ms)
            elif self._has_table_rows(topic, partition):
                pending[partition] = log[position:]
        if pending and topic in self._plan.sources:
            self._feed(topic, pending)
        else:
            for partition, records in pending.items():
                self._feed(topic, {partition: records})
        return bool(pending)

    def _feed(self, topic: str, pending: Mapping[int, Sequence[DriverRecord]]) -> None:
        """Pass the next records of some partitions to the engine as one batch, and advance their positions."""
        columns = record_columns(list(chain.from_iterable(pending.values())), 0)
        columns.offsets = np.concatenate([self._positions[topic, at] + np.arange(len(pending[at])) for at in pending])
        _fetch(self._formats, self._engine.schema_ids(topic, pending, columns))
        owners = np.repeat(list(pending), list(map(len, pending.values()))) if len(pending) > 1 else min(pending)
        self._engine.feed(topic, owners, columns)
        for partition, records in pending.items():
            self._positions[topic, partition] += len(records)

    def _log(self, topic: str) -> list[list[DriverRecord]]:
        """Return the records of each partition of an in-memory topic, creating the topic on first use."""
        if topic not in self._topics:
            self._topics[topic] = [[] for _ in range(self._partitions)]
        return self._topics[topic]

    def _write(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None = None,
        partition: int = -1,
        headers: Headers | None = None,
        written: OffsetCallback | None = None,
    ) -> None:
        """Append a record to an in-memory topic. If `written` is given, call it with the record's offset."""
        if partition < 0:
            partition = 0 if key is None else partition_of(key, self._partitions)
        record = DriverRecord(key, value, self.now_ms if timestamp is None else timestamp, partition, headers or ())
        if written is not None:
            written(len(self._log(topic)[partition]))
        self._log(topic)[partition].append(record)
        self._order.setdefault(topic, []).append(record)


def _fetch(formats: TopicFormats, schema_ids: SchemaIds) -> None:
    """Load the schemas with these ids from the registry, and wait until they are available."""
    if schema_ids:
        wait_for_registry(lambda: formats.fetch(schema_ids))
