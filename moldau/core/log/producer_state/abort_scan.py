"""Checks a log's transaction indexes against the markers in its batches, because the indexes have no checksum.

Fetches, compaction and `moldau log verify` all use this module. It does no I/O.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from operator import attrgetter, itemgetter
from typing import NamedTuple

from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT, marker_type
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    PRODUCER_ID,
    RECORD_COUNT,
    BatchHeader,
)
from moldau.core.protocol.batch import CONTROL


class ScannedMarker(NamedTuple):
    """A commit or abort marker, with the offset of the first scanned record of its transaction, if any."""

    producer_id: int
    offset: int
    is_abort: bool
    first_offset: int | None
    since: int  # there is no other marker between `since` and `offset`


class OpenTransaction(NamedTuple):
    """The offset and file position of the first scanned batch of a transaction."""

    offset: int
    position: int


class AbortScan:
    """Pairs transactions with their markers, given intact transactional batches in offset order.

    Batches that end below `start_offset` are ignored.
    """

    def __init__(self, start_offset: int = 0) -> None:
        self._since = start_offset
        self._open: dict[int, OpenTransaction] = {}  # by producer id, oldest first

    @property
    def oldest_open(self) -> OpenTransaction | None:
        """The oldest transaction whose marker is still to come."""
        return next(iter(self._open.values()), None)

    def add(self, header: BatchHeader, content: Callable[[], bytes], position: int = 0) -> ScannedMarker | None:
        """Track one transactional batch. Return a ScannedMarker if it is a commit or abort, or else None.

        `content` reads the bytes after the header. Raise CorruptData if a marker is malformed.
        """
        offset = header[BASE_OFFSET]
        producer_id = header[PRODUCER_ID]
        if offset + header[LAST_OFFSET_DELTA] < self._since:
            return None
        if not header[ATTRIBUTES] & CONTROL:
            if header[RECORD_COUNT] > 0 and producer_id not in self._open:  # skip batches emptied by compaction
                self._open[producer_id] = OpenTransaction(offset, position)
            return None
        ended = self._open.pop(producer_id, None)
        kind = marker_type(content())
        since = self._since
        self._since = offset + 1
        if kind not in (ABORT, COMMIT):
            return None
        return ScannedMarker(producer_id, offset, kind == ABORT, None if ended is None else ended.offset, since)


class AbortCheck:
    """Compares the entries of transaction indexes with scanned markers.

    Two differences are tolerated: an entry may begin before the scanned range, and its records may have been removed.
    """

    def __init__(self, entries: Iterable[AbortedTransaction]) -> None:
        """Index aborted transactions, so that they can be checked against the abort markers in the log."""
        ordered = sorted(entries, key=attrgetter("last_offset"))
        self._by_marker = {entry.last_offset: entry for entry in ordered}
        self._marker_offsets = list(self._by_marker)
        # Used to check whether any aborted transaction overlaps an offset range. Each producer id maps to one pair
        # (last offset, first offset) per abort. The first offset is the minimum over this abort and all later aborts.
        self._hidden: dict[int, list[tuple[int, int]]] = {}
        for entry in reversed(ordered):
            spans = self._hidden.setdefault(entry.producer_id, [])
            spans.append((entry.last_offset, min(entry.first_offset, spans[-1][1]) if spans else entry.first_offset))
        for spans in self._hidden.values():
            spans.reverse()

    def problem(self, marker: ScannedMarker) -> str | None:
        """Return a message if the transaction index contradicts `marker` in a way that would mislead a consumer."""
        at = bisect_left(self._marker_offsets, marker.since)
        if at < len(self._marker_offsets) and self._marker_offsets[at] < marker.offset:
            return f"the transaction index lists an abort at offset {self._marker_offsets[at]}, but the log has none"
        entry = self._by_marker.get(marker.offset)
        if entry is not None and entry.producer_id != marker.producer_id:
            return f"the transaction index has the wrong producer for offset {marker.offset}"
        if marker.first_offset is None:
            return None
        if marker.is_abort:
            if entry is None or entry.first_offset > marker.first_offset:
                return f"the transaction index lacks the abort at offset {marker.offset}"
            return None
        spans = self._hidden.get(marker.producer_id, [])
        at = bisect_left(spans, marker.first_offset, key=itemgetter(0))
        if at < len(spans) and spans[at][1] < marker.offset:
            return f"the transaction index lists a committed transaction as aborted, at offset {marker.offset}"
        return None
