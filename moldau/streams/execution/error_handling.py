"""Handles the records that fail or are dropped: counts them, writes dead letters or stops the program.

The `errors` and `dead_letters` options of a record's input decide what happens. A record that fails in one branch is
still processed by the other branches, and is counted only once.

A dead letter has the record's own headers and Kafka Streams' `__streams.errors.*` headers. If the broker rejects it, an
empty value with the key `TOPIC-PARTITION@OFFSET` is written instead.
"""

from __future__ import annotations

import logging
from asyncio import CancelledError
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, cast

import numpy as np
import numpy.typing as npt
import polars as pl
from polars.exceptions import PanicException

from moldau.client.pipeline.model import RecordPosition
from moldau.client.trace_headers import trace_headers, trace_of, traceparent_of
from moldau.serialization.changes.headers import WRITER_HEADER
from moldau.serialization.changes.wrappers import ENVELOPE_FIELDS
from moldau.serialization.copy_origin import OriginMarker
from moldau.streams.columnar.batch import CHANGE, ORIGIN, ColumnBatch
from moldau.streams.columnar.column_calls import ExpressionError, failure_reasons
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.serde import Broken
from moldau.streams.dsl.topology import JSON, SourceNode
from moldau.streams.errors import StateMismatch, TaskFailed, Unwritable
from moldau.streams.execution.recent_drops import RecentDrops, explanation, missed_remedy
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.state.revision_horizon import RevisionHorizon
from moldau.streams.state.time_progress import UNKNOWN
from moldau.worker.failures import RECENT_MAX, caused_by
from moldau.worker.user_code import describe_failure, error_text, user_failure

logger = logging.getLogger("moldau.streams")

# The names of the counters.
NULL_VALUE = "null-value"
NULL_KEY = "null-key"
UNMATCHED = "unmatched"
LATE = "late"
EXPIRED = "expired"
FUTURE = "future"
BROKEN = "broken"
REPEATED = "repeated"
REVISED = "revised"
RETRACTED = "retracted"
UNAPPLIED = "unapplied"  # Its examples have no counter and no time, so they do not change a program's health.
# A step has missed a record for one of these reasons of time. Each has a name for the header of its dead letter.
MISSED = {LATE: "LateRecord", EXPIRED: "ExpiredRecord", FUTURE: "FutureTimestamp", REVISED: "ResultRevised"}

# The errors that processing a record may raise. PanicException is listed because it is not an `Exception` at run time,
# despite its type stub. CancelledError can only come from a user's function, because the engine is never cancelled.
RECORD_ERRORS = cast(tuple[type[Exception], ...], (Exception, PanicException, CancelledError))

# Single quotes make the options valid in both Python and SQL.
_HINT = "; errors='skip' skips such records, dead_letters='TOPIC' keeps them"
_INTERMEDIATE_HINT = (
    "; an intermediate result of a view can fail too, even for empty input: use TRY_CAST, or divide by nullif(n, 0)"
)
_CHANGES_HINT = "; the record is a change event, so read its topic with changes='debezium'"
_CAPTURE_HINT = "; if the topic has change events, read it with changes='debezium'"
_ERRORS = "__streams.errors."
_EXAMPLES = RECENT_MAX // 2  # At most this many dropped records of a batch are kept as examples.
_MESSAGE_MAX = 2000  # the maximum number of characters in an error header
_BRIEF_MAX = 250  # the length of shortened error texts; long enough for a topic name

Headers = list[tuple[str, str | bytes | None]]
OffsetCallback = Callable[[int], None]
Places = npt.NDArray[np.uint32]


class RecordWriter(Protocol):
    """A function that writes a record.

    If `partition` is -1, the key chooses the partition. `written` is called with the offset before the commit.

    The function raises Unwritable if the broker will never accept the record, and WriteFailed for a transient error.
    """

    def __call__(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None = None,
        partition: int = -1,
        headers: Headers | None = None,
        written: OffsetCallback | None = None,
    ) -> None: ...


# A faster `RecordWriter` that takes a topic, keys, values, timestamps and partitions. It may stop early, and returns
# the number of written records. The caller writes the rest one by one.
BulkWriter = Callable[[str, Sequence[bytes | None], Sequence[bytes | None], Sequence[int] | None, Sequence[int]], int]
# A faster `BulkWriter` for a frame with these three columns. It writes all rows and returns True, or writes none.
RowWriter = Callable[[str, pl.DataFrame, int], bool]


