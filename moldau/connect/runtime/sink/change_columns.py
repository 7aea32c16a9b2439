"""Finds the runs of similar change events in a batch, and decodes each into the columns of a `ChangeRun`.

This module rejects no record: a message that does not fit into a run is decoded as a normal record.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import groupby, repeat
from typing import Any

from confluent_kafka import Message

from moldau.client.consumer.headers import Headers, all_headers
from moldau.connect.change_runs import BatchPart, ChangeRecords, ChangeRun, Columns, Row, RunHints, RunStart
from moldau.connect.converters.typed_values import MISMATCH
from moldau.connect.converters.types_header import BINARY_HEADER
from moldau.connect.records import Offsets, SinkRecord
from moldau.connect.runtime.sink.event_readers.base import EventReader, require
from moldau.connect.runtime.sink.event_readers.choice import ReaderChoice, Readers
from moldau.serialization.changes.headers import TYPES_HEADER
from moldau.serialization.changes.placeholder import PLACEHOLDER, Placeholder
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER, SNAPSHOT_HEADER
from moldau.serialization.changes.wrappers import names_connector

_Decode = Callable[[Sequence[Message], Sequence[Headers]], list[SinkRecord]]

_RUN_MESSAGES_MIN = 8
# The minimum length of a run that an unusual event ends. Such a run splits its table's SQL statements, which costs more
# than a shorter run would save.
_INNER_RUN_MESSAGES_MIN = 100
# The prefixes of the headers that the sink or a converter may read. Other headers, such as `traceparent`, are ignored.
_READ_HEADERS = ("moldau", "__")
# The prefixes of the headers that describe a table or a connector. Any other header that is read may change a row.
_TABLE_HEADERS = ("__debezium.context.", TYPES_HEADER, BINARY_HEADER, SNAPSHOT_HEADER, RENAMES_HEADER)
_WRITES = frozenset("cru")

_omitted_fields = Placeholder(PLACEHOLDER).fields


def share_headers(messages: Sequence[Message]) -> None:
    """Make consecutive messages with equal headers share one list of headers. The list must not be changed later.

    The duplicate lists are freed at once, which saves most of the work of the allocator and the garbage collector.
    """
    headers: list[Any] = all_headers(messages)
    if headers and headers[0] and headers.count(headers[0]) == len(headers):
        deque(map(Message.set_headers, messages, repeat(headers[0])), maxlen=0)
        return
    shared: Any = None
    for message, own in zip(messages, headers, strict=True):
        if own and own == shared:
            message.set_headers(shared)
        else:
            shared = own


class RunFinder:
    """Decodes one task's batches into normal records and runs. `decode` turns messages into normal records."""

    def __init__(self, readers: ReaderChoice, decode: _Decode) -> None:
        self.has_met_runs = False
        self._readers = readers
        self._decode = decode
        self._hints = RunHints()

    def records(self, messages: Sequence[Message], headers: Sequence[Headers], after: Offsets) -> Sequence[SinkRecord]:
        """Decode a batch. Raise ConversionFailed if any message is bad."""
        topics = {place.topic for place in after}
        order = None
        spans = [(topic, len(messages)) for topic in topics]
        if len(topics) != 1:
            names: list[Any] = list(map(Message.topic, messages))
            if self._hints.may_regroup:
                order = sorted(range(len(names)), key=names.__getitem__)
                messages = list(map(messages.__getitem__, order))
                headers = list(map(headers.__getitem__, order))
                names.sort()
            spans = [(topic, len(list(group))) for topic, group in groupby(names)]
        parts: list[BatchPart] = []
        end = decoded_end = 0
        for topic, count in spans:
            end += count
            if topic in self._hints.without_runs:
                continue
            for span, run in self._runs(messages, headers, end - count, end):
                before = slice(decoded_end, span.start)
                parts.append(([*self._decode(messages[before], headers[before]), run.first], run))
                decoded_end = span.stop
                self.has_met_runs = True
        parts.append((self._decode(messages[decoded_end:], headers[decoded_end:]), None))
        batch = ChangeRecords(parts, len(messages), order, after, self._hints)
        return batch if len(parts) > 1 else batch.records

    def _runs(
        self, messages: Sequence[Message], headers: Sequence[Headers], start: int, end: int
    ) -> Iterator[tuple[slice, ChangeRun]]:
        """Yield each run in `messages[start:end]` with its slice. These messages are from one topic."""
        failures = 0
        while end - start >= _RUN_MESSAGES_MIN:
            (first,) = self._decode([messages[start]], [headers[start]])
            stop = start + 1
            if _can_begin_run(first) and (readers := self._readers.like(first, messages[start])):
                events = _Events(first, readers, self._decode)
                stop = events.read(messages, headers, start + 1, end)
                if stop == end or stop - start >= _INNER_RUN_MESSAGES_MIN:
                    yield slice(start, stop), events.run(messages[start + 1 : stop], headers[start + 1 : stop])
                    start = stop
                    failures = 0
                    continue
            # Skip more and more messages, so that a topic without runs costs few attempts.
            failures += 1
            start = stop + (stop - start) * (1 << failures >> 4)


