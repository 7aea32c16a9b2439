"""Restores state from local snapshots and changelogs, and shows the progress.

A partition starts from its snapshot, if any, and then reads the rest of its changelog. Records are read a batch at a
time, so that the state can spill and the process stays in its group. A rebalance or a stop interrupts the restore.
"""

from __future__ import annotations

import logging
import sys
import time
from bisect import bisect_right
from collections.abc import Callable, Collection, Container, Iterator, Sequence
from functools import partial
from typing import NamedTuple, TextIO

from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition
from moldau.client.consumer.fingerprints import read_identities
from moldau.client.model import EARLIEST, LATEST
from moldau.client.pipeline.reports import RestoreProgress
from moldau.streams.columnar.batch_table import running_counts
from moldau.streams.columnar.records import columns
from moldau.streams.engine.sources.schema_headers import with_schema_prefixes
from moldau.streams.state.changelog import Changelog, Pair, TimedPairs
from moldau.streams.state.snapshot_file import LoadedSnapshot
from moldau.streams.state.snapshot_manager import ChangelogExtent, FingerprintReader, Partition, StateSnapshotManager

logger = logging.getLogger("moldau.streams")
_progress = logging.getLogger("moldau.streams.progress")

_READ_S = 0.02
BATCH_RECORDS = 1 << 15
_BULK_RECORDS = 2048  # decode smaller fetches in Python, which avoids loading the compiled decoder
_BATCH_BYTES = 8 << 20
_BAR_INTERVAL_S = 0.2
_LOG_INTERVAL_S = 5.0
_BAR_WIDTH = 30


class RestoreInterrupted(Exception):
    """A rebalance or a stop makes the rest of a restore pointless."""


class RestorePoint(NamedTuple):
    """A changelog's usable snapshot, if any, and the offsets of the records that must follow it."""

    saved: LoadedSnapshot | None
    start: int
    end: int


def restore_points(
    reader: BulkReader,
    logs: Collection[Partition],
    snapshots: StateSnapshotManager,
    shape: Callable[[str], str],
    fingerprints: FingerprintReader,
) -> dict[Partition, RestorePoint]:
    """Return where the restore of each changelog begins and ends."""
    # Include open transactions in the end offsets. A killed process may have left one open, with committed records
    # after it.
    ends = reader.offsets(logs, LATEST, with_open=True)
    first = reader.offsets(logs, EARLIEST)
    # Look up all topic ids now, because a read may replace the cached metadata with that of a single topic.
    topic_ids = {topic: reader.topic_id(topic) for topic, _ in logs}
    points = {}
    for log in logs:
        extent = ChangelogExtent(topic_ids[log[0]], first[log], ends[log], partial(_epoch_end, reader, log))
        saved = snapshots.find(log, extent, shape(log[0]), fingerprints)
        points[log] = RestorePoint(saved, first[log] if saved is None else saved.offset, ends[log])
    return points


def _epoch_end(reader: BulkReader, log: Partition, epoch: int) -> tuple[int, int]:
    """Return (leader epoch, end offset) for a changelog. The result is for its highest epoch up to `epoch`."""
    reader.offsets([log], LATEST)  # finds the leader
    return reader.epoch_ends({log: epoch})[log]


class RestoreDisplay:
    """Shows a restore's progress as a bar on a terminal, or else in the log. A quick restore shows nothing."""

    def __init__(
        self, output: TextIO | None = None, now_s: Callable[[], float] = time.monotonic, verb: str = "restoring"
    ) -> None:
        self._verb = verb
        self._output = output or sys.stderr
        self._is_terminal = self._output is not None and self._output.isatty()
        self._interval_s = _BAR_INTERVAL_S if self._is_terminal else _LOG_INTERVAL_S
        self._now_s = now_s
        self._began_s = self._shown_s = now_s()
        self._has_bar = False

    def show(self, progress: RestoreProgress) -> None:
        now_s = self._now_s()
        if now_s - self._shown_s < self._interval_s or not progress.done:
            return
        self._shown_s = now_s
        share = progress.done / progress.total
        left_s = (now_s - self._began_s) * (1 - share) / share
        text = f"{int(100 * share)}% of {progress.total:,} records, {left_s:.0f} s left"
        if self._is_terminal:
            # The cursor returns to the start, so that a log line overwrites the bar.
            self._output.write(f"{self._verb} [{'#' * int(_BAR_WIDTH * share):<{_BAR_WIDTH}}] {text}\x1b[K\r")
            self._output.flush()
            self._has_bar = True
        else:
            _progress.info("%s state: %s", self._verb, text)

    def close(self) -> None:
        if self._has_bar:
            self._output.write("\x1b[K")
            self._output.flush()


