"""Consumer lag in records and seconds, for all groups in a few requests.

Seconds are the age of the oldest unread record. They are estimated only for partitions with lag, and cached while the
committed offset stays the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from moldau.client.admin.offsets import list_offsets
from moldau.client.groups.lag_time import record_times
from moldau.client.model import EARLIEST, LATEST, GroupDescription, PartitionKey
from moldau.client.net.broker_pool import BrokerPool

Position = tuple[PartitionKey, int]

# Partitions whose lag in seconds is estimated in one poll. The largest lags come first.
TIME_LAG_PARTITIONS_MAX = 2000
# Sink connectors start at the oldest record. For other groups without a committed offset, the start is not known.
SINK_GROUP_PREFIX = "connect-"


@dataclass(frozen=True, slots=True)
class PartitionLag:
    """`committed`, `end` and `records` are None if unknown. `lost`: records that retention deleted unread.

    `waiting_since_ms`: the timestamp of the next record to read; None without lag.
    """

    topic: str
    partition: int
    committed: int | None
    end: int | None
    waiting_since_ms: int | None = None
    start: int | None = None
    from_start: bool = False  # without a committed offset, the group reads from `start`

    @property
    def records(self) -> int | None:
        offset = self.start if self.committed is None and self.from_start else self.committed
        return None if offset is None or self.end is None else max(0, self.end - offset)

    @property
    def lost(self) -> int:
        return 0 if self.committed is None or self.start is None else max(0, self.start - self.committed)


@dataclass(frozen=True, slots=True)
class GroupLag:
    """`unknown`: assigned partitions without a committed offset, and partitions without a leader."""

    group: GroupDescription
    partitions: tuple[PartitionLag, ...]

    @property
    def records(self) -> int:
        return sum(part.records or 0 for part in self.partitions)

    @property
    def unknown(self) -> int:
        return sum(part.records is None for part in self.partitions)

    @property
    def lost(self) -> int:
        return sum(part.lost for part in self.partitions)

    def seconds(self, now_ms: int) -> float | None:
        """The age of the oldest unread record; 0 without lag, None if unknown."""
        since = [part.waiting_since_ms for part in self.partitions if part.waiting_since_ms is not None]
        if since:
            return max(0.0, (now_ms - min(since)) / 1000)
        return None if self.records else 0.0


class LagReader:
    """Polls the lag. Times are record timestamps, so they are only as accurate as the producers' clocks."""

    def __init__(self) -> None:
        self._times: dict[Position, int] = {}

    def read(
        self,
        brokers: BrokerPool,
        leaders: Mapping[PartitionKey, int],
        groups: Mapping[str, GroupDescription],
        now_ms: int,
    ) -> dict[str, GroupLag]:
        """The lag of each group, by name."""
        keys = {key for group in groups.values() for key in (*group.committed, *group.owners)}
        ends = _offsets(brokers, leaders, keys, LATEST)
        behind = sorted(
            (
                (ends[key] - offset, key, offset)
                for group in groups.values()
                for key, offset in _next_offsets(group).items()
                if offset < ends.get(key, -1)
            ),
            reverse=True,
        )
        starts = _offsets(brokers, leaders, {key for _, key, _ in behind}, EARLIEST)
        # If retention deleted unread records, the next record is at the log start offset.
        waiting = [(key, max(offset, starts.get(key, 0))) for _, key, offset in behind]
        waiting = [(key, offset) for key, offset in waiting if offset < ends[key]]
        self._times = self._found_times(
            brokers, leaders, list(dict.fromkeys(waiting))[:TIME_LAG_PARTITIONS_MAX], now_ms
        )
        return {
            name: GroupLag(
                group,
                tuple(self._partition(group, key, starts, ends) for key in sorted({*group.committed, *group.owners})),
            )
            for name, group in groups.items()
        }

    def _found_times(
        self, brokers: BrokerPool, leaders: Mapping[PartitionKey, int], waiting: Sequence[Position], now_ms: int
    ) -> dict[Position, int]:
        """The timestamps of the records at these offsets, from the cache where possible."""
        found = {position: self._times[position] for position in waiting if position in self._times}
        rest = [position for position in waiting if position not in found]
        while rest:
            # Groups may be at different offsets of a partition, which a request can name only once.
            asked = dict(reversed(rest))
            times = record_times(lambda times: list_offsets(brokers, leaders, times), asked, now_ms)
            found.update(((key, asked[key]), ms) for key, ms in times.items())
            rest = [(key, offset) for key, offset in rest if asked[key] != offset]
        return found

    def _partition(
        self,
        group: GroupDescription,
        key: PartitionKey,
        starts: Mapping[PartitionKey, int],
        ends: Mapping[PartitionKey, int],
    ) -> PartitionLag:
        committed, start = group.committed.get(key), starts.get(key)
        from_start = committed is None and group.name.startswith(SINK_GROUP_PREFIX)
        if from_start and ends.get(key) == 0:
            start = 0
        is_known = committed is not None or from_start
        since_ms = self._times.get((key, max(committed or 0, start or 0))) if is_known else None
        return PartitionLag(*key, committed, ends.get(key), since_ms, start, from_start)


def _next_offsets(group: GroupDescription) -> Mapping[PartitionKey, int]:
    if not group.name.startswith(SINK_GROUP_PREFIX):
        return group.committed
    return {**dict.fromkeys(group.owners, 0), **group.committed}


def _offsets(
    brokers: BrokerPool, leaders: Mapping[PartitionKey, int], keys: Iterable[PartitionKey], time_ms: int
) -> dict[PartitionKey, int]:
    found = list_offsets(brokers, leaders, dict.fromkeys(keys, time_ms))
    return {key: each.offset for key, each in found.items()}
