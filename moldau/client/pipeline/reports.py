"""What connect workers, stream programs and projections report about themselves, as JSON. Pure.

Counters start with the process or task. Fields may be added, and each has a default, so versions can differ.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

import msgspec

from moldau.client.pipeline.model import NodeState, PipelineError
from moldau.core.base.options import HIDDEN

STATUS_PATH = "/status"  # of a program or a projection
ACTIVITY_PATH = "/activity"  # of a connect worker: a ConnectorActivity by name

# A tombstone, and a record that an inner join leaves out, are dropped by design.
EXPECTED_DROPS = frozenset({"null-value", "unmatched", "duplicate"})

NEEDS_DESCRIBE_CONFIGS = "The message is hidden: a connector's errors need DESCRIBE_CONFIGS on the cluster."
_NEEDS_READ = "The message is hidden: it may quote a record, and that needs READ on its topic."


def without_message(error: PipelineError, why: str = _NEEDS_READ) -> PipelineError:
    """For a reader who may not see the record."""
    return replace(error, message=why, origin="")


class TaskProgress(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a connector's task knows about its progress, and its offsets do not show.

    `stalled_since_ms`: when a source last committed or found no input, unless that was just now. `has_unreadable`: a
    source skips input that it cannot read. `hold_ms`: how long the task may collect records before it commits them.
    `has_differences`: a sink knows that its target differs from its source. `lacks_input`: a source has found none.
    """

    stalled_since_ms: int | None = None
    has_unreadable: bool = False
    hold_ms: int = 0
    has_differences: bool = False
    lacks_input: bool = False


class ConnectorActivity(msgspec.Struct, frozen=True):
    """`records`: committed records. `skipped`: by errors.tolerance, with or without a dead letter, or lost."""

    topics: list[str] = []
    records: int = 0
    skipped: int = 0
    errors: list[PipelineError] = []
    tasks: list[TaskProgress] = []


class TopologyStep(msgspec.Struct, frozen=True):
    """One operator. `parent` is the index of the step before it; None for a source, and if it has several `inputs`.

    `kind`: source, filter, map, aggregate, join (of a stream and a table), repartition, operator or sink. `topic` is
    what it reads, joins or writes. `name` is that of an operator, or of the one that a repartition sends to.
    `watermark`: the event time in ms that its input has reached.
    """

    kind: str = ""
    text: str = ""
    parent: int | None = None
    topic: str = ""
    table: str = ""
    internal_topics: list[str] = []
    name: str = ""
    inputs: list[int] = []
    watermark: int | None = None


class ColumnOrigin(msgspec.Struct, omit_defaults=True):
    """The parts of input records that a column is computed from: `fields` of the values, and perhaps the key.

    `is_nested`: one of the fields may contain others. `is_unknown`: it may be any part, including the headers.
    """

    fields: list[str] = []
    is_nested: bool = False
    has_key: bool = False
    is_unknown: bool = False


class TableReport(msgspec.Struct, frozen=True):
    """`columns`: the type of each, without the value of a reduce. `keys` identify a row; `times` are in epoch ms.

    With sessions and sliding windows, `times` has the window's start and end, and `window_ms` is None.
    `fields`: the input fields that each column is computed from. A count has none.
    `origins`: the same through all earlier steps. The origin of "*" applies to the columns without their own.
    """

    name: str = ""
    changelog: str = ""
    columns: dict[str, str] = {}
    keys: list[str] = []
    times: list[str] = []
    window_ms: int | None = None
    fields: dict[str, list[str]] = {}
    origins: dict[str, ColumnOrigin] = {}


class RestoreProgress(msgspec.Struct, frozen=True):
    """In offsets of the changelogs that a process reads after its snapshots."""

    done: int = 0
    total: int = 0