class StateRestorer:
    """Reads the snapshots and changelogs from which tasks restore their state.

    `poll` keeps the group membership alive, and may raise RestoreInterrupted. Other threads may read `progress`.
    """

    def __init__(self, reader: BulkReader, poll: Callable[[], None], with_schemas: Container[str] = ()) -> None:
        self._with_schemas = with_schemas  # the topics whose schema ids may be in headers
        self.progress = RestoreProgress()
        self._reader = reader
        self._poll = poll
        self._display = RestoreDisplay()
        self._reached: dict[Partition, int] = {}
        self._records = 0
        self._snapshots = 0

    def changelogs(
        self, logs: Collection[Partition], snapshots: StateSnapshotManager, shape: Callable[[str], str]
    ) -> dict[Partition, Changelog]:
        """Return a `Changelog` for each partition, with its usable snapshot and a reader for the later records.

        To validate a snapshot, the last changelog record that it covers is fetched now. The later records are fetched
        when a store asks for them.
        """
        if not logs:
            return {}
        fingerprints = partial(read_identities, self._reader, waiting=self._poll)
        changelogs = {}
        for log, point in restore_points(self._reader, logs, snapshots, shape, fingerprints).items():
            self._reached[log] = point.start
            timed = partial(self._batches, log, point.start, point.end)
            changelogs[log] = Changelog(partial(_without_times, timed), point.end, point.saved, timed)
            self._snapshots += point.saved is not None
        self.progress = RestoreProgress(0, sum(changelogs[log].end - self._reached[log] for log in logs))
        return changelogs

    def _batches(self, log: Partition, start: int, end: int) -> Iterator[TimedPairs]:
        """Yield a changelog's records from `start` to `end` in batches, and poll the group between them."""
        self._reader.seek({log: start})
        batch: list[Pair] = []
        times: list[int] = []
        size = 0
        while self._reader.forget_finished({log: end}):
            self._poll()
            for piece in (piece for part in self._reader.read(_READ_S) for piece in pieces(part, BATCH_RECORDS // 8)):
                pairs, timestamps = decoded(piece, has_schemas=log[0] in self._with_schemas)
                times += timestamps
                batch += pairs
                size += sum(len(value) for _, value in pairs if value)
                if len(batch) >= BATCH_RECORDS or size >= _BATCH_BYTES:
                    yield batch, times
                    self._advance(log, min(piece.next_position, end), len(batch))
                    batch = []
                    times = []
                    size = 0
                    self._poll()
        if batch:
            yield batch, times
        self._advance(log, end, len(batch))

    def _advance(self, log: Partition, offset: int, records: int) -> None:
        """Record that a changelog was restored up to `offset`, and update the progress display."""
        self._records += records
        gained = max(0, offset - self._reached[log])
        self._reached[log] += gained
        self.progress = RestoreProgress(self.progress.done + gained, self.progress.total)
        self._display.show(self.progress)

    def close(self) -> None:
        self._display.close()
        self._reader.close()

    def log_result(self) -> None:
        if self._reached:
            counts = self._snapshots, self._records, len(self._reached)
            logger.info("restored state from %d snapshots and %d records of %d changelogs", *counts)


def _without_times(batches: Callable[[], Iterator[TimedPairs]]) -> Iterator[Sequence[Pair]]:
    return (pairs for pairs, _ in batches())


def decoded(part: FetchedPartition, *, has_schemas: bool) -> TimedPairs:
    """Return the key-value pairs and the timestamps of fetched records."""
    if not has_schemas and sum(batch.count for batch in part.batches) < _BULK_RECORDS:
        records = list(part.records())
        return [(record.key, record.value) for record in records], [record.timestamp for record in records]
    bulk = with_schema_prefixes(columns(part), of_keys=False, of_values=has_schemas)
    return list(bulk.pairs()), bulk.timestamps.tolist()


def pieces(part: FetchedPartition, most: int) -> Iterator[FetchedPartition]:
    """Split a partition's fetched records at batch boundaries. `most` is the approximate record count per piece."""
    if len(part.batches) <= 1:
        yield part
        return
    counts = running_counts(part.batches)
    position = part.position
    start = 0
    while (stop := max(bisect_right(counts, counts[start] + most) - 1, start + 1)) < len(part.batches):
        upto = part.batches[stop - 1].next_offset
        yield part._replace(position=position, next_position=upto, batches=part.batches[start:stop])
        position = upto
        start = stop
    yield part._replace(position=position, batches=part.batches[start:]) if start else part
