"""When an input topic gains partitions, the program restarts its tasks from the last commit.

A program checks the partition counts every five seconds. With state, it also checks before each commit with records, so
that no window becomes final without the new partitions. Internal topics keep their partition counts, and no rebuild is
needed.

`group_by_key` with a plain aggregate, and `partitioned_by_key=True`, rely on the input's partitioning. New partitions
move keys away from their state, so such a program stops before it commits their records. Group by a field or remove the
declaration, and rebuild.

Implementation:

Notices that an input topic has gained partitions, before the work that was done since then is committed.

Otherwise windows would become final without the new partitions, and keys that have moved would have split counts.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping

from confluent_kafka import KafkaException

from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.streams.dsl.plan import ExecutionPlan

logger = logging.getLogger("moldau.streams")

_TIMEOUT_S = 1.0
_QUIET_S = 5.0  # between checks without records, and after one that failed


def keyed_topics(plan: ExecutionPlan) -> list[str]:
    """The input topics whose own partitioning the program relies on to find a key's state."""
    found = [table.source for table in plan.tables.values() if not table.repartition]
    for join in plan.joins.values():
        if join.table in plan.inputs:  # a global table is not
            found += [join.table, join.waiting]
    return [topic for topic in dict.fromkeys(found) if topic not in plan.internal_topics]


class PartitionWatch:
    """`partitions`: the counts with which the session began."""

    def __init__(self, connection: Connection, plan: ExecutionPlan, partitions: Mapping[str, int]) -> None:
        # Not the group's consumer, because this also runs in its rebalance callbacks.
        self._client = connection.admin({"allow.auto.create.topics": False})
        self._known = {topic: partitions[topic] for topic in plan.inputs if topic not in plan.internal_topics}
        self._has_state = bool(plan.stages)
        self._due_s = time.monotonic() + _QUIET_S
        self._has_failed = False

    def check(self, *, has_records: bool) -> None:
        """Raises KafkaError, which restarts the session, if a topic has grown."""
        if not (has_records and self._has_state and not self._has_failed) and time.monotonic() < self._due_s:
            return
        self._due_s = time.monotonic() + _QUIET_S
        try:
            grown = [topic for topic, count in self._known.items() if self._count(topic) > count]
        except KafkaException as error:  # one broker that is down must not stop the commits
            logger.debug("cannot look up the partitions of the input topics: %s", error)
            self._has_failed = True
            return
        self._has_failed = False
        if grown:
            raise more_partitions(grown)

    def _count(self, topic: str) -> int:
        self._client.poll(0)  # renews an access token
        found = self._client.list_topics(topic, _TIMEOUT_S).topics.get(topic)
        return 0 if found is None else len(found.partitions)


def more_partitions(topics: list[str]) -> KafkaError:
    """Internal topics carry the partition count, and other tasks wait for that many sources: all tasks must restart."""
    return KafkaError(
        ErrorCode.REBALANCE_IN_PROGRESS, f"{', '.join(topics)} has more partitions now: restarting the session"
    )
