"""Reads a partition's committed records from the bucket, without a broker. A reader holds one chunk in memory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import Manifest, RemoteSegment, SegmentIndex
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.offline.remote.catalog import StoredTopic
from moldau.core.offline.remote.histories import History, starting_at
from moldau.core.offline.topic_reader import ProblemCallback
from moldau.core.protocol.batch import Record, RecordBatch, read_batches


def listed_records(bucket: Bucket, path: str, manifest: Manifest, complain: ProblemCallback) -> Iterator[list[Record]]:
    """Yield the committed records of the segments that a manifest lists, batch by batch.

    `complain` is called for each damaged object. Raise RemoteError if the store fails.
    """
    return _records(bucket, path, starting_at(manifest.segments, manifest.start_offset), complain)


def kept_records(
    bucket: Bucket,
    topic: StoredTopic,
    partition: int,
    histories: Sequence[History],
    complain: ProblemCallback,
    warn: ProblemCallback,
) -> Iterator[list[Record]]:
    """Yield, batch by batch, the committed records that exist only in an abandoned version of a partition's log.

    `histories` lists abandoned versions of the log. The records come from `histories[0]`. A record is skipped if it is
    also in another history or in the current log. Such duplicates exist because a broker uploads its local records
    again after it takes over the bucket.

    Only the uploaded part of the current log can be compared. `warn` is called if yielded records may also be in the
    part that is still local. `complain` is called for each damaged object.
    """
    path = topic.path(partition)
    manifest = topic.manifests[partition]
    history, *later = histories
    for problem in history.problems.get(partition, ()):
        complain(problem)
    if not (segments := history.segments.get(partition)):
        return

    def other_log(others: Iterable[RemoteSegment]) -> _OtherLog:
        overlapping = starting_at(others, segments[0].base_offset)
        overlapping = [segment for segment in overlapping if segment.base_offset < segments[-1].end_offset]
        return _OtherLog(_records(bucket, path, overlapping, lambda problem: complain(f"cannot compare: {problem}")))

    log = other_log(starting_at(manifest.segments, manifest.start_offset))
    other_logs = [log, *(other_log(other.segments.get(partition, ())) for other in later)]
    only_local = range(manifest.end_offset, manifest.tiered_at)
    uncompared = range(0)
    for batch in _records(bucket, path, segments, complain):
        records = [record for record in batch if not any(other.has(record) for other in other_logs)]
        if not log.has_diverged and (offsets := [record.offset for record in records if record.offset in only_local]):
            uncompared = range(uncompared.start if uncompared else offsets[0], offsets[-1] + 1)
        yield records
    if uncompared:
        warn(
            f"partition {partition}: the printed records at offsets {uncompared.start} to {uncompared.stop - 1} may "
            "also be in the broker's local log. Check for duplicates before producing them again"
        )


class _OtherLog:
    """Checks whether another version of a log has the same records.

    Once two logs differ at an offset, they share no later record.
    """

    def __init__(self, batches: Iterable[list[Record]]) -> None:
        self._records = chain.from_iterable(batches)
        self._current = next(self._records, None)
        self.has_diverged = False

    def has(self, record: Record) -> bool:
        """Return whether this log contains `record`. Calls must come in ascending order of offsets."""
        while self._current is not None and self._current.offset < record.offset:
            self._current = next(self._records, None)
        if self._current is not None and self._current.offset == record.offset and self._current != record:
            self._current = None
            self.has_diverged = True
        return self._current == record


def _records(
    bucket: Bucket, path: str, segments: Iterable[RemoteSegment], complain: ProblemCallback
) -> Iterator[list[Record]]:
    """Yield the committed records of remote segments batch by batch, reporting and skipping damaged objects."""
    for segment in segments:
        offsets = range(segment.base_offset, segment.end_offset)
        try:
            index = bucket.index(path, segment)
        except DamagedObject as error:
            complain(str(error))
        else:
            yield from _committed(bucket, f"{path}/{segment.name}", segment.key, index, offsets, complain)


def _committed(
    bucket: Bucket, folder: str, key: str, index: SegmentIndex, offsets: range, complain: ProblemCallback
) -> Iterator[list[Record]]:
    """Yield one remote segment's records within `offsets`, without control batches and aborted transactions."""
    aborted: dict[int, list[range]] = {}
    for transaction in index.aborted:
        aborted.setdefault(transaction.producer_id, []).append(range(transaction.first_offset, transaction.last_offset))

    def is_committed(batch: RecordBatch) -> bool:
        ranges = aborted.get(batch.producer_id, ()) if batch.is_transactional else ()
        return not batch.is_control and not any(batch.base_offset in span for span in ranges)

    for chunk in index.chunks:
        if chunk.end_offset <= offsets.start or chunk.base_offset >= offsets.stop:
            continue
        try:
            content = bucket.get(folder, chunk.name, key, chunk.crc32c)
        except DamagedObject as error:
            complain(f"offsets {chunk.base_offset} to {chunk.end_offset - 1}: {error}")
            continue
        for batch in filter(is_committed, read_batches(content)):
            yield [record for record in batch.records() if record.offset in offsets]
