"""`moldau_consumergroup_lag_seconds` is the broker's clock minus the first timestamp of the group's next batch.

The value depends on the producers' clocks, and is 0 if the group has caught up. A scrape looks up at most 100 changed
offsets, in rotation, and fetches at most 4 MB from other brokers. The other series report the age at their previous
offset, which is too high. After a start, a series appears at its first lookup. The lookup of an offset in remote
storage downloads its object, so it may succeed only in the next scrape.

Implementation:
A lookup reads one batch header from the local log, or asks the leader if there is no local replica. Results are cached,
so a stalled group costs one lookup and a caught-up group none.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from moldau.core.base.batching import batched
from moldau.core.base.errors import CorruptData, KafkaError
from moldau.core.base.prometheus import Metric
from moldau.core.log import timestamp_lookup
from moldau.core.log.log_reader import LogReader
from moldau.core.log.remote.download_cache import NotCached
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica import LocalReplica
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import LINES_PER_PIECE
from moldau.core.server.metrics.leader_offsets import LeaderOffsets, MetricsPartition
from moldau.core.server.monitoring.http_server import BodyPiece

LOOK_UPS_MAX = 100  # per scrape; each takes well under a millisecond


class GroupOffset(NamedTuple):
    """A group's committed offset in one partition. `labels`: group and topic."""

    labels: str
    number: int
    offset: int
    lag: int | None  # None if the high watermark is unknown
    place: MetricsPartition | None  # None for a partition that the metadata does not know
    replica: LocalReplica | None  # the local replica

    @property
    def key(self) -> tuple[str, int, bytes]:
        """Includes the topic id, which changes when a topic is recreated."""
        return self.labels, self.number, b"" if self.place is None else self.place.topic_id


class OffsetTimestamp(NamedTuple):
    """The timestamp of the first record at or after an offset."""

    offset: int
    timestamp: int


class LagSecondsMetrics:
    """For all groups; kept between scrapes."""

    def __init__(self, leaders: LeaderOffsets) -> None:
        self._leaders = leaders
        self._seen: dict[tuple[str, int, bytes], OffsetTimestamp] = {}
        self._turn = 0

    def pieces(self, positions: Sequence[GroupOffset], now_ms: int) -> Iterator[BodyPiece]:
        """`now_ms` is wall-clock time, like record timestamps."""
        seen: dict[tuple[str, int, bytes], OffsetTimestamp] = {}
        moved: list[GroupOffset] = []
        for some in batched(positions, LINES_PER_PIECE):
            for each in some:
                if each.lag:
                    before = self._seen.get(each.key)
                    if before is not None and before.offset <= each.offset:
                        seen[each.key] = before
                    if before is None or before.offset != each.offset:
                        moved.append(each)
            yield ""
        elsewhere: list[GroupOffset] = []
        for each in self._chosen(moved):
            if not _is_local(each):
                elsewhere.append(each)
            elif (timestamp := _timestamp(each)) is not None:
                seen[each.key] = OffsetTimestamp(each.offset, timestamp)
            yield ""
        if elsewhere:
            asked = self._leaders.times([(each.place, each.offset) for each in elsewhere if each.place is not None])
            yield asked
            for each in elsewhere:
                found = None if each.place is None else (asked.value or {}).get((each.place, each.offset))
                if found is not None:
                    seen[each.key] = OffsetTimestamp(each.offset, found)
        self._seen = seen
        yield from position_lines(names.GROUP_LAG_SECONDS, positions, lambda position: _age(position, seen, now_ms))

    def _chosen(self, moved: list[GroupOffset]) -> list[GroupOffset]:
        """The offsets to look up in this scrape."""
        if len(moved) <= LOOK_UPS_MAX:
            return moved
        start = self._turn % len(moved)
        self._turn = start + LOOK_UPS_MAX
        return (moved[start:] + moved[:start])[:LOOK_UPS_MAX]


def position_lines(
    metric: Metric, positions: Sequence[GroupOffset], read: Callable[[GroupOffset], float | None]
) -> Iterator[str]:
    """Yield the metric's header, and a line for each committed offset whose value is known."""
    yield metric.head()
    for some in batched(positions, LINES_PER_PIECE):
        yield "".join(
            f'{metric.name}{{{position.labels},partition="{position.number}"}} {value}\n'
            for position in some
            if (value := read(position)) is not None
        )


def _age(position: GroupOffset, seen: dict[tuple[str, int, bytes], OffsetTimestamp], now_ms: int) -> float | None:
    if position.lag == 0:
        return 0
    found = seen.get(position.key)
    return None if found is None else max(0, now_ms - found.timestamp) / 1000


def _is_local(position: GroupOffset) -> bool:
    """Whether this broker has the record, as leader or follower."""
    replica = position.replica
    if replica is None or replica.closed or replica.log.offline:
        return False
    if max(position.offset, replica.log.earliest_offset) < replica.log.start_offset:
        return isinstance(replica, Partition)  # the leader has probably downloaded it for the group
    return position.offset < replica.log.end_offset


def _timestamp(position: GroupOffset) -> int | None:
    """None if it cannot be read, or not yet."""
    if position.replica is None:
        return None
    log = position.replica.log
    offset = max(position.offset, log.earliest_offset)
    try:
        source: LogReader = log
        if offset < log.start_offset:
            if log.remote is None:
                return None
            source = log.remote.chunk_at(offset) or log
        return timestamp_lookup.timestamp_at_offset(source, offset)
    except (OSError, CorruptData, KafkaError, NotCached):
        return None  # the error is reported to consumers when they fetch
