"""Resolves `auto.offset.reset` at a program's first start, and commits the result as its offsets.

A start counts as the first if the group has no offsets. The start offsets are committed before the process joins the
group. The broker accepts such a commit only while the group has no members, so all processes use the same start
offsets. A restart continues from the committed offsets, and a rebuild replays from the start offsets.

Tables are always read from their beginning. A partition that gets no start offset, such as one that is added later, is
also read from its beginning.
"""

from __future__ import annotations

import logging
import time
from contextlib import closing

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import EARLIEST, LATEST, PartitionKey
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.runtime.offset_metadata import OffsetMetadataCodec
from moldau.streams.runtime.start_position import SETTING, start_timestamp

logger = logging.getLogger("moldau.streams")

_HAS_MEMBERS = (ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION, ErrorCode.REBALANCE_IN_PROGRESS)


class FirstStart:
    """Commits the offsets at which a new program's streams start.

    `position` is the value of `auto.offset.reset`. The constructor raises ConfigError if it is in the future.
    """

    def __init__(self, plan: ExecutionPlan, connection: Connection, position: str) -> None:
        """Prepare to commit a new program's start offsets. `position` is the value of `auto.offset.reset`."""
        now_ms = time.time_ns() // 1_000_000
        self._plan = plan
        self._connection = connection
        self._position = position
        self._timestamp = start_timestamp(position, now_ms)
        if self._timestamp > now_ms:
            raise ConfigError(f"{SETTING}={position} is in the future; use latest, or a time that has passed")
        roots = [(topic, root) for topic, roots in plan.sources.items() for root in roots]
        self._streams = {topic for topic, root in roots if not root.is_table}
        self._tables = {topic for topic, root in roots if root.is_table} | set(plan.table_sources)
        # The start offsets. They are looked up only once, so that a retried commit uses the same offsets.
        self._starts: dict[PartitionKey, int] | None = None
        self._is_done = self._timestamp == EARLIEST or not self._streams

    def commit(self, cluster: Admin) -> None:
        """Commit the start offsets if this is the program's first start.

        Call this before each attempt to join the group, even while some input topics are missing.
        """
        if self._is_done:
            return
        committed = cluster.committed(self._plan.app)
        if committed and self._starts is None:
            logger.info("%s has committed offsets, so %s does not apply", self._plan.app, SETTING)
            self._is_done = True
            return
        topics = cluster.topics([topic for topic in sorted(self._streams) if cluster.has_topic(topic)])
        places = [place for topic in topics for place in topic.keys if place not in committed]
        with closing(BulkReader(self._connection)) as reader:
            firsts = reader.offsets(places, EARLIEST) if places else {}
            if self._starts is None:
                self._starts = self._resolve(reader, places) if places else {}
        if places:
            codec = OffsetMetadataCodec(self._plan, {topic.name: topic.id for topic in topics})
            starts = {place: self._starts.get(place, 0) for place in places}
            # If a topic is also read as a table, read it from the beginning. The engine hides the earlier records from
            # its streams.
            offsets = {at: firsts[at] if at[0] in self._tables else max(firsts[at], starts[at]) for at in places}
            self._store(cluster, offsets, {at: codec.metadata(at[0], "", starts[at]) for at in places})
            skipped = sum(max(0, starts[place] - firsts[place]) for place in places)
            logger.warning("%s=%s: the streams skip %d earlier offsets", SETTING, self._position, skipped)
        self._is_done = bool(topics)

    def _resolve(self, reader: BulkReader, places: list[PartitionKey]) -> dict[PartitionKey, int]:
        """Return each partition's offset at the start time. If all records are older, use the end offset."""
        # Look up the ends first. Otherwise a record written between the two requests could be skipped.
        ends = reader.offsets(places, LATEST)
        if self._timestamp == LATEST:
            return ends
        return ends | {place: at for place, at in reader.offsets(places, self._timestamp).items() if at >= 0}

    def _store(self, cluster: Admin, offsets: dict[PartitionKey, int], metadata: dict[PartitionKey, str]) -> None:
        """Commit the start offsets. It is no error if another process has already done so and joined the group."""
        app = self._plan.app
        try:
            cluster.commit(app, offsets, metadata)
        except KafkaException as error:
            if error.args[0].code() not in _HAS_MEMBERS:
                raise
            # If the group has offsets, another process has already committed them, and there is no error.
            if not cluster.committed(app):
                reason = f"{SETTING} cannot be applied while group {app} has members that started without it"
                raise KafkaError(ErrorCode.REBALANCE_IN_PROGRESS, reason) from None
