"""Reads the stream times that senders write to the repartition topics of aggregations and stream-table joins."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.streams.aggregation.partial.internal_formats import SourceTimes
from moldau.streams.columnar.owners import Owners, runs
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.state.time_progress import TimeProgress


def without_time_records(
    records: RecordColumns, owners: Owners, times: Mapping[int, SourceTimes]
) -> tuple[RecordColumns, Owners]:
    """Update each partition's `times` from the records that only report stream time. Return the other records.

    The records that report stream time have a null key.
    """
    if not records.keys.null_count():
        return records, owners
    with_key = []
    keys = records.keys.to_list()
    values = records.values
    for partition, start, stop in runs(owners, len(keys)):
        take = times[partition].take
        for place in range(start, stop):
            if keys[place] is None:
                take(values[place] or b"")
            else:
                with_key.append(place)
    return records.only(with_key), owners if isinstance(owners, int) else owners[with_key]


def progress_by_partition(times: Mapping[int, SourceTimes]) -> dict[int, TimeProgress]:
    """Return each partition's combined progress. It is computed only once for partitions with equal reports."""
    results = {}
    previous = None
    progress = TimeProgress()
    for partition, reported in times.items():
        if previous is None or not reported.equals(previous):
            previous = reported
            progress = reported.progress()
        results[partition] = progress
    return results
