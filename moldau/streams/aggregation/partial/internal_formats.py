"""The record formats of changelog and repartition topics, in msgpack.

    changelog    key    [window, group...]            value  [part...], or null once the window is dropped
                 key    "times"                       value  a `TableCheckpoint`
                 key    "closed:WINDOW"               value  a `ClosedWindow`, or null: the window cannot be corrected
                 key    "shape"                       value  the state schema, as text
    repartition  key    the group's record key        value  [3, window, group..., part..., records, partition, offset]
                 key    null                          value  [4, source partition, their count, shown, closing, idle]
                 key    "chunk"                       value  many such parts; see `part_chunks`
    of a join    key    the table's key               value  a `JoinRecord`
                 key    null                          value  [4, source partition, their count, shown, closing, idle]

`window` is the window's start in ms, or 0 without windows. For hopping windows, it is the id of a pane (a time slice
that overlapping windows share). `part...` stands for the partial aggregates, such as a sum and a count. `shown`,
`closing` and `idle` are the fields of a `TimeProgress`.

The following older formats are still read. In them, `time` is read as `shown`, and a null time means that the partition
has had no records:

    "times"      [partition count, {source partition: time or null}]
    repartition  [1, window, group..., part...] and [2, source partition, their count, time or null]
    part...      without the remainders of float sums, which come last; see `exact_sums`

After columns are added or removed, the `ColumnLayout` defines the order of `part...`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import groupby, repeat
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.partial.part_chunks import CHUNK_TAG, decode_chunk
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.columnar.binary import ByteStrings, nulls
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.keys import group_key
from moldau.streams.columnar.msgpack_rows import msgpack_rows
from moldau.streams.columnar.serde import stored_row
from moldau.streams.dsl.values.schema import FieldType
from moldau.streams.state.closed_windows import ClosedWindow, ClosingCursor
from moldau.streams.state.time_progress import UNKNOWN, TimeProgress, combined_progress

TIMES_KEY = msgspec.msgpack.encode("times")
SHAPE_KEY = msgspec.msgpack.encode("shape")
# Replaces a null key in a left join, because a null key marks a record that reports time progress.
NO_KEY = b"\0moldau.null"

_EARLIER_PARTS = 1
_PARTS = 3
_TIME = 4
_ARRAY_16 = 0xDC  # msgpack: two bytes of length follow
_CLOSED = "closed:"
_COLUMNAR_ROWS = 4096  # Fewer rows than this are encoded faster one by one.


class TableCheckpoint(msgspec.Struct):
    """The state of a table partition besides its rows. Fields that an older version did not store may be None."""

    expected: int = 0  # the number of source partitions
    shown: dict[int, int] = {}
    final_before: int | None = None
    expired: list[tuple[int, int]] = []
    grouping: str | None = None
    inputs: dict[str, str] = {}  # topic ids by name
    # The closed windows that can still be corrected. Only snapshots use this field; a changelog has a separate record
    # for each window.
    revisable: dict[int, ClosedWindow] = {}
    cursor: ClosingCursor | None = None
    horizon: list[int] | msgspec.UnsetType = msgspec.UNSET  # see `RevisionHorizon.stored`


class JoinRecord(msgspec.Struct, array_like=True):
    """A repartitioned record for a join, with its source location.

    Older versions wrote only the first two fields.
    """

    stream_time: int
    value: bytes
    timestamp: int | None = None
    partition: int = -1
    offset: int = -1
    headers: bytes | None = None  # as in a Kafka record
    change: int = 1  # a `ChangeKind`


_encode = msgspec.msgpack.encode
_checkpoint = msgspec.msgpack.Decoder(TableCheckpoint | tuple[int, dict[int, int | None]])
_closing = msgspec.msgpack.Decoder(ClosedWindow)
decode_join_record = msgspec.msgpack.Decoder(JoinRecord).decode


class ChangelogFormat:
    """The records of one aggregation's changelog."""

    def __init__(self, aggregator: Aggregator) -> None:
        self._aggregator = aggregator
        groups = len(aggregator.group)
        kinds = aggregator.kinds
        self._key = msgspec.msgpack.Decoder(stored_row([FieldType.INT, *kinds[:groups]]))
        self._decode_value = _parts_decoder(aggregator, kinds[groups + 1 :])
        self._order = aggregator.cell_order()
        self._groups = groups

    def rows(self, state: pl.DataFrame) -> Iterator[tuple[bytes, bytes]]:
        """Yield the changelog key and value of each row in `state`."""
        return zip(self.closed(state), self.values(state), strict=True)

    def encoded(self, state: pl.DataFrame) -> tuple[ByteStrings, ByteStrings]:
        """Return the changelog keys and the values of `state`. Many rows are encoded without a Python call for each."""
        values = None
        if _is_large(state):
            values = msgpack_rows(self._order.to_stored(state.get_columns()[self._groups + 1 :], nulls(state.height)))
        return self.encoded_keys(state), values or list(self.values(state))

    def encoded_keys(self, state: pl.DataFrame) -> ByteStrings:
        """Return the changelog key of each row in `state`."""
        *group, window = map(state.get_column, self._aggregator.keys)
        return (msgpack_rows([window, *group]) if _is_large(state) else None) or list(self.closed(state))

    def values(self, state: pl.DataFrame) -> Iterator[bytes]:
        columns = [column.to_list() for column in state.get_columns()[self._groups + 1 :]]
        return map(_encode, zip(*self._order.to_stored(columns, repeat(None)), strict=False))

    def closed(self, state: pl.DataFrame) -> Iterator[bytes]:
        """Yield the changelog key of each row in `state`."""
        *group, window = (state[name].to_list() for name in self._aggregator.keys)
        return map(_encode, zip(window, *group, strict=True))

    def decode_rows(self, records: Iterable[tuple[bytes, bytes]]) -> pl.DataFrame:
        rows = []
        for key, value in records:
            window, *group = self._key.decode(key)
            rows.append((*group, window, *self._decode_value(value)))
        return pl.DataFrame(rows, schema=self._aggregator.schema, orient="row")

    def decode_changes(self, records: Mapping[bytes, bytes | None]) -> tuple[pl.DataFrame, pl.DataFrame]:
        """Decode changelog records into the rows to put and the keys to delete."""
        changes = [record for record in records.items() if not is_metadata(record[0])]
        gone = [(*key[1:], key[0]) for key in (self._key.decode(key) for key, value in changes if value is None)]
        keys = {name: self._aggregator.schema[name] for name in self._aggregator.keys}
        rows = self.decode_rows((key, value) for key, value in changes if value is not None)
        return rows, pl.DataFrame(gone, schema=keys, orient="row")


