"""Each record is read with the schema that it was written with, and its fields are matched by their encoded names.

- A field that your type lacks is skipped.
- A field that the record lacks gets its default. In Avro and Protobuf it may also be `None`, if its type allows that.
- An integer fits a `float` field. Except in JSON Schema, a string fits a `bytes` field, and the reverse.
- An Avro or Protobuf timestamp becomes a `datetime` in UTC, to the microsecond. An `int` field gets milliseconds.
- In JSON Schema, Kafka Connect writes decimals as Base64, and dates and times as integers. A field of the matching
  Python type gets their value. With `use.latest.version`, they are also written in that way.
- An enum becomes a `str`, or the member of an `Enum` or `Literal` whose value is the symbol.
- A proto3 zero value is `0`, `""` or `False`, and not the field's default.
- An unset Protobuf `optional` or message field is `None` if its type allows that, and otherwise gets its default.

Implementation:

Decoders for the values of source topics in MessagePack and in the formats of a schema registry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from moldau.serialization.wire_format import BY_GUID, BY_ID, GUID_BYTES, ID_BYTES, schema_in
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken

if TYPE_CHECKING:
    from moldau.streams.columnar.avro_projection import AvroProjection

KERNEL_RECORDS = 64  # fewer are decoded faster one by one


class RecordDecoder:
    """Decodes values one by one with `read`. `columns` decodes large batches faster, if it can."""

    def __init__(self, read: Callable[[bytes], Any], columns: AvroProjection | None = None) -> None:
        self._read = read
        self._columns = columns

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        return None if self._columns is None or len(records) < KERNEL_RECORDS else self._columns.rows(records)

    def decode(self, values: Sequence[bytes]) -> list[Any]:
        """Raises Broken."""
        rows: list[Any] = []
        try:
            for value in values:
                rows.append(self._read(value))  # noqa: PERF401 - the length says which value failed
        except Exception as error:
            raise Broken(len(rows), str(error)) from error
        return rows


def schema_guids(records: RecordColumns) -> set[str]:
    """The GUIDs with which values begin."""
    data, ends = records.packed()
    starts = ends[:-1][(data[ends[:-1]] == BY_GUID) & (np.diff(ends) > GUID_BYTES)]
    return {str(schema_in(prefix)) for prefix in {data[at : at + GUID_BYTES].tobytes() for at in starts.tolist()}}


def schema_ids(records: RecordColumns) -> set[int]:
    """The `schema_id` of all values."""
    data, ends = records.packed()
    starts = ends[:-1][np.diff(ends) > ID_BYTES]
    starts = starts[data[starts] == BY_ID]
    if not len(starts):
        return set()
    ids = np.ndarray((len(data) - 3,), ">u4", data, strides=(1,))[starts + 1]
    return {int(ids[0])} if (ids == ids[0]).all() else set(np.unique(ids).tolist())
