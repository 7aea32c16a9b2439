"""Holds the resources that all stages of an engine share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping

from moldau.serialization.copy_origin import OriginMarker
from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.owners import Partition
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import SourceNode, Step
from moldau.streams.engine.handover import Handover
from moldau.streams.engine.join_tables import JoinTables
from moldau.streams.engine.missing_fields import MissingFields
from moldau.streams.engine.outputs.consistent_outputs import ConsistentOutputs
from moldau.streams.engine.sources.lookup_rows import TableContext
from moldau.streams.engine.topic_formats import TopicFormats
from moldau.streams.execution.changelog_writer import BulkChangeWriter
from moldau.streams.execution.error_handling import BulkWriter, RecordWriter, RowWriter
from moldau.streams.execution.recent_drops import RecentDrops
from moldau.streams.execution.stream_time import (
    EngineClock,
    StreamTime,
)
from moldau.streams.state.memory_budget import MemoryBudget


class EngineContext:
    """The part of an engine from which its stages are built."""

    def __init__(
        self,
        plan: ExecutionPlan,
        partitions: Mapping[str, int],
        write: RecordWriter,
        clock: EngineClock | None,
        topic_ids: Mapping[str, str] | None,
        formats: TopicFormats | None,
        memory: MemoryBudget | None,
    ) -> None:
        self.memory = memory or MemoryBudget()
        self.formats = formats or TopicFormats(plan)
        self.clock = clock or EngineClock()
        self.clock.rules = plan.time_rules
        self.topic_ids = topic_ids or {}
        self.plan = plan
        self.write = write
        self.write_output = write  # for results and dead letters
        if self.clock.spans is not None:
            self.write_output = self.clock.spans.writer(write, {stage.repartition for stage in plan.stages})
        self.write_many: BulkWriter | None = None  # set by the worker
        self.write_rows: RowWriter | None = None  # set by the worker
        self.write_changes: BulkChangeWriter | None = None  # set by the worker
        self.dropped: Counter[str] = Counter()
        self.recent_drops = RecentDrops()
        self.missing_fields = MissingFields()
        self.origins: OriginMarker | None = None  # adds origin headers to dead letters; set by the worker
        self.dead_letter_time = "record"  # the setting moldau.dead.letters.timestamp
        self.join_tables = JoinTables(plan, partitions, TableContext(self.formats, self.memory, write, self._drop))
        self.partitions = partitions
        self.start_offsets: dict[Partition, int] = {}  # streams start at these offsets; tables ignore them
        self.handover = Handover(write, self.memory.limit_bytes, self.clock.size_limit)
        self.outputs = ConsistentOutputs(plan)
        self.admitted: Callable[[Step, ColumnBatch], ColumnBatch | None] | None = None  # see `StepRunner.replay`

    def is_replayed(self, topic: str) -> bool:
        """Return whether a topic is read from its beginning at each start, ignoring its committed offset."""
        return topic in self.join_tables.joins

    def runs(self, step: Step) -> bool:  # noqa: ARG002
        """Return whether a step processes records. A rebuild runs only some steps."""
        return True

    def new_time(self, source: SourceNode, stored: str) -> StreamTime:
        """Create the stream time of a source partition."""
        return StreamTime(source, self.clock, stored)

    def _drop(self, reason: str, record: tuple[str, int, int]) -> None:
        """Count a dropped record, and keep its position as an example."""
        self.dropped[reason] += 1
        self.recent_drops.add(reason, record, self.clock.now_ms)