def _is_large(state: pl.DataFrame) -> bool:
    """Return whether rows are encoded faster by column."""
    return state.height >= _COLUMNAR_ROWS and load_kernels() is not None


def _parts_decoder(
    aggregator: Aggregator, kinds: Sequence[FieldType], trailer: Sequence[FieldType] = ()
) -> Callable[[bytes], Any]:
    """Return a decoder for stored rows of partial aggregates, including rows in older layouts.

    `kinds` holds the column types up to the last aggregate, and `trailer` the types after it. Older rows lack the
    columns that hold the rounding errors of float sums. These columns become null.
    """
    current = msgspec.msgpack.Decoder(stored_row([*kinds, *trailer]))
    if aggregator.layout.is_edited:
        order = aggregator.cell_order(len(kinds) - len(aggregator.parts), len(trailer))
        return lambda value: current.decode(order.reordered(value))
    if not (nulls := [None] * len(aggregator.remainders)):
        return current.decode
    place = len(kinds) - len(nulls)
    earlier = msgspec.msgpack.Decoder(stored_row([*kinds[:place], *trailer]))

    def decode(value: bytes) -> Any:
        try:
            return current.decode(value)
        except msgspec.ValidationError:
            row = earlier.decode(value)
            return (*row[:place], *nulls, *row[place:])

    return decode


def is_metadata(key: bytes) -> bool:
    """Return whether a changelog key is metadata. Such keys are short msgpack strings; row keys are arrays."""
    return key[0] >> 5 == 0b101


def closing_record(window: int, closing: ClosedWindow | None) -> tuple[bytes, bytes | None]:
    return _encode(f"{_CLOSED}{window}"), None if closing is None else _encode(closing)


def restored_checkpoint(records: Mapping[bytes, bytes | None], saved: bytes) -> TableCheckpoint:
    """Return the checkpoint of a snapshot, updated with the later changelog records."""
    revisable = _decode_checkpoint(saved).revisable
    for key, value in records.items():
        if is_metadata(key) and key not in (TIMES_KEY, SHAPE_KEY):
            window = int(msgspec.msgpack.decode(key).removeprefix(_CLOSED))
            if value is None:
                revisable.pop(window, None)
            else:
                revisable[window] = _closing.decode(value)
    return msgspec.structs.replace(_decode_checkpoint(records.get(TIMES_KEY) or saved), revisable=revisable)


def _decode_checkpoint(value: bytes) -> TableCheckpoint:
    """Decode a table checkpoint, converting the older format that held only partition times."""
    decoded = _checkpoint.decode(value) if value else TableCheckpoint()
    if isinstance(decoded, TableCheckpoint):
        return decoded
    # In the older format, a partition without records had no time and did not delay windows. To keep that behaviour,
    # give it the lowest time of the other partitions.
    expected, times = decoded
    least = min((time for time in times.values() if time is not None), default=UNKNOWN)
    return TableCheckpoint(expected, {partition: least if time is None else time for partition, time in times.items()})


