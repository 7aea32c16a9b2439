"""The pipeline graph as values. The console draws it and ``moldau up`` prints it; nothing here does I/O.

Records flow along the edges, and every edge has a topic at exactly one end. A figure that is not known is ``None``,
never 0. The graph can have cycles: a program may write to a topic that leads back to its input.
"""

from dataclasses import dataclass
from enum import StrEnum

CLUSTER_UNREADABLE = "the cluster cannot be read"  # starts one of a graph's problems


class NodeKind(StrEnum):
    SOURCE = "source"  # a source connector
    TOPIC = "topic"
    PROGRAM = "program"  # a stream program, ours or Kafka Streams, with its internal topics and its group
    PROJECTION = "projection"
    SINK = "sink"  # a sink connector with its group
    GROUP = "group"  # any other consumer group


class NodeState(StrEnum):
    RUNNING = "running"  # also a topic that has all its leaders, and a stable group
    STARTING = "starting"  # also restoring state, retrying during an outage, and a connector that is not assigned yet
    REBALANCING = "rebalancing"
    PAUSED = "paused"
    STOPPED = "stopped"
    EMPTY = "empty"  # a group without members
    FAILED = "failed"  # also a topic with a partition that has no leader
    UNREACHABLE = "unreachable"  # its configured URL does not respond
    MISSING = "missing"  # a topic that a part names and that does not exist yet


def node_id(kind: NodeKind, name: str) -> str:
    """Unique in a graph and stable, such as ``topic:orders``. It contains the name as it is: escape it."""
    return f"{kind}:{name}"


@dataclass(frozen=True, slots=True)
class RecordPosition:
    topic: str
    partition: int
    offset: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition} at offset {self.offset}"


@dataclass(frozen=True, slots=True)
class PipelineError:
    message: str
    time_ms: int | None = None
    """Wall clock of the latest occurrence, in milliseconds since the epoch."""
    record: RecordPosition | None = None
    """The record that caused it. A source connector, whose input is in no topic, has an ``origin`` instead."""
    origin: str = ""
    """Where a source connector read the record, such as a file and a position in it."""
    fatal: bool = False
    """The task or process stopped. Otherwise a record was skipped or dropped, or an outage is being retried."""
    reason: str = ""
    """Why a stream program dropped the record: the name of its counter, such as ``late``."""


@dataclass(frozen=True, slots=True)
class PipelineNode:
    kind: NodeKind
    name: str
    state: NodeState = NodeState.RUNNING
    rate: float | None = None
    """Records per second: written to a topic, produced by a source, consumed by anything else."""
    lag: int | None = None
    """Records that it has yet to consume and commit; 0 if it has processed everything. Topics and sources have none."""
    records: int | None = None
    """What ``rate`` is the rate of: the sum of a topic's end offsets, or a part's count of records."""
    error_count: int = 0
    errors: tuple[PipelineError, ...] = ()
    """The most recent errors: fatal ones first, then the newest first."""
    detail: str = ""
    """A few words for a second line: the connector's class, ``3 partitions``, ``Kafka Streams``."""
    group: str | None = None
    """The consumer group that it reads with."""
    internal_topics: tuple[str, ...] = ()
    """A program's changelog and repartition topics, which are no nodes."""
    is_lag_exact: bool = True
    """Otherwise ``lag`` is an upper bound: some of its offsets may be markers, aborted or compacted."""
    is_waiting: bool = False
    """A connector runs, but its target or its schema registry is unavailable."""

    @property
    def id(self) -> str:
        return node_id(self.kind, self.name)


@dataclass(frozen=True, slots=True)
class PipelineEdge:
    source: str
    """A node's id, as is ``target``."""
    target: str
    rate: float | None = None
    lag: int | None = None
    """Only on an edge that leaves a topic."""
    dead_letter: bool = False
    """The edge carries rejected records to a dead letter topic."""


@dataclass(frozen=True, slots=True)
class PipelineGraph:
    nodes: tuple[PipelineNode, ...] = ()
    """Sorted by kind, in the order of ``NodeKind``, then by name."""
    edges: tuple[PipelineEdge, ...] = ()
    """Both ends of each edge are in ``nodes``."""
    problems: tuple[str, ...] = ()
    """One sentence for each thing that could not be read, so that the graph may be incomplete."""

    def node(self, kind: NodeKind, name: str) -> PipelineNode | None:
        return next((node for node in self.nodes if node.kind is kind and node.name == name), None)