class _Events:
    """Collects the events that follow the first event of a run."""

    def __init__(self, first: SinkRecord, readers: Readers, decode: _Decode) -> None:
        self._first = first
        self._readers = readers
        self._decode = decode
        self._operations: list[str | None] = []
        self._tombstone_headers: Headers | None = None  # the last headers that passed the check
        # The values of all keys and of all rows, in flat lists. A list of tuples would be slower to split into columns.
        self._key_cells: list[Any] = []
        self._row_cells: list[Any] = []
        self._writes: list[Message] = []
        self._deletes: list[Message] = []

    def read(self, messages: Sequence[Any], headers: Sequence[Headers], start: int, end: int) -> int:
        """Collect `messages[start:end]` up to the first one that does not fit. Return the index after the last."""
        read_key = self._readers.key
        read_event = _within_fields_of(self._first, self._readers.event)
        event_headers = self._first.headers
        wanted_headers = _read_headers(event_headers)
        tombstone_headers = None
        deleted_key = None
        index = start
        with suppress(*MISMATCH):
            for index in range(start, end):
                message = messages[index]
                if (content := message.key()) is None or None in (key := read_key(content)):
                    return index
                if (value := message.value()) is None:
                    if headers[index] != tombstone_headers:
                        tombstone_headers = headers[index]
                        self._check_tombstone(message, _read_headers(tombstone_headers))
                    if content == deleted_key:
                        continue
                    operation = row = None
                else:
                    if headers[index] is not event_headers:
                        require(headers[index] == event_headers or _read_headers(headers[index]) == wanted_headers)
                        event_headers = headers[index]
                    operation, row = read_event(value)
                if row and operation in _WRITES:
                    self._row_cells += row
                    self._writes.append(message)
                    deleted_key = None
                elif value is None or (operation == "d" and row is None):
                    self._deletes.append(message)
                    deleted_key = content
                else:
                    return index
                self._operations.append(operation)
                self._key_cells += key
            return end
        return index

    def _check_tombstone(self, message: Message, headers: Headers) -> None:
        """Require the first event's headers, except for the value's type in the types header."""
        if headers == self._tombstone_headers:
            return
        without_types = {TYPES_HEADER: None}
        require(dict(headers) | without_types == dict(_read_headers(self._first.headers)) | without_types)
        (tombstone,) = self._decode([message], [headers])
        require(type(tombstone.key) is dict and tombstone.key_schema == self._first.key_schema)
        self._tombstone_headers = headers

    def run(self, messages: Sequence[Message], headers: Sequence[Headers]) -> ChangeRun:
        """Return the collected events as a run. `messages` are the messages that they were read from."""
        return ChangeRun(
            self._first,
            len(messages),
            self._operations,
            list(map(_WRITES.__contains__, self._operations)),
            _columns(self._first.key, self._key_cells),
            _columns(self._first.value["after"] or (), self._row_cells),
            [*_starts(self._writes, has_row=True), *_starts(self._deletes, has_row=False)],
            cache(partial(self._decode, messages, headers)),
        )


def _can_begin_run(record: SinkRecord) -> bool:
    """Return whether a record is a change event with a key, and has no header that concerns only its own row."""
    event = record.value
    if not (names_connector(event) and "after" in event and type(record.key) is dict and record.key):
        return False
    is_write = event["op"] in _WRITES and type(event["after"]) is dict
    is_delete = event["op"] == "d" and event["after"] is None
    return (is_write or is_delete) and all(name.startswith(_TABLE_HEADERS) for name, _ in _read_headers(record.headers))


def _within_fields_of(first: SinkRecord, read: EventReader) -> EventReader:
    """Restrict a reader to events that write no more fields than `first`. The sink has checked only these fields."""
    fields = first.value["after"] or {}
    omitted = _omitted_fields(fields) if first.value["op"] == "u" else []
    placeholders = [(index, value) for index, (name, value) in enumerate(fields.items()) if name in omitted]

    def read_partial(content: bytes) -> tuple[str, Row | None]:
        operation, row = read(content)
        if row is not None:
            require(fields and operation == "u" and all(row[index] == value for index, value in placeholders))
        return operation, row

    return read if fields and not omitted else read_partial


def _read_headers(headers: Headers) -> Headers:
    return [header for header in headers if header[0].startswith(_READ_HEADERS)]


def _columns(fields: Collection[str], cells: Sequence[Any]) -> Columns:
    return {name: cells[index :: len(fields)] for index, name in enumerate(fields)}


def _starts(messages: Sequence[Any], *, has_row: bool) -> list[RunStart]:
    """Return the place of each partition's first message."""
    firsts = dict(zip(map(Message.partition, reversed(messages)), reversed(messages), strict=True))
    return [RunStart(first.partition(), first.offset(), first.timestamp()[1], has_row) for first in firsts.values()]