class SourceTimes:
    """The time progress of each source partition of a repartition topic.

    Whether a source is idle is not restored, because the sources report it again. `in_step` is for `combined_progress`.
    """

    __slots__ = ("_heard", "_in_step", "_sources", "expected")

    def __init__(self, expected: int = 0, shown: Mapping[int, int] | None = None, *, in_step: bool = False) -> None:
        self.expected = expected
        self._in_step = in_step
        self._heard: set[int] = set()
        self._sources = {partition: TimeProgress(time, time) for partition, time in (shown or {}).items()}

    def take(self, value: bytes) -> None:
        """Update a source partition's progress from a record that `encode_time` wrote."""
        partition, partitions, progress = _decode_time(value)
        self._sources[partition] = progress
        self._heard.add(partition)
        if partitions > self.expected:  # a source may not have seen added partitions yet
            self.expected = partitions

    def update(self, sources: Mapping[int, TimeProgress], partitions: int) -> None:
        """Update the progress of some source partitions. `partitions` is the number of all source partitions."""
        self.expected = max(self.expected, partitions)
        self._sources.update(sources)
        self._heard.update(sources)

    def await_silent(self) -> None:
        """Stop treating those sources as idle that have not reported since the last call."""
        self._sources |= {at: time.silent() for at, time in self._sources.items() if at not in self._heard}
        self._heard.clear()

    def equals(self, other: SourceTimes) -> bool:
        return self.expected == other.expected and self._sources == other._sources

    def progress(self) -> TimeProgress:
        """Return the combined progress of all source partitions. It is unknown until each has reported."""
        if not self.expected or len(self._sources) < self.expected:
            return TimeProgress()
        return combined_progress(self._sources.values(), in_step=self._in_step)

    def shown(self) -> dict[int, int]:
        return {partition: progress.shown for partition, progress in self._sources.items()}


class RepartitionFormat:
    """The records of a repartition topic."""

    def __init__(self, aggregator: Aggregator) -> None:
        self._aggregator = aggregator
        groups = len(aggregator.group)
        kinds = [FieldType.INT, FieldType.INT, *aggregator.kinds[:groups], *aggregator.kinds[groups + 1 :]]
        self._decode_earlier = _parts_decoder(aggregator, kinds)
        self._decode_row = _parts_decoder(aggregator, kinds, [FieldType.INT] * 3)
        self._order = aggregator.cell_order(groups + 1, 3)
        self._groups = groups

    def stored(self, parts: pl.DataFrame) -> pl.DataFrame:
        """Return partial aggregates with their columns in stored order."""
        if not self._order.is_edited:
            return parts
        columns = self._order.to_stored(parts.get_columns(), pl.Series().clear(parts.height))
        return pl.DataFrame({str(position): column for position, column in enumerate(columns)})

    def encode(self, parts: pl.DataFrame) -> Iterator[tuple[bytes, bytes]]:
        """Yield a repartition record's key and value for each row of partial aggregates."""
        groups = self._groups
        for row in self.stored(parts).iter_rows():
            key = group_key(row[:groups], nulls=self._aggregator.has_nulls)
            yield key, _encode((_PARTS, row[groups], *row[:groups], *row[groups + 1 :]))

    def decode(self, values: Iterable[bytes]) -> pl.DataFrame:
        """Decode repartition records, which hold single rows or chunks, into one frame of partial aggregates."""
        schema = self._aggregator.repartition_schema
        frames: list[pl.DataFrame] = []
        for is_chunk, group in groupby(values, lambda value: value[0] != _ARRAY_16 and value[1] == CHUNK_TAG):
            run = list(group)
            chunks = (decode_chunk(value, schema, self._order, self._aggregator.remainders) for value in run)
            frames += chunks if is_chunk else [self._decode_rows(run)]
        return pl.concat(frames) if frames else pl.DataFrame(schema=schema)

    def _decode_rows(self, values: Iterable[bytes]) -> pl.DataFrame:
        groups = self._groups
        rows: list[tuple[Any, ...]] = []
        for value in values:
            if value[3 if value[0] == _ARRAY_16 else 1] == _EARLIER_PARTS:
                _, window, *rest = self._decode_earlier(value)
                rest += [1, -1, -1]
            else:
                _, window, *rest = self._decode_row(value)
            rows.append((*rest[:groups], window, *rest[groups:]))
        return pl.DataFrame(rows, schema=self._aggregator.repartition_schema, orient="row")


def encode_time(partition: int, partitions: int, progress: TimeProgress) -> bytes:
    """Encode a source partition's progress. `ended` is never passed on, and unused later fields are left out."""
    size = 6 if progress.drained else 3 if progress.read_ms == UNKNOWN else 5
    fields = progress._replace(ended=False)[:size]
    return _encode((_TIME, partition, partitions, *fields))


@lru_cache(1024)  # Every partition gets the same records.
def _decode_time(value: bytes) -> tuple[int, int, TimeProgress]:
    """Return the source partition, the number of source partitions and the progress in a record of `encode_time`."""
    kind, partition, partitions, *fields = msgspec.msgpack.decode(value)
    if kind != _TIME:
        fields = [UNKNOWN, UNKNOWN, True] if fields[0] is None else [fields[0], fields[0]]
    return partition, partitions, TimeProgress(*fields)


def encode_join_record(record: JoinRecord) -> bytes:
    return _encode(record if record.headers or record.change != 1 else msgspec.structs.astuple(record)[:-2])
