"""Keeps the changes of a captured table without a key in order.

A producer spreads records without a key over all partitions, so a reader could get an update before its insert. The
partition is fixed here instead of creating a topic with one partition, because the topic may exist before the table's
key is known, and the table may gain or lose a key.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from moldau.connect.records import SourceRecord


def with_keyless_in_order(records: Sequence[SourceRecord], topics: Collection[str]) -> Sequence[SourceRecord]:
    """Return the converted records. Those of `topics` that have neither a key nor a partition get partition 0."""
    return [
        replace(record, partition=0)
        if record.key is None and record.partition is None and record.topic in topics
        else record
        for record in records
    ]
