"""A program has a task for each partition of its input and repartition topics. Its consumer group divides the tasks.

With the default `partition.assignment.strategy`, `cooperative-sticky`, only the tasks that move are paused. The group
assigns only the topic with the most partitions, and the owner of its partition N runs partition N of every topic. So a
smaller topic may be spread unevenly, and Kafka's tools show its lag but no owner. An idle program commits its offsets
every 30 seconds, so that they do not expire.

With `range`, each topic is spread evenly. All tasks then pause until every process has rejoined, usually within a
second, and more tasks may move.

Processes cannot run together if they differ in the strategy or in the assigned topic. The later process says why in its
log and in `/status`, and waits. So such a rolling upgrade completes, but the old processes do all the work until the
last one stops. Moldau 0.2 uses `range` and cannot read newer internal records. Keep the default strategy while any
process of 0.2 runs, so that the new processes wait for it.

Implementation:

How a program's consumer group divides its tasks.

With `cooperative-sticky`, the group assigns only the *anchor*: the input with the most partitions. Whoever owns its
partition N runs the tasks of partition N of all inputs. Given all topics, that assignor would separate the sides of a
join, and balance only the total. With `range`, the group assigns every topic.

The broker fences a member's offsets by its generation, whichever topics they are for. But it cannot tell that members
with different anchors would run the same tasks, so each member names its anchor in its client id:

    client.id  moldau+anchor=orders@10.0.0.5:8084
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.client.model import ANCHOR_MARK, MemberDescription
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError

STRATEGY = "partition.assignment.strategy"
EAGER, COOPERATIVE = "range", "cooperative-sticky"

Partition = tuple[str, int]


def checked_strategy(settings: Mapping[str, str]) -> str:
    """Raises ConfigError."""
    chosen = settings.get(STRATEGY, COOPERATIVE)
    if chosen not in (EAGER, COOPERATIVE):
        raise ConfigError(f"{STRATEGY} of a stream program is {EAGER} or {COOPERATIVE}, not {chosen!r}")
    return chosen


class TaskAssignor:
    """`inputs`: the partition count of each topic that has tasks. `anchor` is empty if the group assigns them all."""

    def __init__(self, strategy: str, inputs: Mapping[str, int]) -> None:
        self.strategy = strategy
        self.is_cooperative = strategy == COOPERATIVE
        self.anchor = max(inputs, key=inputs.__getitem__) if self.is_cooperative and len(inputs) > 1 else ""
        self._inputs = inputs

    @property
    def subscription(self) -> list[str]:
        return [self.anchor] if self.anchor else list(self._inputs)

    def client_id(self, given: str) -> str:
        return f"{given}{ANCHOR_MARK}{self.anchor}" if self.anchor else given

    def tasks(self, assigned: Iterable[Partition]) -> list[Partition]:
        """The tasks that come with partitions of the subscription."""
        if not self.anchor:
            return list(assigned)
        return [
            (topic, partition)
            for _, partition in assigned
            for topic, count in self._inputs.items()
            if partition < count or topic == self.anchor  # the caller must notice added partitions
        ]

    def check(self, members: Iterable[MemberDescription]) -> None:
        """Raises KafkaError if a member divides the tasks in another way. Of two such members, the later one checks."""
        for member in members:
            if (other := member.anchor) != self.anchor:
                theirs, ours = (f"the partitions of {each or 'each topic'}" for each in (other, self.anchor))
                raise KafkaError(
                    ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
                    f"the process at {member.host} divides the tasks by {theirs}, and this one by {ours}: "
                    "it starts when the processes of the program's other version have stopped",
                )
