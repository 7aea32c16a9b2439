"""Warns if a program reads another program's revisions in a way that leaves wrong results.

Only the records show that a topic has revisions, so the program cannot be rejected at its start.
"""

from __future__ import annotations

from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.revised_keys import COARSE_KEYS, RevisedKeys
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.dsl.stateless import BranchNode, RouteNode
from moldau.streams.dsl.topology import AggregationNode, FilterNode, InputNode, SinkNode, SourceNode, Step
from moldau.streams.engine.sources.formatted_rows import corrections_in
from moldau.streams.execution.recent_drops import READ_AS_TABLE

_FILTERED = "a filter or branch cannot take a result back. Its output can be wrong if it tests a value that is revised"


class ForeignRevisions:
    """Checks the revisions in the topic of one source."""

    def __init__(self, root: Step, source: SourceNode, warnings: LogLimiter) -> None:
        self._topic = source.topic
        self._warnings = warnings
        self._keys = RevisedKeys() if root.is_table else None
        self._is_filtered = not root.is_table and not root.is_updating and _filters_an_output(root)

    def check(self, records: RecordColumns) -> None:
        """Warn once if these records, as they were read, have a revision that the steps cannot apply."""
        if not (self._keys or self._is_filtered) or not any(corrections := corrections_in(records)):
            return
        if self._keys is None:
            self._warn(f"{_FILTERED}. To avoid that, {READ_AS_TABLE}")
        elif self._keys.are_coarse(records.keys.to_list(), records.timestamps.tolist(), *corrections):
            self._warn(f"in its table, {COARSE_KEYS}")

    def _warn(self, problem: str) -> None:
        text = "%s has revisions of another program's results, and %s"
        self._warnings.warn(text, self._topic, problem, key=(self._topic, problem))


def _filters_an_output(step: Step, *, is_filtered: bool = False) -> bool:
    """Return whether a step's records reach an output through a filter or a branch, and not through state."""
    if isinstance(step.what, SinkNode | RouteNode):
        return is_filtered
    if isinstance(step.what, AggregationNode | InputNode):
        return False
    is_filtered |= isinstance(step.what, FilterNode | BranchNode)
    return any(_filters_an_output(following, is_filtered=is_filtered) for following in step.next)
