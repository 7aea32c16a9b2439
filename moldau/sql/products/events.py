"""Implements the SQL function `events('topic')`, which returns the events of an event store.

It leaves out the store's internal records, which track commit ids and erasures. It also leaves out the events of
deleted streams.

The application's event classes are not available to SQL, so events are neither upcast nor decrypted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec
import pyarrow as pa

from moldau.client.events.event_batches import METADATA_HEADER, TYPE_HEADER
from moldau.core.protocol.event_records import DELETED_VERSION, ID_HEADER, VERSION_HEADER
from moldau.eventstore.errors import StoreError
from moldau.eventstore.events.personal import ENVELOPE
from moldau.eventstore.logs.log import IMPORT_KEY, EventLog
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.records import CAUSATION_ID, CORRELATION_ID
from moldau.serialization.masks.paths import STORE_PREFIXES, masked_by_all_paths
from moldau.serialization.schemas import exact_json
from moldau.sql.documents.table import document_table
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import Scan, ScannedTable
from moldau.sql.topics.decoding import DecodedRecord, RecordMask
from moldau.sql.topics.log import Chunks
from moldau.streams.columnar.headers import unpack_headers
from moldau.streams.columnar.records import RecordColumns

COLUMNS = pa.schema(
    {
        "_stream": pa.string(),
        "_version": pa.int64(),
        "_type": pa.string(),
        "_id": pa.string(),
        "_correlation_id": pa.string(),
        "_causation_id": pa.string(),
        "_metadata": pa.string(),
        "_timestamp": pa.timestamp("us", "UTC"),
        "_partition": pa.int32(),
        "_offset": pa.int64(),
    }
)

_WITH_VALUE = COLUMNS.append(pa.field("_value", pa.large_string()))
_TYPE, _VERSION, _ID, _METADATA = (name.decode() for name in (TYPE_HEADER, VERSION_HEADER, ID_HEADER, METADATA_HEADER))
_ROWS_AT_ONCE = 2048  # the maximum number of rows that are held as Python objects at a time
_UNREADABLE = (msgspec.MsgspecError, ValueError, RecursionError)
_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def open_events(run: QueryRun, topic: str, *, masks: Callable[[str], RecordMask | None] | None = None) -> ScannedTable:
    """Return the table of a store's events. Raise QueryError if the topic is not an event store."""
    # Determine the end offsets before reading the deletions. `deleted` then includes every deletion before those
    # offsets.
    log = run.topic(topic)
    try:
        deleted = _read_deletions(TopicLog(run.connection, topic, partitions=0, operations="read"))
    except StoreError as error:
        raise QueryError(f"{topic} is not an event store; read its records with topic('{topic}')") from error
    mask = masks(topic) if masks else None

    def tables(chunks: Chunks) -> Iterator[pa.Table]:
        for partition, records in chunks:
            for start in range(0, len(records), _ROWS_AT_ONCE):
                rows, foreign = _event_rows(partition, records.slice(start, start + _ROWS_AT_ONCE), deleted, mask)
                run.unreadable_offsets(topic, partition, foreign, f"not a valid event; records('{topic}') shows it")
                if rows:
                    yield pa.table([list(column) for column in zip(*rows, strict=True)], schema=_WITH_VALUE)

    def read(scan: Scan) -> Iterator[pa.Table]:
        sample = list(tables(log.sample())) if scan.is_sample else []
        yield from sample or tables(log.read(scan.filter))

    return document_table(run, topic, COLUMNS, read)


def _read_deletions(log: TopicLog) -> set[str]:
    """Return the names of the deleted streams.

    The read runs on a new thread, because the calling thread may already run an event loop.
    """
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, log.run(_deleted_streams)).result()


async def _deleted_streams(log: EventLog) -> set[str]:
    try:
        lists = [await log.deleted_since(partition, 0) for partition in range(log.partitions)]
    except StoreError as error:
        raise QueryError(f"the deleted streams cannot be listed: {error}") from error
    return {stream for deletions in lists for stream in deletions.streams}


def _event_rows(
    partition: int, records: RecordColumns, deleted: Container[str], mask: RecordMask | None
) -> tuple[list[tuple[Any, ...]], list[int]]:
    """Convert records to event rows, with the columns listed in `_WITH_VALUE`.

    Return the rows, and the offsets of any records that are not events.
    """
    rows = []
    foreign = []
    cells = [None] * len(records) if records.headers is None else records.headers.to_list()
    columns = records.keys.to_list(), records.values, cells, records.timestamps.tolist(), records.offsets.tolist()
    for key, value, cell, time_ms, offset in zip(*columns, strict=True):
        try:
            stream = (key or b"").decode()
            if stream.startswith(STORE_PREFIXES) or stream in deleted:
                continue
            headers = dict(unpack_headers(cell))
            if not 0 < int(headers.get(_VERSION) or 0) < DELETED_VERSION:
                raise ValueError("no version")
            data = _without_envelope((value or b"").decode())
            described, data = _masked(mask, stream, headers, data) if mask else (_described(stream, headers), data)
            rows.append((*described, time_ms * 1000, partition, offset, data))
        except _UNREADABLE:
            foreign.append(offset)
    return rows, foreign


def _described(stream: str, headers: dict[str, bytes | None]) -> tuple[Any, ...]:
    """Return an event's columns from `_stream` to `_metadata`, derived from its headers."""
    digits = headers.get(_VERSION) or b""
    append_id = (headers.get(_ID) or b"").decode()
    version = int(digits) if digits.isdigit() else None  # a masked version is not a number
    correlation, causation, metadata = _split_metadata(headers.get(_METADATA) or b"{}")
    event_id = append_id or f"{stream}@{version}"
    event_type = (headers.get(_TYPE) or b"").decode()
    return stream, version, event_type, append_id or None, correlation or event_id, causation or event_id, metadata


@lru_cache(maxsize=64)  # the events of one append have the same metadata
def _split_metadata(stored: bytes) -> tuple[str, str, str]:
    """Split an event's metadata into its correlation id, its causation id, and the remaining JSON."""
    with suppress(*_UNREADABLE):
        members = _members(stored)
        members.pop(IMPORT_KEY, None)
        correlation, causation = (
            str(msgspec.json.decode(members.pop(name))) if name in members else ""
            for name in (CORRELATION_ID, CAUSATION_ID)
        )
        return correlation, causation, msgspec.json.encode(members).decode()
    return "", "", msgspec.json.encode(stored.decode(errors="replace")).decode()


def _masked(mask: RecordMask, stream: str, headers: dict[str, bytes | None], data: str) -> tuple[tuple[Any, ...], str]:
    """Apply a mask to an event, and return its metadata columns and its JSON."""
    record = mask(DecodedRecord(stream, None, list(headers.items())))
    value = masked_by_all_paths(exact_json.loads(data), lambda row: mask(DecodedRecord(None, row, [])).value)
    masked_headers = dict(record.headers)
    *first, correlation, causation, metadata = _described(str(record.key), masked_headers)
    if record.key != stream or any(masked_headers.get(name) != headers.get(name) for name in (_ID, _METADATA)):
        correlation = causation = None  # hide these ids, because they reveal other events' ids and streams
    return (*first, correlation, causation, metadata), exact_json.dumps(value).decode()


def _without_envelope(data: str) -> str:
    """Remove the envelope with the encrypted personal data from an event's JSON.

    The personal fields themselves keep their placeholder values.
    """
    if ENVELOPE in data:
        with suppress(*_UNREADABLE):
            return msgspec.json.encode({key: raw for key, raw in _members(data).items() if key != ENVELOPE}).decode()
    return data
