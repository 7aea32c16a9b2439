"""Decodes the values of source topics in MessagePack and in the formats of a schema registry."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from moldau.serialization.wire_format import BY_GUID, BY_ID, GUID_BYTES, ID_BYTES, schema_in
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken

if TYPE_CHECKING:
    from moldau.streams.columnar.avro_projection import AvroProjection

KERNEL_RECORDS = 64  # Smaller batches are decoded record by record, which is faster for them.


class RecordDecoder:
    """Decodes record values one by one with the function `read`.

    `columns` is a faster decoder for large Avro batches, but it cannot decode every batch.
    """

    def __init__(self, read: Callable[[bytes], Any], columns: AvroProjection | None = None) -> None:
        self._read = read
        self._columns = columns

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        return None if self._columns is None or len(records) < KERNEL_RECORDS else self._columns.rows(records)

    def decode(self, values: Sequence[bytes]) -> list[Any]:
        """Decode all values. Raise Broken for the first invalid value."""
        rows: list[Any] = []
        try:
            for value in values:
                rows.append(self._read(value))  # noqa: PERF401 - the length says which value failed
        except Exception as error:
            raise Broken(len(rows), str(error)) from error
        return rows


def schema_guids(records: RecordColumns) -> set[str]:
    """Return the distinct schema GUIDs that are stored at the start of the record values."""
    data, ends = records.packed()
    starts = ends[:-1][(data[ends[:-1]] == BY_GUID) & (np.diff(ends) > GUID_BYTES)]
    return {str(schema_in(prefix)) for prefix in {data[at : at + GUID_BYTES].tobytes() for at in starts.tolist()}}


def schema_ids(records: RecordColumns) -> set[int]:
    """Return the distinct schema ids of the values that are in Confluent's wire format."""
    data, ends = records.packed()
    starts = ends[:-1][np.diff(ends) > ID_BYTES]
    starts = starts[data[starts] == BY_ID]
    if not len(starts):
        return set()
    ids = np.ndarray((len(data) - 3,), ">u4", data, strides=(1,))[starts + 1]
    return {int(ids[0])} if (ids == ids[0]).all() else set(np.unique(ids).tolist())