class OriginalRecord(NamedTuple):
    """A record and where it was read.

    If a table computed the record, `topic` is the table's name and `offset` is None.
    """

    topic: str
    partition: int
    offset: int | None
    key: bytes | None
    value: bytes | None
    timestamp: int | None
    headers: bytes | None = None  # encoded by `pack_headers`


@dataclass(eq=False)
class ErrorPolicy:
    """A stream's policy for records that fail."""

    source: SourceNode
    write: RecordWriter
    dropped: Counter[str]
    clock: EngineClock
    recent: RecentDrops
    origins: OriginMarker | None = None
    # True for an updating SQL query. An error then gets a hint that an intermediate result may have caused it.
    has_intermediate_rows: bool = False
    keeps_timestamps: bool = True  # whether a dead letter has its record's timestamp, or the current time
    late_topic: str | None = None  # receives the records that a step has missed
    horizon: RevisionHorizon | None = None  # that of the source, if the records have their times from it
    lookups: frozenset[str] = frozenset()  # the names of the program's lookups

    def remember(self, reason: str, place: tuple[str, int, int | None], message: str = "") -> None:
        """Keep the topic, partition and offset of a dropped record as an example."""
        self.recent.add(reason, place, self.clock.now_ms, message)

    def miss(self, step: str, reason: str, count: int, example: OriginalRecord) -> str:
        """Count records that a step has dropped for a reason of `MISSED`. Return the cause and the remedy."""
        remedy = missed_remedy(reason, self.clock.rules, is_lookup=step in self.lookups)
        self.recent.miss(step, reason, count, example[:3], remedy)
        return f"{step} dropped it, because {explanation(reason)}; {remedy}"

    def shorten(self, step: str, time: int) -> None:
        """Note that a step's size limit has ended the revisions of its results up to an event time."""
        if self.clock.rules.revises:
            self.recent.shortened[step] = max(time, self.recent.shortened.get(step, time))

    def keep(self, record: OriginalRecord, reason: str, message: str) -> None:
        """Write a record that a step has missed to the topic for late records, if there is one."""
        if reason == FUTURE and self.source.dead_letters is not None:
            ahead = f"the timestamp is more than {self.source.ahead_ms} ms ahead of the clock"
            self.dead_letter(record, MISSED[reason], ahead)
        elif self.late_topic is not None:
            self._write_letter(self.late_topic, record, MISSED[reason], message, "", keeps_timestamp=False)

    def drop_missed(self, step: str, reason: str, count: int, records: Sequence[OriginalRecord]) -> None:
        """Count and keep the `count` records that a step has missed after its input was repartitioned.

        `records` has what is left of them. Without a topic for late records, a few examples are enough.
        """
        message = self.miss(step, reason, count, records[-1])
        self.dropped[reason] += count
        for record in records[-_EXAMPLES:]:
            self.remember(reason, record[:3], message)
        for record in records:
            self.keep(record, reason, message)

    def fail(self, record: OriginalRecord, error: Exception, count: int = 1) -> None:
        """Report a failed record and write its dead letter. Raise TaskFailed if the stream tolerates no errors.

        `count` is the number of input records to count as dropped.
        """
        if self.clock.spans is not None:
            self.clock.spans.failed(record.headers, error)
        if not self.source.tolerant:
            hint = _changes_hint(record, self.source) if isinstance(error, Broken) and not self.source.changes else ""
            if self.has_intermediate_rows and not isinstance(error, Broken | Unwritable):
                hint = _INTERMEDIATE_HINT
            owner = "" if record.topic == self.source.topic else f" (set either on the input {self.source.topic})"
            raise _task_failed(record, describe_failure(error) + hint + _HINT + owner) from error
        kind = type(error).__name__
        text = error_text(error)
        stack = ""
        example = text if isinstance(error, Broken) else f"{kind}: {text}"
        if failure := user_failure(error):
            example = describe_failure(error)
            raised = f"{type(failure.error).__name__}: {error_text(failure.error)}"
            stack = failure.stack[-_MESSAGE_MAX:] + raised[:_BRIEF_MAX]
        self.remember(BROKEN, record[:3], example)
        self.dead_letter(record, kind, text, stack)
        self.dropped[BROKEN] += count

    def dead_letter(self, record: OriginalRecord, exception: str, message: str, stack: str = "") -> None:
        """Write a record to the dead letter topic, if there is one, with Kafka Streams' headers."""
        if self.source.dead_letters is None:
            return
        if self.source.dead_letters == self.source.topic:
            raise _task_failed(
                record,
                f"{message}; its dead letter would be read again forever, "
                "so dead_letters= must differ from the stream's own topic",
            )
        topic = self.source.dead_letters
        self._write_letter(topic, record, exception, message, stack, keeps_timestamp=self.keeps_timestamps)

    def _write_letter(
        self, topic: str, record: OriginalRecord, exception: str, message: str, stack: str, *, keeps_timestamp: bool
    ) -> None:
        """Write a record to a topic, with headers that say where it is from and why it was not processed."""
        details = {"exception": exception, "message": message[:_MESSAGE_MAX], "topic": record.topic}
        details |= {"partition": str(record.partition), "offset": str(-1 if record.offset is None else record.offset)}
        if stack:
            details["stacktrace"] = stack
        if not keeps_timestamp and record.timestamp is not None:
            details["timestamp"] = str(record.timestamp)
        headers: Headers = [header for header in unpack_headers(record.headers) if not header[0].startswith(_ERRORS)]
        headers += _error_headers(details)
        if self.origins is not None and record.offset is not None:
            headers += self.origins.added_headers(record.topic, record.key, record.value, headers)
        # Leave out a negative or future timestamp, because the broker might reject the dead letter for it.
        time = record.timestamp if keeps_timestamp and 0 <= (record.timestamp or 0) <= self.clock.now_ms else None
        try:
            self.write(topic, record.key, record.value, time, headers=headers)
        except Unwritable as error:
            self._write_reference(topic, record, details | {"omitted": str(error)})

    def _write_reference(self, topic: str, record: OriginalRecord, details: dict[str, str]) -> None:
        """Replace a rejected dead letter with a small one that only says where the record is.

        The dead letter gets the key `TOPIC-PARTITION@OFFSET`, because a compacted topic needs a key.
        """
        position = f"{record.topic}-{record.partition}@{details['offset']}"
        headers = _error_headers({name: text[:_BRIEF_MAX] for name, text in details.items()})
        if self.clock.spans is not None:
            headers += trace_headers(traceparent_of(trace_of(unpack_headers(record.headers))))
        try:
            self.write(topic, position.encode(), b"", None, headers=headers)
        except Unwritable as error:
            raise _task_failed(record, f"{details['message']}; its dead letter was rejected: {error}") from error
        logger.warning("the dead letter of %s has only the record's position, because %s", position, details["omitted"])


