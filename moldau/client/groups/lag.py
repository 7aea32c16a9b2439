"""Computes consumer lag in records and seconds, for all groups in a few requests.

Transaction markers do not count as lag. Aborted records count only for a share group that receives them. The lag in
seconds is the age of the oldest unread record. It is estimated only for partitions with lag, and cached while the
committed offset stays the same.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass

from moldau.client.admin.configs import mirrored_among
from moldau.client.admin.metadata import all_topics
from moldau.client.admin.offsets import list_offsets, partition_offsets
from moldau.client.config import Connection
from moldau.client.consumer.record_counts import RangeScan, RecordCount, RecordCounter
from moldau.client.groups.group_admin import SHARE
from moldau.client.groups.group_configs import ISOLATION_LEVEL
from moldau.client.groups.lag_time import record_times
from moldau.client.model import EARLIEST, LATEST, GroupDescription, PartitionKey, TopicDescription
from moldau.client.net.authentication import can_log_in
from moldau.client.net.broker_pool import BrokerPool

Position = tuple[PartitionKey, int]

# The lag in seconds is estimated for at most this many partitions per poll, starting with the largest lags.
TIME_LAG_PARTITIONS_MAX = 2000
# The prefix of the groups of sink connectors. Without a committed offset, a sink starts at the oldest record, so its
# lag is known. Other groups might start anywhere.
SINK_GROUP_PREFIX = "connect-"

_REMOTE_WAIT_MS = 1000  # if remote storage takes longer than this, the lag in seconds is not reported


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """A group's lag in one partition. `committed`, `end` and `records` are None if unknown.

    `waiting_since_ms` is the timestamp of the next record to read. It is None if it is unknown or there is no lag.
    """

    topic: str
    partition: int
    committed: int | None
    end: int | None
    waiting_since_ms: int | None = None
    start: int | None = None
    from_start: bool = False  # whether the group reads from `start` if it has no committed offset
    scan: RangeScan | None = None  # counts the records from the group's next offset
    # The offsets from `committed` up to this offset had no records. If retention deletes these offsets, the group has
    # lost nothing.
    no_record_before: int = 0
    is_shared: bool = False  # whether it is a share group, in which records after `committed` may be done already
    share_lag: int | None = None
    gets_aborted: bool | None = False  # whether the group receives aborted records; None if unknown
    awaits_mirror: bool = False  # whether a mirror has copied the topic's group offsets before its records

    @property
    def count(self) -> RecordCount | None:
        """The number of records that the group still has to process, or None if it is unknown."""
        if self.end is None or (self.committed is None and (self.start is None or not self.from_start)):
            return None
        offset = max(self.committed or 0, self.start or 0)
        scan = self.scan or RangeScan((self.topic, self.partition), offset, offset)
        if self.is_shared:
            return unfinished_records(scan, range(self.committed or 0, self.end), self.share_lag, self.gets_aborted)
        return scan.count(self.end)

    @property
    def records(self) -> int | None:
        return None if (count := self.count) is None else count.records

    @property
    def is_exact(self) -> bool:
        """Whether `records` is an exact count rather than an upper bound."""
        return (count := self.count) is None or count.is_exact

    @property
    def is_after_end(self) -> bool:
        """Whether the committed offset is after the log end. `records` is then 0, although records may be unread."""
        is_after = self.committed is not None and self.end is not None and self.committed > self.end
        return is_after and not self.awaits_mirror

    @property
    def lost(self) -> int:
        """An upper bound on the number of records that were deleted before the group read them."""
        if self.committed is None or self.start is None or self.share_lag == 0:
            return 0
        return max(0, self.start - max(self.committed, self.no_record_before))


@dataclass(frozen=True, slots=True)
class GroupLag:
    """A group's lag in all its partitions."""

    group: GroupDescription
    partitions: tuple[PartitionLag, ...]

    @property
    def records(self) -> int:
        return sum(part.records or 0 for part in self.partitions)

    @property
    def is_exact(self) -> bool:
        return all(part.is_exact for part in self.partitions)

    @property
    def unknown(self) -> int:
        """The number of partitions whose lag is unknown, because they have no committed offset or no leader."""
        return sum(part.records is None for part in self.partitions)

    @property
    def offline(self) -> int:
        """How many partitions have no known end offset. `records` leaves them out."""
        return sum(part.end is None for part in self.partitions)

    @property
    def after_end(self) -> int:
        """How many partitions have a committed offset after their log end."""
        return sum(part.is_after_end for part in self.partitions)

    @property
    def lost(self) -> int:
        return sum(part.lost for part in self.partitions)

    def seconds(self, now_ms: int) -> float | None:
        """Return the age of the oldest unread record in seconds: 0 if there is no lag, or None if it is unknown."""
        since = [part.waiting_since_ms for part in self.partitions if part.waiting_since_ms is not None]
        if since:
            return max(0.0, (now_ms - min(since)) / 1000)
        return None if self.records else 0.0


