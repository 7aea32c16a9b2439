"""Counts lines by source, severity and minute, exactly once across restarts. It does no I/O.

The state consists of the counts, the next offset of each partition, and the last position in each followed file. They
change together with each record, so a saved state describes the topic exactly up to its offsets. A record before those
offsets is a duplicate, whether it is redelivered after a rebalance or a restart.

A run is one process. `begin_run` notes the end offsets, to separate the backlog of earlier runs from the lines that
this run read.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from moldau.cli.quickstart.log_timestamps import minute_of
from moldau.connect.files.parsing.severity import severity_of
from moldau.connect.files.positions import FilePosition, position_of

# Minutes kept for each source. Older ones stay in the totals.
MOST_MINUTES = 240
# The most files, including rotated ones, whose position is kept.
MOST_POSITIONS = 10_000

Severities = dict[str, int]


class SavedCounts(msgspec.Struct):
    """The stored state, with the ids of the cluster and topic that it describes."""

    cluster_id: str
    topic_id: str
    nexts: dict[int, int]
    totals: dict[str, Severities]
    minutes: dict[str, dict[int, Severities]]
    positions: dict[str, FilePosition]


@dataclass(slots=True)
class LineCounts:
    """`totals` and `minutes` cover all runs; the other counters cover this run."""

    nexts: dict[int, int] = field(default_factory=dict)
    totals: dict[str, Severities] = field(default_factory=dict)
    minutes: dict[str, dict[int, Severities]] = field(default_factory=dict)
    run: dict[str, Severities] = field(default_factory=dict)
    counted: int = 0
    caught_up: int = 0
    repeated: int = 0
    foreign: int = 0
    _began: dict[int, int] = field(default_factory=dict)
    _positions: dict[str, FilePosition] = field(default_factory=dict)
    # The last record of each file generation since `positions` was called, so that only its position is parsed.
    _latest: dict[bytes, LineRecord] = field(default_factory=dict)

    def begin_run(self, ends: Mapping[int, int]) -> int:
        """Note the current end offsets. Returns the number of records that earlier runs left uncounted."""
        self._began = dict(ends)
        return sum(max(0, end - self.nexts.get(partition, 0)) for partition, end in ends.items())

    def count(self, partition: int, offset: int, record: LineRecord) -> bool:
        """Count a record; False for a duplicate. A record without a position header only counts as `foreign`."""
        if offset < self.nexts.get(partition, 0):
            self.repeated += 1
            return False
        self.nexts[partition] = offset + 1
        key, value, header, timestamp_ms = record
        if header is None:
            self.foreign += 1
            return True
        self._latest[header.partition(b" ")[0]] = record
        minute, severity = minute_of(value, timestamp_ms), severity_of(value)
        _add(self.totals.setdefault(key, {}), severity)
        of_source = self.minutes.setdefault(key, {})
        _add(of_source.setdefault(minute, {}), severity)
        if len(of_source) > 2 * MOST_MINUTES:
            self.minutes[key] = dict(sorted(of_source.items())[-MOST_MINUTES:])
        if offset < self._began.get(partition, 0):
            self.caught_up += 1
        else:
            self.counted += 1
            _add(self.run.setdefault(key, {}), severity)
        return True

    def positions(self) -> dict[str, FilePosition]:
        """The last position in each generation, up to `nexts`."""
        for key, value, header, timestamp_ms in self._latest.values():
            if header is not None and (known := position_of(key, value, header, timestamp_ms)) is not None:
                self._positions[known[0]] = known[1]
        self._latest.clear()
        if len(self._positions) > MOST_POSITIONS:
            by_age = sorted(self._positions.items(), key=lambda item: item[1].seen_ms)
            self._positions = dict(by_age[-MOST_POSITIONS:])
        return self._positions

    def latest_minutes(self) -> Iterator[tuple[str, int, Severities]]:
        """(source, its latest minute, the lines in it)"""
        for source, of_source in self.minutes.items():
            minute = max(of_source)
            yield source, minute, of_source[minute]

    def encode(self, cluster_id: str, topic_id: str) -> bytes:
        saved = SavedCounts(
            cluster_id=cluster_id,
            topic_id=topic_id,
            nexts=self.nexts,
            totals=self.totals,
            minutes=self.minutes,
            positions=self.positions(),
        )
        return msgspec.json.encode(saved)

    @classmethod
    def decode(cls, content: bytes, cluster_id: str, topic_id: str) -> LineCounts:
        """The saved state, or an empty one if it belongs to another topic. Raises ValueError for invalid content."""
        saved = msgspec.json.decode(content, type=SavedCounts)
        if (saved.cluster_id, saved.topic_id) != (cluster_id, topic_id):
            return cls()
        return cls(nexts=saved.nexts, totals=saved.totals, minutes=saved.minutes, _positions=saved.positions)


# key, value, position header (None where a record has none), timestamp in ms
LineRecord = tuple[str, bytes, bytes | None, int]


def _add(severities: Severities, severity: str) -> None:
    severities[severity] = severities.get(severity, 0) + 1
