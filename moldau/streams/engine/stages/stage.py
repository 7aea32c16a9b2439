"""Defines the interface between the engine and its stages."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from moldau.streams.columnar.owners import Owners
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.engine.subtopology import Subtopology
from moldau.streams.state.changelog import Changelog

Logs = Mapping[str, Changelog]  # a task's partition of each of its changelogs, by topic


class Stage(ABC):
    """Processes the owned partitions of one source topic or repartition topic.

    A commit runs a stage only if `is_due` is set. A stage with `has_timers` also runs at intervals without that.
    """

    def __init__(self, flows: Sequence[Subtopology]) -> None:
        self.flows = flows
        self.is_due = True
        self.has_timers = True

    @abstractmethod
    def open(self, partition: int, times: str, logs: Logs) -> None:
        """Restore a partition's task. The other tasks may commit meanwhile, so the new task must be added last."""

    @abstractmethod
    def close(self, partition: int) -> None:
        """Discard a partition's task, even if it is only partly open."""

    @abstractmethod
    def feed(self, owners: Owners, records: RecordColumns) -> None:
        """Take records of the stage's topic. A `JoinTableStage` and a `MergeStage` get one partition at a time."""

    @abstractmethod
    def commit(self, now_ms: int) -> None:
        """Do the pending work, and pass the results and the event-time progress to the next stages."""

    def await_silent_senders(self) -> None:  # noqa: B027 - a source has no senders
        """Stop treating those senders as idle that have not reported since the last call."""

    def backlogged(self) -> set[int]:
        """Return the partitions whose work did not fit into the last commit."""
        return {partition for flow in self.flows for table in flow.tables for partition in table.backlogged()}

    @property
    def needs_every_commit(self) -> bool:
        """Whether the stage must run in the next commit even without input."""
        return any(flow.needs_every_commit for flow in self.flows)

    def times(self, partition: int) -> str:  # noqa: ARG002
        """Return the encoded stream times to store with the partition's committed offset."""
        return ""
