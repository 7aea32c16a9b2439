"""Reads mirrored topics to find the schemas that their records use."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import EARLIEST, LATEST
from moldau.serialization.wire_format import frame

STEP_S = 2.0  # a scan pauses after this time, so that long topics do not delay the copying of new schemas
MAX_WAIT_MS = 100


class UsageScan:
    """Collects the schema ids and GUIDs in some partitions, up to their end offsets at the start of the scan."""

    def __init__(self, connection: Connection, partitions: Sequence[tuple[str, int]]) -> None:
        self.ids: set[int | str] = set()
        self.partitions = partitions
        self._connection = connection
        self._positions: dict[tuple[str, int], int] = {}
        with BulkReader(connection) as reader:
            self._ends = reader.offsets(partitions, LATEST, with_open=True)

    def advance(self, candidates: Iterable[int | str]) -> bool:
        """Look for these ids for a short time, and return whether the scan has ended. Raise MoldauError on failure."""
        sought = set(candidates)
        with BulkReader(self._connection, max_wait_ms=MAX_WAIT_MS) as reader:
            starts = reader.offsets(self.partitions, EARLIEST)
            self._positions = {key: max(start, self._positions.get(key, 0)) for key, start in starts.items()}
            reader.seek(self._unfinished())
            deadline = time.monotonic() + STEP_S
            while self._unfinished() and time.monotonic() < deadline:
                for part in reader.read(MAX_WAIT_MS / 1000):
                    for record in part.records():
                        for data, is_key in ((record.key, True), (record.value, False)):
                            framed = None if data is None else frame(data, record.headers, is_key=is_key)
                            if framed and framed.schema in sought:
                                self.ids.add(framed.schema)
                self._positions.update(reader.positions)
        return not self._unfinished()

    def _unfinished(self) -> dict[tuple[str, int], int]:
        return {key: offset for key, offset in self._positions.items() if offset < self._ends[key]}
