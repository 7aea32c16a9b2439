"""Reads records at a mirror's source without copying them, as steps of a job."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.base.options import MIB
from moldau.core.protocol.batch import RecordBatch, read_batches
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from moldau.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from moldau.core.protocol.messages.metadata import MetadataResponseTopic
from moldau.core.protocol.mirror_problems import ProblemCode, code_of_error
from moldau.core.services.mirror.source import CONSUMER, MirrorSource, error_name
from moldau.core.services.mirror.sync_job import Steps, SyncFailed, next_turn

if TYPE_CHECKING:
    from moldau.core.services.environment import ServiceEnvironment


class SourcePartition(NamedTuple):
    topic: str
    partition: int


class SourceReader:
    """Reads the partitions of some topics from their leaders. It raises SyncFailed if one cannot be read."""

    def __init__(self, env: ServiceEnvironment, source: MirrorSource, topics: Iterable[MetadataResponseTopic]) -> None:
        self._env = env
        self._source = source
        self._topics = {topic.name or "": topic for topic in topics}
        for name, topic in self._topics.items():
            if topic.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                _require_success(name, topic.error_code)  # otherwise, the topic would look empty
        self.leaders = {
            SourcePartition(name, partition.partition_index): partition.leader_id
            for name, topic in self._topics.items()
            for partition in topic.partitions
        }

    def offsets(self, timestamp: int) -> Steps[dict[SourcePartition, int]]:
        """Return the earliest or latest offset of every partition."""
        offsets = {}
        for leader, topics in self._by_leader(self.leaders).items():
            request = ListOffsetsRequest(CONSUMER)
            for name, indexes in topics.items():
                partitions = [ListOffsetsPartition(index, timestamp=timestamp) for index in indexes]
                request.topics.append(ListOffsetsTopic(name, partitions))
            response = yield from self._source.ask_broker(leader, request)
            for topic in response.topics:
                for row in topic.partitions:
                    _require_success(topic.name, row.error_code)
                    offsets[SourcePartition(topic.name, row.partition_index)] = row.offset
        return offsets

    def read(
        self,
        positions: dict[SourcePartition, int],
        ends: Mapping[SourcePartition, int],
        take: Callable[[RecordBatch], None],
    ) -> Steps[bool]:
        """Fetch once from each leader, pass on the batches, and advance `positions`. Return whether all ended."""
        names = {topic.topic_id: name for name, topic in self._topics.items()}
        for leader, topics in self._by_leader(key for key in ends if positions[key] < ends[key]).items():
            request = FetchRequest(max_wait_ms=100, min_bytes=1, max_bytes=MIB // 2)
            for name, indexes in topics.items():
                partitions = [
                    FetchPartition(index, fetch_offset=positions[SourcePartition(name, index)], partition_max_bytes=MIB)
                    for index in indexes
                ]
                request.topics.append(FetchTopic(name, self._topics[name].topic_id, partitions))
            response = yield from self._source.ask_broker(leader, request, "schemas")
            _require_success(", ".join(topics), response.error_code)
            for topic in response.responses:
                for row in topic.partitions:
                    key = SourcePartition(topic.topic or names[topic.topic_id], row.partition_index)
                    _require_success(key.topic, row.error_code)
                    for batch in read_batches(row.records or b"", cut_tail=True):
                        if batch.base_offset >= ends[key]:
                            positions[key] = batch.base_offset
                            break
                        take(batch)
                        positions[key] = batch.next_offset
                        yield next_turn(self._env.soon)
        return all(positions[key] >= end for key, end in ends.items())

    def _by_leader(self, partitions: Iterable[SourcePartition]) -> dict[int, dict[str, list[int]]]:
        leaders: dict[int, dict[str, list[int]]] = {}
        for key in partitions:
            if self.leaders[key] < 0:
                raise SyncFailed(
                    f"{key.topic}-{key.partition} has no leader at the source", ProblemCode.NO_SOURCE_LEADER
                )
            leaders.setdefault(self.leaders[key], {}).setdefault(key.topic, []).append(key.partition)
        return leaders


def _require_success(topic: str, code: int) -> None:
    if code != ErrorCode.NONE:
        raise SyncFailed(
            f"cannot read {topic} at the source to select the schemas: {error_name(code)}", code_of_error(code)
        )