class DroppedRecords:
    """Tracks the dropped records of one batch. A record counts once, even if several branches drop it."""

    def __init__(self, policy: ErrorPolicy, count: int, original: Callable[[int], OriginalRecord]) -> None:
        self.original = original
        self.spans = policy.clock.spans
        self.horizon = UNKNOWN if policy.horizon is None else policy.horizon.time
        # The indexes of the records that correct a result of another program.
        self.revisions: set[int] = set()
        self.retractions: set[int] = set()
        self._policy = policy
        self._counted = np.zeros(count, np.bool_)
        self._reported: set[int] = set()
        self._kept: set[int] = set()
        self._unmarked: list[pl.DataFrame] = []
        self._old_values: Places | None = None
        # Failures are ignored for the retractions at these indexes. The results to retract are read from a store, so
        # they need not be computed again.
        self.replaced: set[int] = set()

    def mark_old_values(self, frame: pl.DataFrame) -> None:
        """Mark a frame's retractions, so that they are not counted as dropped. The frame must not be changed in place.

        If an original record was dropped, it was counted at that time. Its retraction must not be counted again.
        """
        self._unmarked.append(frame)

    def _find_old_values(self) -> None:
        """Do the work of `mark_old_values`, which is postponed because most batches drop nothing."""
        for frame in self._unmarked:
            if CHANGE in frame.columns:
                self._old_values = frame[ORIGIN].to_numpy().compress(frame[CHANGE].to_numpy() < 0)
                self._counted[self._old_values] = True
        self._unmarked.clear()

    def count(self, reason: str, places: npt.ArrayLike, message: str = "") -> None:
        """Count the records at these indexes as dropped, and keep a few as examples."""
        self._find_old_values()
        at = np.unique(np.asarray(places, np.int64))
        at = at[~self._counted[at]]
        self._policy.dropped[reason] += len(at)
        for place in at[-_EXAMPLES:].tolist():
            self._policy.remember(reason, self.original(place)[:3], message)
        self._counted[at] = True

    def fail(self, place: int, error: Exception) -> None:
        """Report the record at index `place` as failed, once. Raise TaskFailed if the stream tolerates no errors."""
        if isinstance(error, StateMismatch):  # A stored row was decoded on demand. The record is not the cause.
            raise error
        self._find_old_values()
        is_old = self._old_values is not None and place in self._old_values
        if is_old and self._policy.source.tolerant and not isinstance(error, Unwritable):
            return
        if place not in self._reported and place not in self.replaced:
            self._reported.add(place)
            self._policy.fail(self.original(place), error, count=0 if self._counted[place] else 1)
            self._counted[place] = True

    def missed(self, step: str, reason: str, places: Places) -> None:
        """Count and keep the records that a step drops for a reason of `MISSED`. A record is kept only once."""
        if not len(places):
            return
        policy = self._policy
        distinct = np.unique(places)
        message = policy.miss(step, reason, len(distinct), self.original(int(distinct[-1])))
        self.count(reason, distinct, message)
        if reason == FUTURE or policy.late_topic is not None:
            for place in sorted(set(distinct.tolist()) - self._reported - self._kept):
                (self._reported if reason == FUTURE else self._kept).add(place)
                policy.keep(self.original(place), reason, message)

    def attempt[T](self, batch: ColumnBatch, compute: Callable[[ColumnBatch], T]) -> Iterator[T]:
        """Yield the results of `compute` for a batch, leaving out and reporting the records that fail.

        The batch may be bisected to find those records, so `compute` must have no side effects.
        """
        try:
            result = compute(batch)
        except RECORD_ERRORS as error:
            if len(batch) == 1:
                self.fail(batch.frame[ORIGIN][0], error)
                return
            reasons = failure_reasons(error, batch.frame)
        else:
            yield result
            return
        if reasons is not None:
            for origin, reason in zip(batch.frame[ORIGIN], reasons, strict=True):
                if reason is not None:
                    self.fail(origin, ExpressionError(reason))
            if reasons.null_count():
                yield from self.attempt(batch.having(batch.frame.filter(reasons.is_null())), compute)
            return
        half = len(batch) // 2
        yield from self.attempt(batch.having(batch.frame[:half]), compute)
        yield from self.attempt(batch.having(batch.frame[half:]), compute)


