"""The execution plan of a program: its input topics and internal topics, named as in Kafka Streams."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from moldau.streams.dsl.schema import ValueType
from moldau.streams.dsl.topology import REGISTRY_FORMATS, AggregationNode, JoinNode, SinkNode, SourceNode, Step, steps


@dataclass(frozen=True, slots=True)
class TablePlan:
    """One aggregation. `repartition` is empty if the input is already partitioned by group."""

    root: Step  # the source or join before it
    step: Step
    what: AggregationNode
    source: str  # the topic its records come from
    repartition: str
    changelog: str


@dataclass(frozen=True, slots=True)
class JoinPlan:
    """One join. Each side is repartitioned by key unless it is known to be partitioned that way.

    `repartition` is the stream's repartition topic, or empty. `table` is the topic used for lookups: an internal copy
    if `copied`, else the source topic.
    """

    root: Step
    step: Step
    what: JoinNode
    source: str
    repartition: str
    table: str
    copied: bool

    @property
    def waiting(self) -> str:
        """The topic that is not consumed until the table is loaded."""
        return self.repartition or self.source


class ExecutionPlan:
    def __init__(self, app: str, roots: Sequence[Step]) -> None:
        self.app = app
        self.sources: dict[str, list[Step]] = {}
        self.tables: dict[str, TablePlan] = {}
        self.joins: dict[str, JoinPlan] = {}
        joined = [step.what.table for _, step in steps(list(roots)) if isinstance(step.what, JoinNode)]
        self._copied = {table.topic for table in joined if not table.partitioned_by_key}
        for root in roots:
            assert isinstance(root.what, SourceNode)
            self.sources.setdefault(root.what.topic, []).append(root)
        for root in roots:
            assert isinstance(root.what, SourceNode)
            self._add(root, root, root.what.topic, by_key=root.what.partitioned_by_key)

    @property
    def table_sources(self) -> dict[str, list[JoinPlan]]:
        """The source topics that are copied for joins."""
        found: dict[str, list[JoinPlan]] = {}
        for join in self.joins.values():
            if join.copied:
                found.setdefault(join.what.table.topic, []).append(join)
        return found

    @property
    def inputs(self) -> list[str]:
        """The topics that the consumer group subscribes to."""
        joins = [topic for join in self.joins.values() for topic in (join.table, join.repartition) if topic]
        tables = [table.repartition for table in self.tables.values() if table.repartition]
        return list(dict.fromkeys([*self.sources, *self.table_sources, *joins, *tables]))

    @property
    def internal_topics(self) -> list[str]:
        """The internal topics."""
        own = [topic for table in self.tables.values() for topic in (table.repartition, table.changelog)]
        own += [each for join in self.joins.values() for each in (join.repartition, join.table if join.copied else "")]
        return [topic for topic in own if topic]

    @property
    def steps(self) -> list[Step]:
        return [step for _, step in steps([root for roots in self.sources.values() for root in roots])]

    @property
    def formats(self) -> list[tuple[str, str, ValueType]]:
        """Topic, format and value type of each joined table, stream and output."""
        tables = (join.what.table for join in self.joins.values())
        ends = [(step.what, step.value) for step in self.steps if isinstance(step.what, SourceNode | SinkNode)]
        return [(each.topic, each.format, each.value) for each in tables] + [
            (each.topic, each.format, value) for each, value in ends
        ]

    @property
    def uses_registry(self) -> bool:
        return any(form in REGISTRY_FORMATS for _, form, _ in self.formats)

    def stream_of(self, root: Step) -> SourceNode:
        """The stream that a source or a join belongs to."""
        while isinstance(root.what, JoinNode):
            root = self.joins[root.what.name].root
        assert isinstance(root.what, SourceNode)
        return root.what

    def _add(self, step: Step, root: Step, source: str, *, by_key: bool) -> None:
        """Plan the steps after `step`, whose records come from `root` through the topic `source`.

        `by_key`: the records are partitioned by their key.
        """
        for following in step.next:
            what = following.what
            if isinstance(what, AggregationNode):
                repartition = f"{self.app}-{what.name}-repartition" if what.group.needs_repartition else ""
                changelog = f"{self.app}-{what.name}-changelog"
                self.tables[what.name] = TablePlan(root, following, what, source, repartition, changelog)
            elif isinstance(what, JoinNode):
                join = self.joins[what.name] = self._join(following, what, root, source, by_key=by_key)
                if join.repartition:
                    self._add(following, following, join.repartition, by_key=True)
                    continue
            self._add(following, root, source, by_key=by_key)

    def _join(self, step: Step, what: JoinNode, root: Step, source: str, *, by_key: bool) -> JoinPlan:
        topic = what.table.topic
        # If a topic is also read as a stream, the table is read from a copy.
        copied = topic in self._copied or topic in self.sources
        # A join without repartitioning waits for the table, so the task that copies the table must not be one.
        stays = what.on is None and by_key and not (copied and topic in self.sources)
        repartition = "" if stays else f"{self.app}-{what.name}-repartition"
        table = f"{self.app}-{what.name}-table" if copied else topic
        return JoinPlan(root, step, what, source, repartition, table, copied)

    def describe(self) -> str:
        """The program as an indented list of steps."""
        lines = [f"{self.app}:"]
        for depth, step in steps([root for roots in self.sources.values() for root in roots]):
            lines.append(f"{'  ' * (depth + 1)}{step.what}")
            if isinstance(step.what, AggregationNode):
                table = self.tables[step.what.name]
                kept = [f"through {table.repartition}"] if table.repartition else []
                lines.append(f"{'  ' * (depth + 2)}({', '.join([*kept, f'state in {table.changelog}'])})")
            elif isinstance(step.what, JoinNode):
                join = self.joins[step.what.name]
                through = f"through {join.repartition}, " if join.repartition else ""
                lines.append(f"{'  ' * (depth + 2)}({through}the table in {join.table})")
        return "\n".join(lines)