class LagReader:
    """Reads the lag of groups, and caches counts and timestamps between polls.

    Times are record timestamps, so they are only as accurate as the producers' clocks.
    """

    def __init__(self) -> None:
        self._times: dict[Position, int] = {}
        self._counter = RecordCounter()
        self._scans: Mapping[Position, RangeScan] = {}
        self._no_record_before: dict[Position, int] = {}  # maps a committed offset to the next offset with a record

    def read(
        self,
        brokers: BrokerPool,
        leaders: Mapping[PartitionKey, int],
        groups: Mapping[str, GroupDescription],
        now_ms: int,
        topics: Collection[TopicDescription] = (),
    ) -> dict[str, GroupLag]:
        """Return the lag of each group, by name. Records are counted only in the `topics` that the user may read."""
        keys = {key for group in groups.values() for key in group.partitions}
        ends = partition_offsets(brokers, leaders, keys, LATEST)
        positions = (position for group in groups.values() for position in _next_offsets(group).items())
        behind = [(ends[key] - offset, key, offset) for key, offset in positions if offset < ends.get(key, -1)]
        behind.sort(reverse=True)
        starts = partition_offsets(brokers, leaders, {key for _, key, _ in behind}, EARLIEST)
        # If retention deleted unread records, the next record is at the log start offset.
        waiting = [(key, max(offset, starts.get(key, 0))) for _, key, offset in behind]
        self._scans = self._counter.scan(brokers, topics, waiting, ends)
        self._note_gaps([(key, offset) for _, key, offset in behind], starts)
        kinds = {gets_aborted(group) is not False for group in groups.values()}
        waiting = [(key, _next_record(self._scans[key, offset], kind)) for key, offset in waiting for kind in kinds]
        waiting = [(key, offset) for key, offset in waiting if offset < ends[key]]
        self._times = self._found_times(
            brokers, leaders, list(dict.fromkeys(waiting))[:TIME_LAG_PARTITIONS_MAX], now_ms
        )
        committed = (position for group in groups.values() for position in group.committed.items())
        ahead = {key[0] for key, offset in committed if offset > ends.get(key, offset)}
        mirrored = mirrored_among(
            brokers, [topic.name for topic in topics if topic.name in ahead and "DESCRIBE_CONFIGS" in topic.may]
        )
        return {
            name: GroupLag(
                group,
                tuple(self._partition(group, key, starts, ends, mirrored) for key in group.partitions),
            )
            for name, group in groups.items()
        }

    def _note_gaps(self, behind: Iterable[Position], starts: Mapping[PartitionKey, int]) -> None:
        """Remember how many offsets after each committed offset hold no records, but only markers or gaps.

        When retention later deletes these offsets, they must not be reported as lost records.
        """
        known = self._no_record_before
        self._no_record_before = {}
        for key, committed in behind:
            scan = self._scans[key, max(committed, starts.get(key, 0))]
            until = known.get((key, committed), committed)
            self._no_record_before[key, committed] = _next_record(scan) if scan.start <= until else until

    def _found_times(
        self, brokers: BrokerPool, leaders: Mapping[PartitionKey, int], waiting: Sequence[Position], now_ms: int
    ) -> dict[Position, int]:
        """Return the timestamps of the records at the `waiting` offsets, from the cache where possible."""
        timestamps = {position: self._times[position] for position in waiting if position in self._times}
        rest = [position for position in waiting if position not in timestamps]
        while rest:
            # A request may list each partition only once, so several offsets of one partition need several rounds.
            asked = dict(reversed(rest))
            times = record_times(lambda at: list_offsets(brokers, leaders, at, wait_ms=_REMOTE_WAIT_MS), asked, now_ms)
            timestamps.update(((key, asked[key]), ms) for key, ms in times.items())
            rest = [(key, offset) for key, offset in rest if asked[key] != offset]
        return timestamps

    def _partition(
        self,
        group: GroupDescription,
        key: PartitionKey,
        starts: Mapping[PartitionKey, int],
        ends: Mapping[PartitionKey, int],
        mirrored: Collection[str],
    ) -> PartitionLag:
        """Build a group's PartitionLag for one partition, from the counts and timestamps of the current poll."""
        committed = group.committed.get(key)
        start = starts.get(key)
        from_start = committed is None and group.name.startswith(SINK_GROUP_PREFIX)
        if from_start and ends.get(key) == 0:
            start = 0
        is_known = committed is not None or from_start
        scan = self._scans.get((key, max(committed or 0, start or 0))) if is_known else None
        share_lag = group.share_lag.get(key)
        aborted = gets_aborted(group)
        since_ms = None
        if scan is not None and share_lag != 0:
            since_ms = self._times.get((key, _next_record(scan, aborted is not False)))
        no_record_before = self._no_record_before.get((key, committed or 0), 0) if aborted is False else 0
        return PartitionLag(
            *key,
            committed,
            ends.get(key),
            since_ms,
            start,
            from_start,
            scan,
            no_record_before,
            key in group.share_lag,
            share_lag,
            aborted,
            awaits_mirror=key[0] in mirrored,
        )


