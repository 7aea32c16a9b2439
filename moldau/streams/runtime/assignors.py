"""Divides a program's tasks among the members of its consumer group.

There is a task for each partition of the input and repartition topics. With `range`, the group assigns every topic.
With `cooperative-sticky`, the group assigns only the *anchor*, which is the input with the most partitions. The owner
of the anchor's partition N runs partition N of all inputs. The anchor is needed because the sticky assignor only
balances the total number of partitions. It could give the two sides of a join to different members.

The broker fences offset commits by the member's generation, even for topics that the member does not subscribe to. But
the broker cannot detect that members with different anchors would run the same tasks. So each member names its anchor
in its client id. A new member waits while any other member has a different anchor:

    client.id  moldau+anchor=orders@10.0.0.5:8084

With `moldau.consistent=true`, the owner of the anchor's last partition runs all tasks, because the sticky assignor
moves the lowest partitions to a new member. The client id then names that partition, as in `orders*11`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from moldau.client.model import ANCHOR_MARK, SOLE_MARK, MemberDescription
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError

STRATEGY = "partition.assignment.strategy"
EAGER = "range"
COOPERATIVE = "cooperative-sticky"

Partition = tuple[str, int]


def checked_strategy(settings: Mapping[str, str], *, is_consistent: bool = False) -> str:
    """Return the configured assignment strategy. Raise ConfigError if stream programs do not support it."""
    chosen = settings.get(STRATEGY, COOPERATIVE)
    if chosen not in (EAGER, COOPERATIVE):
        raise ConfigError(f"{STRATEGY} of a stream program must be {EAGER} or {COOPERATIVE}, not {chosen!r}")
    if is_consistent and chosen != COOPERATIVE:
        raise ConfigError(f"moldau.consistent=true needs {STRATEGY}={COOPERATIVE}: remove one of the two settings")
    return chosen


class TaskAssignor:
    """Chooses the topics to subscribe to, and maps the assigned partitions to tasks.

    `inputs` has the partition count of each topic with tasks. `anchor` is the only topic that the group assigns, or ""
    if it assigns all topics. With `has_sole_worker`, one member gets all tasks.
    """

    def __init__(self, strategy: str, inputs: Mapping[str, int], *, has_sole_worker: bool = False) -> None:
        self.strategy = strategy
        self.is_cooperative = strategy == COOPERATIVE
        self.anchor = (
            max(inputs, key=inputs.__getitem__) if self.is_cooperative and (len(inputs) > 1 or has_sole_worker) else ""
        )
        self.sole_partition = inputs[self.anchor] - 1 if has_sole_worker else None
        self._inputs = inputs

    @property
    def subscription(self) -> list[str]:
        return [self.anchor] if self.anchor else list(self._inputs)

    def client_id(self, given: str) -> str:
        sole = "" if self.sole_partition is None else f"{SOLE_MARK}{self.sole_partition}"
        return f"{given}{ANCHOR_MARK}{self.anchor}{sole}" if self.anchor else given

    def tasks(self, assigned: Iterable[Partition]) -> list[Partition]:
        """Return the tasks that the owner of these assigned partitions must run."""
        if not self.anchor:
            return list(assigned)
        if self.sole_partition is not None:
            numbers = range(self._inputs[self.anchor]) if (self.anchor, self.sole_partition) in assigned else ()
            assigned = [(self.anchor, number) for number in numbers]
        return [
            (topic, partition)
            for _, partition in assigned
            for topic, count in self._inputs.items()
            # Keep new partitions of the subscribed topic too, so that the caller notices them.
            if partition < count or topic == self.anchor
        ]

    def check(self, members: Iterable[MemberDescription]) -> None:
        """Raise KafkaError if another group member uses a different topic's partitions to assign the tasks.

        Two such members could run the same task. Each new member checks the members that are already in the group.
        """
        for member in members:
            host = member.host.removeprefix("/")
            if member.sole_partition != self.sole_partition:
                raise KafkaError(
                    ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
                    f"the process at {host} has another value of moldau.consistent, or knows another number of "
                    "partitions: waiting until all such processes have stopped",
                )
            if (other := member.anchor) != self.anchor:
                theirs, ours = (f"the partitions of {topic or 'each topic'}" for topic in (other, self.anchor))
                raise KafkaError(
                    ErrorCode.INCONSISTENT_GROUP_PROTOCOL,
                    f"the process at {host} divides the tasks by {theirs}, but this process uses {ours}: "
                    "waiting until all processes of the program's other version have stopped",
                )
