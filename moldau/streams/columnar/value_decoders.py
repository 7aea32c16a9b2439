"""Decodes the values of source topics in MessagePack and in the formats of a schema registry."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from moldau.serialization.wire_format import BY_GUID, BY_ID, GUID_BYTES, ID_BYTES, schema_in
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.serde import Broken

KERNEL_RECORDS = 64  # Smaller batches are decoded record by record, which is faster for them.


class RecordDecoder:
    """Decodes record values one by one with the function `read`.

    `read_batch` is a faster decoder for large batches, but it cannot decode every batch.
    """

    def __init__(
        self, read: Callable[[bytes], Any], read_batch: Callable[[RecordColumns], list[Any] | None] | None = None
    ) -> None:
        self._read = read
        self._read_batch = read_batch

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        return None if self._read_batch is None or len(records) < KERNEL_RECORDS else self._read_batch(records)

    def decode(self, values: Sequence[bytes]) -> list[Any]:
        """Decode all values. Raise Broken for the first invalid value."""
        rows: list[Any] = []
        try:
            for value in values:
                rows.append(self._read(value))  # noqa: PERF401 - the length says which value failed
        except Exception as error:
            raise Broken(len(rows), str(error)) from error
        return rows


def schema_ids(records: RecordColumns) -> set[int | str]:
    """Return the distinct schema ids and GUIDs of the values that are in Confluent's wire format."""
    data, begins, sizes = records.all_spans()
    framed = begins if sizes.min(initial=ID_BYTES) >= ID_BYTES else begins[sizes >= ID_BYTES]
    if not len(framed):
        return set()
    ids = np.ndarray((len(data) - 4,), ">u4", data, 1, (1,))[framed]
    if (is_by_id := data[framed] == BY_ID).all() and (ids == ids[0]).all():
        return {int(ids[0])}
    starts = begins[(data[begins] == BY_GUID) & (sizes >= GUID_BYTES)]
    prefixes = {data[at : at + GUID_BYTES].tobytes() for at in starts.tolist()}
    return {*np.unique(ids[is_by_id]).tolist(), *(str(schema_in(prefix)) for prefix in prefixes)}
