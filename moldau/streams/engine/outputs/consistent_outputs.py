"""Decides in each commit which table outputs are written, and which are held back.

A *step* takes the tables from one position of their input to the next. Usually it is one commit. A step is unfinished
while a stage has a backlog or unread records in its repartition topic. Its state is then committed, but its sources are
paused and its output is held. The commit that finishes the step writes the whole output.

Only a process that owns all partitions holds output, because no process knows what is pending in another one.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence

from moldau.streams.dsl.consistency import OUTPUT_BYTES_SETTING, STEP_OUTPUT_BYTES, ConsistencyPlan, OutputGroup
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import Step
from moldau.streams.engine.outputs.table_output import TableOutput

logger = logging.getLogger("moldau.streams")


class ConsistentOutputs:
    """Publishes each `OutputGroup` at the end of its steps."""

    def __init__(self, plan: ExecutionPlan) -> None:
        self.plan = ConsistencyPlan(plan)
        self.tables: dict[Step, TableOutput] = {}
        self.limit_bytes = STEP_OUTPUT_BYTES  # the most held output that one commit writes for a group
        self.paused: set[str] = set()  # the source topics of the unfinished steps
        self.problem = ""  # says which tables are being written in several commits
        self.waiting_since_ms: dict[str, int] = {}  # by source topic: when its unfinished step began
        self._sources = set(plan.sources)
        self._groups = {table: group for group in self.plan.groups for table in group.tables}

    def is_consistent(self, table: Step) -> bool:
        return table in self._groups

    def held_sources(self) -> set[str]:
        """Return the source topics of the tables that have held rows."""
        holding = (table for table, output in self.tables.items() if output.held)
        return {topic for table in holding for topic in self.plan.sources.get(table, ())}

    def commit(self, unfinished: set[str], incomplete: set[str], now_ms: int) -> None:
        """Write or hold the output of this commit.

        `unfinished` has the topics whose stages have work left. `incomplete` has the source topics that must be read
        further before their results may be shown.
        """
        busy: defaultdict[OutputGroup | None, list[TableOutput]] = defaultdict(list)
        for table, output in self.tables.items():
            if not output.has_work:
                continue
            if not incomplete.isdisjoint(self.plan.sources.get(table, ())):
                self._commit_group([output], is_complete=False)
            else:
                busy[self._groups.get(table)].append(output)
        oversized = []
        for group, outputs in busy.items():
            topics = set() if group is None else group.topics
            is_complete = topics.isdisjoint(unfinished)
            self._commit_group(outputs, is_complete=is_complete)
            if is_complete and (names := [output.table.label for output in outputs if output.held]):
                oversized += names
                unfinished = unfinished | topics
        groups = [group for group in self.plan.groups if group.topics & unfinished] if unfinished else []
        self.paused = {topic for group in groups for topic in group.topics & self._sources}
        self.waiting_since_ms = {topic: self.waiting_since_ms.get(topic, now_ms) for topic in self.paused | incomplete}
        self._report(oversized)

    def _commit_group(self, outputs: Sequence[TableOutput], *, is_complete: bool) -> None:
        room = self.limit_bytes
        for output in outputs:
            if is_complete and not output.held:
                output.write()
                continue
            output.hold()
            if is_complete and room >= 0:
                room -= output.release(room)
            output.save()

    def _report(self, oversized: Sequence[str]) -> None:
        if not oversized:
            self.problem = ""
        elif not self.problem:
            self.problem = (
                f"one change of {', '.join(oversized)} exceeds {OUTPUT_BYTES_SETTING} ({self.limit_bytes}), so it is "
                "written in several commits, and readers see only a part of it until then"
            )
            logger.warning("%s", self.problem)
