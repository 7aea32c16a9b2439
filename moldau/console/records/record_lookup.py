"""Reads the record at one offset, or finds out why there is none."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.errors import NotFound, Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.console.page import PageContext
from moldau.console.records import record_search
from moldau.console.records.display import DisplayRecord
from moldau.console.records.record_query import bulk_reader, int_field, search
from moldau.console.records.record_search import SearchEnd, SearchRequest, SearchRows

ABORTED = "This record belongs to an aborted transaction. Consumers with read_committed and the record list skip it."
UNCOMMITTED = (
    "This record is after the start of a transaction that is still open. Consumers with read_committed do not see it "
    "yet, and the record list does not show it."
)
SECONDS_MAX = 10.0


class FoundRecord(NamedTuple):
    """A record that was read by its offset.

    `offsets` is the offset range of the record's partition. `notice` is set for an aborted or uncommitted record, and
    explains why the record list does not show it.
    """

    record: DisplayRecord
    offsets: range
    notice: str = ""


class MissingRecord(NotFound):
    """There is no record at the requested offset. `nearest` has the offsets to try instead."""

    def __init__(self, message: str, nearest: Sequence[int] = ()) -> None:
        super().__init__(message)
        self.nearest = nearest


def requested_place(context: PageContext) -> tuple[int, int]:
    """Return the partition and offset that a request names. Raise PageError if they are invalid."""
    fields = {**context.query, **context.form}
    return int_field(fields, "partition", 0, 1 << 31), int_field(fields, "offset", 0, 1 << 63)


def read_record(context: PageContext, topic: str, partition: int, offset: int) -> FoundRecord:
    """Read the record at an offset, even if it is aborted or uncommitted. Raise MissingRecord if there is none."""
    key = (topic, partition)
    with bulk_reader(context) as reader:
        count = reader.partitions(topic)
        if partition >= count:
            raise MissingRecord(f"{topic} has no partition {partition}, only 0 to {count - 1}.")
        stable = reader.offsets([key], LATEST)[key]
        offsets = range(reader.offsets([key], EARLIEST)[key], reader.offsets([key], LATEST, with_open=True)[key])
        _check_range(partition, offset, offsets)
        committed = _first_from(context, reader, key, offset)
    if committed is not None and committed.offset == offset:
        return FoundRecord(committed, offsets)
    with bulk_reader(context, read_committed=False) as reader:
        record = _first_from(context, reader, key, offset)
    if record is not None and record.offset == offset:
        return FoundRecord(record, offsets, ABORTED if offset < stable else UNCOMMITTED)
    raise MissingRecord(
        f"Partition {partition} has no record at offset {offset}. Either compaction removed the record, or the offset "
        "marks the end of a transaction.",
        [*([offset - 1] if offset > offsets.start else []), *([record.offset] if record else [])],
    )


def _check_range(partition: int, offset: int, offsets: range) -> None:
    """Raise MissingRecord if `offset` is outside the partition's range, `offsets`."""
    if offset < offsets.start:
        raise MissingRecord(
            f"The record at offset {offset} was deleted, by retention or on request. Partition {partition} now begins "
            f"at offset {offsets.start}.",
            offsets[:1],
        )
    if offset >= offsets.stop:
        raise MissingRecord(
            f"Partition {partition} has not reached offset {offset}: its next record gets offset {offsets.stop}. If a "
            "record was there before, the topic has been deleted and created again.",
            offsets[-1:],
        )


def _first_from(context: PageContext, reader: BulkReader, key: tuple[str, int], offset: int) -> DisplayRecord | None:
    """Return the first record at or after an offset, or None. Raise Unreachable on a timeout."""
    asked = SearchRequest(key[0], record_search.OFFSET, offset, key[1:], limit=1, seconds_max=SECONDS_MAX)
    for event in search(context, asked, reader).run():
        if isinstance(event, SearchRows):
            return event.rows[0]
        if isinstance(event, SearchEnd) and not event.complete:
            raise Unreachable(f"The record could not be read in {SECONDS_MAX:.0f} s. {reader.problem}".strip())
    return None