def unread_records(
    connection: Connection,
    committed: Mapping[PartitionKey, int],
    ends: Mapping[PartitionKey, int],
    share_group: GroupDescription | None = None,
) -> dict[PartitionKey, RecordCount]:
    """Count the records after a group's committed offsets. Only the partitions in `ends` are counted.

    For a share group, only unfinished records count. If Moldau's own client does not support the login method, the
    counts are upper bounds. Raise Unreachable, LoginFailed, KafkaError or ConfigError on failure.
    """
    counts = {key: RecordCount(0) for key in committed if key in ends}
    behind = {key: offset for key, offset in committed.items() if offset < ends.get(key, 0)}
    if not behind or not can_log_in(connection.settings):
        return counts | {key: RecordCount(ends[key] - offset, is_exact=False) for key, offset in behind.items()}
    with BrokerPool(connection) as brokers:
        topics = all_topics(brokers).values()
        leaders = {(topic.name, part.id): part.leader for topic in topics for part in topic.partitions}
        starts = partition_offsets(brokers, {key: node for key, node in leaders.items() if node >= 0}, behind, EARLIEST)
        waiting = [(key, max(offset, starts.get(key, 0))) for key, offset in behind.items()]
        scans = RecordCounter(waits=False).scan(brokers, topics, waiting, ends)
    if share_group is None:
        return counts | {key: scan.count(ends[key]) for (key, _), scan in scans.items()}
    lags = share_group.share_lag
    aborted = gets_aborted(share_group)
    return counts | {
        key: unfinished_records(scan, range(committed[key], ends[key]), lags.get(key), aborted)
        for (key, _), scan in scans.items()
    }


def gets_aborted(group: GroupDescription) -> bool | None:
    """Return whether aborted records count as a group's lag, or None if a share group's configs are unknown."""
    if group.kind != SHARE:
        return False
    if group.share_configs is None:
        return None
    return group.share_configs.get(ISOLATION_LEVEL, "").strip().lower() != "read_committed"


def unfinished_records(
    scan: RangeScan, offsets: range, share_lag: int | None, with_aborted: bool | None
) -> RecordCount:
    """Return a share group's lag in one partition. `offsets` runs from the group's start offset to the log end.

    The result is the smaller of two upper bounds. The count from `scan` includes records that are already finished. The
    broker's `share_lag` counts every offset that the group has not reached yet, even an offset without a record. If
    both bounds may be too high, the result is marked as inexact.
    """
    after_start = scan.count(offsets.stop, with_aborted=with_aborted is not False)
    if share_lag is None:
        return RecordCount(after_start.records, is_exact=not after_start.records)
    count = RecordCount(share_lag) if share_lag <= after_start.records else after_start
    is_bound = max(share_lag, after_start.records) < len(offsets) or (with_aborted is None and scan.aborted)
    return count._replace(is_exact=False) if is_bound and count.records else count


def _next_record(scan: RangeScan, with_aborted: bool = False) -> int:
    """Return the first offset in a scan that holds a record or was not fetched yet."""
    first = scan.reached if scan.first is None else scan.first
    return min(first, scan.first_aborted) if with_aborted and scan.first_aborted is not None else first


def _next_offsets(group: GroupDescription) -> Mapping[PartitionKey, int]:
    """Return the offsets that a group reads next. For a sink connector, a missing offset counts as 0."""
    if not group.name.startswith(SINK_GROUP_PREFIX):
        return group.committed
    return {**dict.fromkeys(group.owners, 0), **group.committed}
