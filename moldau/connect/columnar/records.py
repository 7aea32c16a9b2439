"""Carries a batch of plain JSON to a sink as columns, without an object for each record. It does not need pyarrow."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import TYPE_CHECKING, Any, NamedTuple

from moldau.connect.records import SinkRecord, TopicPartition

if TYPE_CHECKING:
    from moldau.connect.columnar.arrays import Column
    from moldau.connect.columnar.json_columns import JsonColumns


class ColumnarSink:
    """A base class of sinks that can take ColumnRecords. The worker passes them if `start` sets `json_columns`."""

    json_columns: JsonColumns | None = None


class PartitionColumn(NamedTuple):
    """The values of a partition's records in one batch, with the first and the last offset.

    `part` decodes a slice of the records as a column of its own. It returns None if that is not possible.
    """

    values: Column
    first: int
    last: int
    part: Callable[[slice], PartitionColumn | None]


class ColumnRecords(Sequence[SinkRecord]):
    """A batch whose values are held as columns. Reading an item decodes all messages as normal records."""

    def __init__(
        self, columns: Mapping[TopicPartition, PartitionColumn], decode: Callable[[], list[SinkRecord]]
    ) -> None:
        self.columns = columns
        self._decode = decode

    def __len__(self) -> int:
        return sum(len(column.values.array) for column in self.columns.values())

    def __getitem__(self, index: int | slice) -> Any:
        return self._records[index]

    def __iter__(self) -> Iterator[SinkRecord]:
        return iter(self._records)

    @cached_property
    def _records(self) -> list[SinkRecord]:
        return self._decode()
