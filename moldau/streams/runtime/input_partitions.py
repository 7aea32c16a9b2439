"""Detects that an input topic has gained partitions, before any later work is committed.

Without this check, windows would close without the records of the new partitions. Also, a key that moves to another
partition would have state in two tasks. The partition counts are checked every five seconds. A program with such steps
also checks them before each commit that has records. After a change, all tasks restart from the last commit.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Mapping

from confluent_kafka import KafkaException

from moldau.client.config import Connection
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.streams.dsl.consistency import is_immediate
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import OperatorNode, Step

logger = logging.getLogger("moldau.streams")

_TIMEOUT_S = 1.0
_QUIET_S = 5.0  # the interval between checks while no records arrive, or after a failed check


def keyed_topics(plan: ExecutionPlan) -> list[str]:
    """Return the input topics whose partition count must not change.

    These are the topics whose records reach a stateful step without being repartitioned.
    """
    topics = [table.source for table in plan.tables.values() if not table.repartition]
    for join in plan.joins.values():
        if join.table in plan.inputs:  # false for a global table
            topics += [join.table, join.waiting]
    return [topic for topic in dict.fromkeys(topics) if topic not in plan.internal_topics]


class PartitionWatch:
    """Checks the input topics for added partitions. `partitions` has the counts at the session's start."""

    def __init__(self, connection: Connection, plan: ExecutionPlan, partitions: Mapping[str, int]) -> None:
        # Use a separate client, because the check also runs in the rebalance callbacks of the group's consumer.
        self._client = connection.admin({"allow.auto.create.topics": False})
        self._known = {topic: partitions[topic] for topic in plan.inputs if topic not in plan.internal_topics}
        self._is_urgent = bool(keyed_topics(plan)) or any(_needs_all_partitions(stage.step) for stage in plan.stages)
        self._due_s = time.monotonic() + _QUIET_S
        self._has_failed = False

    def check(self, *, has_records: bool) -> None:
        """Raise KafkaError, which restarts all tasks, if an input topic has gained partitions.

        Do nothing unless a check is due.
        """
        if not (has_records and self._is_urgent and not self._has_failed) and time.monotonic() < self._due_s:
            return
        self._due_s = time.monotonic() + _QUIET_S
        try:
            grown = [topic for topic, count in self._known.items() if self._count(topic) > count]
        except KafkaException as error:  # skip the check, so that one unavailable broker does not stop commits
            logger.debug("cannot look up the partitions of the input topics: %s", error)
            self._has_failed = True
            return
        self._has_failed = False
        if grown:
            raise more_partitions(grown)

    def _count(self, topic: str) -> int:
        self._client.poll(0)  # lets the client renew its access token
        metadata = self._client.list_topics(topic, _TIMEOUT_S).topics.get(topic)
        return 0 if metadata is None else len(metadata.partitions)


def _needs_all_partitions(step: Step) -> bool:
    """Return whether a stateful step could give a wrong final result if it learned of a partition late."""
    is_sensitive = isinstance(step.what, OperatorNode) and step.what.needs_all_partitions
    return step.has_event_time or not is_immediate(step) or is_sensitive


def more_partitions(topics: list[str]) -> KafkaError:
    """Return the error that restarts all tasks after these topics have gained partitions.

    Each task tells the downstream tasks how many input partitions they must wait for, so every task needs the new
    count.
    """
    return KafkaError(
        ErrorCode.REBALANCE_IN_PROGRESS, f"{', '.join(topics)} has more partitions now: restarting the session"
    )
