"""Asks other brokers for the offsets and timestamps that a coordinator needs to compute group lag.

A scrape sends ListOffsets to each leader for the high watermarks, and one small Fetch per committed offset for its
timestamp. It waits at most `TIMEOUT_MS` for each of these two phases.

Leaders may be Moldau or Apache Kafka brokers. This broker sends the requests as an ordinary consumer, so with ACLs its
principal needs DESCRIBE and READ on the topics.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.batching import batched
from moldau.core.base.errors import CorruptData, ErrorCode
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, when_complete
from moldau.core.metadata.image.metadata_image import NO_LEADER
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from moldau.core.base.clock import Clock
    from moldau.core.metadata.image.metadata_image import MetadataImage
    from moldau.core.replication.replica_manager import ReplicaManager

log = logging.getLogger("moldau.server")

PURPOSE = "metrics"  # names the connections to other brokers that this module uses
TIMEOUT_MS = 2_000  # the timeout for each phase of a scrape; Prometheus waits 10 s by default
PARTITIONS_AT_ONCE = 500  # partitions per ListOffsets request
BYTES_MAX = 4 << 20  # the most that one scrape fetches; each timestamp lookup returns a whole batch
# How long a Fetch waits for a record in remote storage. Do not lower this value: the leader extends any shorter wait to
# one second.
DOWNLOAD_WAIT_MS = 100
LATEST = -1
EARLIEST = -2
CONSUMER = -1

_AUTHORIZATION_ERRORS = frozenset({ErrorCode.TOPIC_AUTHORIZATION_FAILED, ErrorCode.CLUSTER_AUTHORIZATION_FAILED})


class MetricsPartition(NamedTuple):
    """A partition, with the topic id to detect recreated topics."""

    topic: str
    topic_id: bytes
    partition: int


class LeaderOffsets:
    """Looks up offsets and timestamps of partitions that other brokers lead.

    Keep this object between scrapes: if a leader does not respond, its last known offset is used. With
    `which=EARLIEST`, `ends` returns log start offsets instead of high watermarks.
    """

    def __init__(
        self, replicas: ReplicaManager, clock: Clock, image: Callable[[], MetadataImage], which: int = LATEST
    ) -> None:
        self._which = which
        self._replicas = replicas
        self._clock = clock
        self._image = image
        self._ends: dict[MetricsPartition, int] = {}
        self._warnings = LogLimiter(log)

    def ends(self, places: Iterable[MetricsPartition]) -> Pending[dict[MetricsPartition, int]]:
        """Ask the leaders for these partitions' high watermarks. The result omits any that are unknown."""
        wanted = set(places)
        self._ends = {place: end for place, end in self._ends.items() if place in wanted}
        answer: Pending[dict[MetricsPartition, int]] = Pending()
        by_leader: dict[int, list[MetricsPartition]] = {}
        for place in wanted:
            leader = self._leader_of(place)
            if leader != NO_LEADER:
                by_leader.setdefault(leader, []).append(place)
        asked = [(leader, batch) for leader, led in by_leader.items() for batch in batched(led, PARTITIONS_AT_ONCE)]
        requests: list[bool | Pending[bool]] = [self._request_end_offsets(leader, batch) for leader, batch in asked]
        when_complete(gather_pending(requests), lambda _: answer.complete(self._ends))
        return answer

    def _request_end_offsets(self, leader: int, places: list[MetricsPartition]) -> Pending[bool]:
        """Send one ListOffsets request to a leader, and store the offsets that it returns."""
        done: Pending[bool] = Pending()
        topics: dict[str, ListOffsetsTopic] = {}
        by_name: dict[tuple[str, int], MetricsPartition] = {}
        for place in places:
            topic = topics.setdefault(place.topic, ListOffsetsTopic(place.topic))
            topic.partitions.append(ListOffsetsPartition(place.partition, timestamp=self._which))
            by_name[place.topic, place.partition] = place
        request = ListOffsetsRequest(CONSUMER, topics=list(topics.values()), timeout_ms=TIMEOUT_MS)

        def answered(outcome: ListOffsetsResponse | RequestFailure) -> None:
            if not isinstance(outcome, RequestFailure):
                for topic in outcome.topics:
                    for part in topic.partitions:
                        place = by_name.get((topic.name, part.partition_index))
                        if part.error_code:
                            self._failed(leader, part.error_code)
                        elif place is not None:
                            self._ends[place] = part.offset
            done.complete(True)

        self._send(leader, request, answered, TIMEOUT_MS)
        return done

    def times(
        self, positions: Sequence[tuple[MetricsPartition, int]]
    ) -> Pending[dict[tuple[MetricsPartition, int], int]]:
        """Fetch the batch timestamps at these offsets from their leaders, within the time and size limits."""
        answer: Pending[dict[tuple[MetricsPartition, int], int]] = Pending()
        timestamps: dict[tuple[MetricsPartition, int], int] = {}
        waiting = deque(positions)
        silent = {NO_LEADER}  # unresponsive leaders are not asked again
        deadline_ms = self._clock.monotonic_ms() + TIMEOUT_MS
        bytes_left = BYTES_MAX

        def look_up_next() -> None:
            """Send one Fetch, so that at most one batch is in memory."""
            while waiting and bytes_left > 0 and (left_ms := deadline_ms - self._clock.monotonic_ms()) > 0:
                place, offset = waiting.popleft()
                leader = self._leader_of(place)
                if leader not in silent:
                    part = FetchPartition(place.partition, fetch_offset=offset, partition_max_bytes=1)
                    topic = FetchTopic(place.topic, place.topic_id, [part])
                    request = FetchRequest(max_wait_ms=DOWNLOAD_WAIT_MS, min_bytes=1, max_bytes=1, topics=[topic])
                    self._send(leader, request, partial(responded, leader, place, offset), left_ms)
                    return
            answer.complete(timestamps)

        def responded(
            leader: int, place: MetricsPartition, offset: int, outcome: FetchResponse | RequestFailure
        ) -> None:
            """Record the timestamp of the first batch in a leader's Fetch response, then start the next lookup."""
            nonlocal bytes_left
            if isinstance(outcome, RequestFailure):
                silent.add(leader)
            else:
                for part in (part for topic in outcome.responses for part in topic.partitions):
                    if part.error_code:
                        self._failed(leader, part.error_code)
                    elif part.records:
                        bytes_left -= len(part.records)
                        if (timestamp := _first_timestamp(part.records)) is not None:
                            timestamps[place, offset] = timestamp
            look_up_next()

        look_up_next()
        return answer

    def _leader_of(self, place: MetricsPartition) -> int:
        """Return a partition's leader, or NO_LEADER if it has none or this broker leads it."""
        partition = self._image().partition(place.topic, place.partition)
        leader = NO_LEADER if partition is None else partition.leader
        return NO_LEADER if leader == self._replicas.node_id else leader

    def _send(self, leader: int, request: object, then: Callable[..., None], timeout_ms: int) -> None:
        peers = self._replicas.peers
        if peers is None:
            then(RequestFailure.UNSUPPORTED)
        else:
            peers.send(leader, PURPOSE, request, then, timeout_ms)

    def _failed(self, leader: int, code: int) -> None:
        """Log an authorization failure once. Other errors resolve as metadata propagates."""
        if code in _AUTHORIZATION_ERRORS:
            self._warnings.warn(
                "consumer lag metrics are missing for partitions led by broker %d, which responded with %s. Add this "
                "broker's principal to super.users, or allow it to DESCRIBE and READ all topics",
                leader,
                ErrorCode(code).name,
            )


def _first_timestamp(records: bytes) -> int | None:
    """Return the timestamp of a batch's first record, or None if it has none or the batch is corrupt."""
    try:
        batch = RecordBatch(records)
    except CorruptData:
        return None
    timestamp = batch.max_timestamp if batch.is_append_time else batch.base_timestamp
    return None if timestamp < 0 else timestamp
