"""Finds single cuts in a cut topic, without reading all of it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.cuts.format import Cut, decode_cut
from moldau.client.errors import ReadStalled
from moldau.client.model import EARLIEST, LATEST

_FETCH_BYTES = 4096  # a broker returns a larger batch too
_READ_S = 0.1


class StoredCut(NamedTuple):
    offset: int
    cut: Cut


class CutSearch:
    """Searches the cuts that a topic has now. Its methods raise MoldauError if the topic cannot be read.

    The search includes aborted and open transactions, so that it never waits for a connector that was killed. Their
    offsets are in order too, but only a reader with read_committed may rely on `whole`.
    """

    def __init__(self, connection: Connection, topic: str) -> None:
        self._reader = BulkReader(connection, read_committed=False, partition_max_bytes=_FETCH_BYTES, max_wait_ms=0)
        self._timeout_s = connection.timeout_s
        self._partition = topic, 0

    def close(self) -> None:
        self._reader.close()

    def newest(self) -> StoredCut | None:
        """Return the last cut, or None if the topic has none."""
        start = self._offset(EARLIEST)
        end = self._offset(LATEST)
        for offset in range(end - 1, start - 1, -1):  # transaction markers follow the last cut
            if stored := self._first_in(offset, offset + 1):
                return stored
        return None

    def last_offset(self, condition: Callable[[Cut], bool], newest: StoredCut) -> int:
        """Return the offset of the last cut that meets `condition`, or the topic's first offset if no cut does.

        The cuts that meet the condition must precede all others.
        """
        if condition(newest.cut):
            return newest.offset
        low = self._offset(EARLIEST)
        high = newest.offset
        while high - low > 1:
            middle = (low + high) // 2
            stored = self._first_in(middle, high)
            if stored is not None and condition(stored.cut):
                low = stored.offset
            else:
                high = middle
        return low

    def _offset(self, timestamp: int) -> int:
        return self._reader.offsets([self._partition], timestamp, refresh=False)[self._partition]

    def _first_in(self, start: int, end: int) -> StoredCut | None:
        """Return the first cut in a range of offsets, or None."""
        reader = self._reader
        reader.seek({self._partition: start})
        reader.prefetch_ends = {self._partition: start}
        deadline = time.monotonic() + self._timeout_s
        while reader.positions[self._partition] < end:
            if time.monotonic() > deadline:
                raise ReadStalled(f"{self._partition[0]} cannot be read: {reader.problem or 'its leader is slow'}")
            for part in reader.read(_READ_S):
                for record in part.records():
                    if record.offset < end:
                        return StoredCut(record.offset, decode_cut(record.value))
        return None
