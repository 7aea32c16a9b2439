"""The data types of the connector API: records, schemas and source offsets (positions).

A value is a JSON type (str, number, bool, None, list, dict with str keys), bytes, Decimal, date, time or an aware
datetime. A source that already has JSON passes `msgspec.Raw(bytes)`, which is not encoded again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple, overload

import msgspec

TOPIC_NAME = re.compile(r"[a-zA-Z0-9._-]{1,249}")

Scalar = str | int | float | bool | None
Partition = Mapping[str, Scalar]  # a source partition: {"filename": "/var/log/syslog"}
Position = Mapping[str, Scalar]  # a source offset: {"position": 4096}

SchemaType = Literal[
    "int8",
    "int16",
    "int32",
    "int64",
    "float",
    "double",
    "boolean",
    "string",
    "bytes",
    "decimal",
    "date",
    "time",
    "timestamp",
    "array",
    "map",
    "struct",
]


class Schema(msgspec.Struct, frozen=True, omit_defaults=True):
    """The type of a value, as Kafka Connect has it: `Schema("struct", fields={"id": Schema("int64")})`."""

    type: SchemaType
    optional: bool = False
    name: str | None = None
    fields: Mapping[str, Schema] = {}  # of a struct
    items: Schema | None = None  # of an array, and the values of a map
    keys: Schema | None = None  # of a map
    scale: int | None = 0  # of a decimal: digits after the point; None if each value has its own
    default: Any = None  # the value of a field that a record lacks
    parameters: Mapping[str, str] = {}  # such as "connect.decimal.precision"
    doc: str | None = None
    version: int | None = None
    micros: bool = False  # of a time or timestamp: whether it has microseconds; Kafka Connect's have milliseconds


class SourceRecord(msgspec.Struct, frozen=True, gc=False):
    """A record for a topic. Without a schema, the converter infers one if needed."""

    topic: str
    value: Any
    key: Any = None
    timestamp: int | None = None  # milliseconds since 1970; None: now
    headers: Sequence[tuple[str, bytes | None]] = ()
    value_schema: Schema | None = None
    key_schema: Schema | None = None
    partition: int | None = None  # None: by the key, as Java's clients choose it


class Texts(Sequence[str]):
    """Strings held as UTF-8, which a UTF-8 converter writes without re-encoding."""

    __slots__ = ("utf8",)

    def __init__(self, utf8: Sequence[bytes]) -> None:
        self.utf8 = utf8

    def __len__(self) -> int:
        return len(self.utf8)

    @overload
    def __getitem__(self, index: int) -> str: ...

    @overload
    def __getitem__(self, index: slice) -> Texts: ...

    def __getitem__(self, index: int | slice) -> str | Texts:
        return Texts(self.utf8[index]) if isinstance(index, slice) else self.utf8[index].decode()

    def __iter__(self) -> Iterator[str]:
        return map(bytes.decode, self.utf8)


class SameKeyRecords(Sequence[SourceRecord]):
    """Records that differ only in their values. A worker sends them without an object per record."""

    __slots__ = ("headers", "key", "topic", "values")

    def __init__(self, topic: str, key: Any, values: Sequence[Any]) -> None:
        self.headers: tuple[tuple[str, bytes], ...] = ()  # set by the worker, after the transforms
        self.topic = topic
        self.key = key
        self.values = values

    def __len__(self) -> int:
        return len(self.values)

    @overload
    def __getitem__(self, index: int) -> SourceRecord: ...

    @overload
    def __getitem__(self, index: slice) -> SameKeyRecords: ...

    def __getitem__(self, index: int | slice) -> SourceRecord | SameKeyRecords:
        if isinstance(index, slice):
            part = SameKeyRecords(self.topic, self.key, self.values[index])
            part.headers = self.headers
            return part
        return SourceRecord(self.topic, self.values[index], self.key, None, self.headers)


class EncodedRecords(list[SourceRecord]):
    """Records whose keys and values are already the bytes that `SourceConnector.converters` would write."""


class SourceBatch(msgspec.Struct, frozen=True):
    """Records, and the position after them in their source partition.

    Both are stored atomically. A batch without records only moves the position. A position of None deletes the
    partition's offset, for example for a deleted file.
    """

    records: Sequence[SourceRecord]
    partition: Partition
    position: Position | None


class SinkRecord(msgspec.Struct, frozen=True, gc=False):
    """A record of a topic. The schemas are None unless the converter found some with the record."""

    topic: str
    partition: int
    offset: int
    key: Any
    value: Any  # None: a tombstone, which deletes the key
    timestamp: int = -1
    headers: Sequence[tuple[str, bytes | None]] = ()
    value_schema: Schema | None = None
    key_schema: Schema | None = None
    original_topic: str | None = None  # the topic that it was read from, if a transform changed `topic`

    @property
    def origin(self) -> TopicPartition:
        """The partition that it was read from. Offsets belong to it, wherever a transform routed the record."""
        return TopicPartition(self.original_topic or self.topic, self.partition)


class TopicPartition(NamedTuple):
    """A partition of a topic."""

    topic: str
    partition: int


Offsets = Mapping[TopicPartition, int]  # the next offset to read


class Rows(NamedTuple):
    """Objects with the same fields, as tuples in the order of `fields`."""

    fields: tuple[str, ...]
    values: Sequence[tuple[Any, ...]]


class RowRecords(Sequence[SinkRecord]):
    """Records of one topic whose values are `rows`. `record` builds one by index, on demand."""

    __slots__ = ("after", "record", "rows", "topic")

    def __init__(self, topic: str, rows: Rows, after: Offsets, record: Callable[[int], SinkRecord]) -> None:
        self.topic = topic
        self.rows = rows
        self.after = after  # the offsets after these records
        self.record = record

    def __len__(self) -> int:
        return len(self.rows.values)

    @overload
    def __getitem__(self, index: int) -> SinkRecord: ...

    @overload
    def __getitem__(self, index: slice) -> list[SinkRecord]: ...

    def __getitem__(self, index: int | slice) -> SinkRecord | list[SinkRecord]:
        each = range(len(self))[index]
        return self.record(each) if isinstance(each, int) else list(map(self.record, each))


class Positions:
    """The stored positions of a source, by partition."""

    def __init__(self, pairs: Iterable[tuple[Partition, Position | None]] = ()) -> None:
        self._pairs: dict[frozenset[tuple[str, Scalar]], tuple[Partition, Position]] = {}
        for partition, position in pairs:
            self.set(partition, position)

    def get(self, partition: Partition) -> Position | None:
        """The position to resume from in `partition`, or None."""
        found = self._pairs.get(frozenset(partition.items()))
        return None if found is None else found[1]

    def set(self, partition: Partition, position: Position | None) -> None:
        """Set a position, or delete it with None."""
        key = frozenset(partition.items())
        if position is None:
            self._pairs.pop(key, None)
        else:
            self._pairs[key] = (partition, position)

    def __iter__(self) -> Iterator[tuple[Partition, Position]]:
        return iter(list(self._pairs.values()))

    def __len__(self) -> int:
        return len(self._pairs)