class ProgramReport(msgspec.Struct, frozen=True):
    """One instance of a stream program, with all its `processes`. The counters are as of their last commits.

    `lookups` are the topics that it reads as tables, from the beginning at each start. `dropped` is by reason.
    """

    name: str = ""
    state: NodeState = NodeState.STARTING
    steps: list[TopologyStep] = []
    tables: list[TableReport] = []
    inputs: list[str] = []
    lookups: list[str] = []
    outputs: list[str] = []
    dead_letters: list[str] = []
    internal_topics: list[str] = []
    records_in: dict[str, int] = {}
    records_out: dict[str, int] = {}
    dropped: dict[str, int] = {}
    errors: list[PipelineError] = []
    has_hidden_topics: bool = False
    restore: RestoreProgress | None = None  # while it restores state
    processes: int = 1

    @property
    def source_topics(self) -> list[str]:
        """The inputs that are not internal."""
        return [topic for topic in self.inputs if topic not in self.internal_topics]

    @property
    def joined_topics(self) -> list[str]:
        return [step.topic for step in self.steps if step.kind == "join" and step.topic]

    @property
    def external_topics(self) -> set[str]:
        """All topics that it reads or writes, except its internal ones."""
        return {*self.source_topics, *self.joined_topics, *self.outputs, *self.dead_letters}

    def limited_to(self, visible: Collection[str]) -> ProgramReport:
        """For a reader who may describe only these topics: without the names of the others."""
        hidden = self.external_topics.difference(visible)
        if not hidden:
            return self

        def is_shown(topic: str) -> bool:
            """The internal topics of a join have its topic in their names."""
            return topic not in hidden and not any(f"-{each}-" in topic for each in hidden & {*self.joined_topics})

        def shown(topics: list[str]) -> list[str]:
            return list(filter(is_shown, topics))

        return msgspec.structs.replace(
            self,
            steps=[
                TopologyStep(
                    step.kind, step.text.replace(f" {step.topic}", f" {HIDDEN}", 1), step.parent, inputs=step.inputs
                )
                if step.topic in hidden
                else step
                for step in self.steps
            ],
            inputs=shown(self.inputs),
            lookups=shown(self.lookups),
            outputs=shown(self.outputs),
            dead_letters=shown(self.dead_letters),
            internal_topics=shown(self.internal_topics),
            records_in={topic: count for topic, count in self.records_in.items() if is_shown(topic)},
            records_out={topic: count for topic, count in self.records_out.items() if is_shown(topic)},
            errors=[
                error if error.record and is_shown(error.record.topic) else replace(without_message(error), record=None)
                for error in self.errors
            ],
            has_hidden_topics=True,
        )


def earliest_watermarks(reports: Sequence[ProgramReport]) -> list[TopologyStep]:
    """The steps of the first report that has any, each with the earliest of the reports' watermarks."""
    steps = next((report.steps for report in reports if report.steps), [])
    alike = [report.steps for report in reports if len(report.steps) == len(steps)]
    times = ([each.watermark for each in same if each.watermark is not None] for same in zip(*alike, strict=True))
    return [
        msgspec.structs.replace(step, watermark=min(each, default=None))
        for step, each in zip(steps, times, strict=True)
    ]


class ProjectionReport(msgspec.Struct, frozen=True):
    """`position`: the next offset of each partition; empty until the checkpoint is read. `rate`: events per second.

    `lag`: the events after `position`; an upper bound unless `is_lag_exact`. `parked` includes the events that wait for
    a parked one. The partitions of `other_topics` follow those of `topic` in `position`.
    """

    name: str = ""
    state: NodeState = NodeState.STARTING
    topic: str = ""
    tables: list[str] = []
    position: list[int] = []
    lag: int | None = None
    rate: float | None = None
    events: int = 0
    errors: list[PipelineError] = []
    is_lag_exact: bool = False
    parked: int = 0
    other_topics: list[str] = []


class PartitionReport(msgspec.Struct, frozen=True):
    """`offset`: of the oldest unfinished event. `problem`: why the partition makes no progress."""

    offset: int = 0
    lag: int = 0
    parked: int = 0
    problem: str = ""


class SubscriptionReport(msgspec.Struct, frozen=True):
    """Of one process: `lag` and `parked` cover the `partitions` that it owns. Counters start with the process."""

    name: str
    topic: str
    state: NodeState
    partitions: dict[int, PartitionReport]
    lag: int
    parked: int
    events: int
    failures: int
    errors: list[PipelineError]
    group: str = ""
