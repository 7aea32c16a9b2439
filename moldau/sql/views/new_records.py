"""Reads the records that a topic has gained since its rows were cached."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.client.consumer.fingerprints import RecordIdentity, identity_at
from moldau.client.consumer.position_check import LogFacts, ReaderPosition, compare_position
from moldau.sql.topics.log import Chunks, TopicLog, selected
from moldau.sql.topics.snapshots import TopicSnapshot


class NotCacheable(Exception):
    """The rows are too large, have a record that needs a warning, or no longer match the topic."""


def new_records(
    log: TopicLog,
    old: TopicSnapshot,
    old_records: Mapping[int, RecordIdentity],
    last_records: dict[int, RecordIdentity],
) -> Chunks:
    """Yield the records that `old` lacks, and fill `last_records`. Raise NotCacheable if `old` is not valid.

    `old_records` and `last_records` identify the record before each partition's old and new end offset.

    The last known record of each partition is fetched again, even if no record follows it. That fetch shows whether
    the log still has the record that the cache saw at this offset. It also lets the broker check the user's rights.
    """
    unread = dict(log.ranges)
    firsts = {}
    unconfirmed = {}
    for partition, known in old.ranges.items():
        if (offsets := unread[partition]).start < known.stop:
            if offsets.start < known.start or partition not in old_records:
                raise NotCacheable
            unconfirmed[partition] = ReaderPosition(known.stop, "", *old_records[partition])
            # A transaction that the old snapshot skipped may have been committed since.
            firsts[partition] = min([known.stop, *old.skipped.get(partition, {}).values()])
            unread[partition] = range(max(offsets.start, firsts[partition] - 1), offsets.stop)

    def check(part: FetchedPartition) -> None:
        partition = part.partition
        stop = unread[part.partition].stop
        if record := identity_at(part, stop - 1):
            last_records[partition] = record
        if part.first_gap is not None and max(part.first_gap, firsts.get(partition, stop)) < stop:
            raise NotCacheable  # compaction may have removed a tombstone that the cache has never seen
        if position := unconfirmed.get(partition):
            history = compare_position(position, LogFacts(stop, record=identity_at(part, position.offset - 1)))
            if history.is_same and history.is_confirmed:
                del unconfirmed[partition]

    for partition, records in log.read_ranges(unread, check):
        if len(added := selected(records, records.offsets >= firsts.get(partition, 0))):
            yield partition, added
    if unconfirmed:
        raise NotCacheable