def reported_row(frame: pl.DataFrame, at: int = 0) -> dict[str, Any]:
    """Return a failed or dropped row as a dict.

    A cell that Python cannot represent becomes None. Such a cell may be the reason why the row failed.
    """
    row: dict[str, Any] = dict.fromkeys(frame.columns)
    for column in frame[at]:
        with suppress(*RECORD_ERRORS):
            (row[column.name],) = column.to_list()
    return row


def reported_rows(frame: pl.DataFrame) -> list[dict[str, Any]]:
    """Do the same as `reported_row` for all rows of a frame."""
    try:
        return frame.to_dicts()
    except RECORD_ERRORS:
        return [reported_row(frame, at) for at in range(frame.height)]


def _changes_hint(record: OriginalRecord, source: SourceNode) -> str:
    """Return a hint to use `changes="debezium"` if a record looks like a change event, or else "".

    In JSON, Debezium's envelope is visible. In a binary format, only a header suggests it.
    """
    if all(f'"{field}":'.encode() in (record.value or b"") for field in ENVELOPE_FIELDS):
        return _CHANGES_HINT
    return _CAPTURE_HINT if source.format != JSON and WRITER_HEADER.encode() in (record.headers or b"") else ""


def _error_headers(details: dict[str, str]) -> Headers:
    return [(f"{_ERRORS}{name}", text.encode(errors="replace").decode()) for name, text in details.items()]


def _task_failed(record: OriginalRecord, why: str) -> TaskFailed:
    if record.offset is None:
        return TaskFailed(f"the result for key {record.key!r} of table {record.topic}: {why}")
    return record_failed(record.topic, record.partition, record.offset, why)


def record_failed(topic: str, partition: int, offset: int, why: str) -> TaskFailed:
    """Return the error that stops a program at a record."""
    error = TaskFailed(f"{topic}-{partition}, offset {offset}: {why}")
    return caused_by(error, RecordPosition(topic, partition, offset))
