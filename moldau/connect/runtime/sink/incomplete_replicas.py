"""Stops or degrades a sink if retention has removed records that its replica of a captured table needs.

A sink that keeps no replica of the table, such as a history, only warns.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.connect.records import SinkRecord, TopicPartition
from moldau.connect.replicas import ReplicaSink
from moldau.connect.runtime.sink.declarations import is_captured
from moldau.core.base.errors import MoldauError
from moldau.serialization.changes.incomplete_topics import ACCEPT, STOP, IncompleteTable, declared, find_loss

logger = logging.getLogger("moldau.connect")


class IncompleteReplicas:
    """Checks each topic of which a sink has missed records, as soon as it is known whether the sink keeps a replica.

    A topic's first record shows that. Without records, its declaration or the sink's earlier writes may show it.
    """

    def __init__(self, connection: Connection, cluster: Admin, policy: str) -> None:
        self._connection = connection
        self._cluster = cluster
        self._policy = policy
        self._gaps: dict[str, int] = {}  # by topic: a partition that has missed records
        self._unexamined: set[str] = set()  # the topics in `_gaps` that `check_idle` has not seen
        self._warned: set[str] = set()

    def has_gaps(self, places: Collection[TopicPartition]) -> bool:
        """Return whether the topic of any of these partitions awaits its check."""
        return bool(self._gaps) and any(place.topic in self._gaps for place in places)

    def unexamined(self, paused: Collection[str]) -> list[str]:
        """Return the topics for `check_idle`, without the paused ones."""
        return sorted(self._unexamined.difference(paused))

    def add(self, places: Collection[TopicPartition]) -> None:
        """Note that the sink has missed records of these partitions."""
        if self._policy != ACCEPT:
            self._gaps |= dict(places)
            self._unexamined |= {topic for topic, _ in places}

    def forget(self) -> None:
        self._gaps.clear()
        self._unexamined.clear()

    def check_batch(self, sink: ReplicaSink, records: Sequence[SinkRecord]) -> None:
        """Check the topics that have records in a batch, before it is written. May raise IncompleteTable."""
        for record in records:
            topic = record.origin.topic
            if not self._gaps:
                return
            if topic in self._gaps and record.value is not None:
                self._check(sink, topic, sink.replica_for(record), is_table=is_captured(record))

    def check_idle(self, sink: ReplicaSink, topics: Collection[str]) -> None:
        """Check those of the topics that retention has emptied, because their next record may never come."""
        for topic in filter(self._is_emptied, topics):
            is_declared = declared(self._connection, topic) is not None
            if replica := sink.replica_of(topic, is_declared=is_declared):
                self._check(sink, topic, replica, is_table=True)
            elif is_declared:
                self._warn(sink, topic)
        self._unexamined.difference_update(topics)

    def _is_emptied(self, topic: str) -> bool:
        places = [(topic, self._gaps[topic])]
        return self._cluster.offsets(places, latest=False) == self._cluster.offsets(places, latest=True)

    def _check(self, sink: ReplicaSink, topic: str, replica: str | None, *, is_table: bool) -> None:
        """Stop the sink or mark its replica as wrong, unless the topic has a whole snapshot."""
        if replica is not None and (loss := find_loss(self._connection, topic)):
            if self._policy == STOP:
                raise IncompleteTable(loss)
            sink.mark_incomplete(replica, self._gaps[topic], loss.snapshot)
        elif replica is None and is_table:
            self._warn(sink, topic)
        del self._gaps[topic]
        self._unexamined.discard(topic)

    def _warn(self, sink: ReplicaSink, topic: str) -> None:
        """Say once that a sink without a replica lacks rows, unless the topic has a whole snapshot."""
        if topic in self._warned:
            return
        try:
            loss = find_loss(self._connection, topic)
        except MoldauError as error:  # A check that only warns must not fail the task.
            logger.warning("%s has missed records of %s, and may lack rows: %s", sink.name, topic, error)
            return
        if loss:
            self._warned.add(topic)
            logger.warning("%s: %s", sink.name, loss.problem)
