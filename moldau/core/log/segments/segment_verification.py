"""Verifies segment data that was written before the broker started. Each range is verified on its first read.

Disks can flip bits, and a batch's CRC does not cover its offset. So the broker checks both the CRCs and the order of
the offsets, once for each range. Bytes that the running broker wrote itself are verified only when they are sent to a
follower that is catching up. A corrupt batch and the rest of its segment are never served, and the log is marked as
damaged.

Verification blocks and uses CPU, so it runs in the thread pool for uncached reads. It releases the GIL with each small
read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple, NoReturn, Protocol

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files
from moldau.core.base.options import INT_MAX, KIB
from moldau.core.log.segments.batch_scan import (
    ATTRIBUTES,
    BASE_OFFSET,
    LAST_OFFSET_DELTA,
    LEADER_EPOCH,
    PREFIX,
    BatchScan,
)
from moldau.core.protocol.batch import TRANSACTIONAL

logger = logging.getLogger(__name__)

CHUNK = 64 * KIB
RANGES_MAX = 64


class VerifiedRange(NamedTuple):
    """The verified bytes [start, end). The next record's offset is at least `next_offset`."""

    start: int
    end: int
    next_offset: int


class SegmentVerification:
    """The verification state of a segment's first `below` bytes. Updates are atomic, so any thread may read it."""

    __slots__ = ("_ranges", "below", "broken_at", "epoch_max", "on_broken", "outcomes")

    def __init__(self, below: int, on_broken: Callable[[str, int], None] | None = None) -> None:
        """Start with nothing verified.

        If damage is found, `on_broken` is called with a message and the segment's end offset. Any thread may call it.
        """
        self.on_broken = on_broken
        self.below = below
        self.epoch_max = INT_MAX  # a batch with a higher leader epoch counts as damaged
        self.broken_at: int | None = None
        # The byte ranges whose markers have been compared with the transaction indexes. This is None until a
        # transactional batch is found.
        self.outcomes: SegmentVerification | None = None
        self._ranges: tuple[VerifiedRange, ...] = ()

    def covers(self, start: int, end: int) -> bool:
        """Return whether the bytes [start, end) can be served without further verification."""
        end = min(end, self.below)
        return any(span.start <= start and end <= span.end for span in self._ranges)

    def offset_at(self, position: int) -> int | None:
        """Return the lowest valid offset for the batch at `position`, or None if no verified range ends there."""
        return next((span.next_offset for span in self._ranges if span.end == position), None)

    def add(self, fresh: VerifiedRange) -> None:
        """Add a verified range, merging it with adjacent ones."""
        kept = []
        for span in self._ranges:
            if span.end < fresh.start or fresh.end < span.start:
                kept.append(span)
            else:
                last = max(span, fresh, key=lambda range: range.end)
                fresh = VerifiedRange(min(span.start, fresh.start), last.end, last.next_offset)
        self._ranges = (*kept[-RANGES_MAX:], fresh)

    def fail(self, path: str, position: int, problem: str, limit: int, *, readers: str = "consumers") -> NoReturn:
        """Mark the segment as damaged from byte `position` on, and raise CorruptData.

        These bytes are no longer served. `limit` is the offset at which the reported damage ends.
        """
        self.broken_at = position if self.broken_at is None else min(position, self.broken_at)
        text = f"{path}: at byte {position}: {problem}"
        logger.error(
            "%s: %s cannot read the rest of the segment; see `moldau log verify` and `moldau log repair`", text, readers
        )
        if self.on_broken is not None:
            self.on_broken(text, limit)
        raise CorruptData(text)


class PendingCheck(Protocol):
    """A check that must pass before a slice is served."""

    def check(self, files: Files, handle: int) -> None:
        """Check the slice's bytes in the open file. This blocks, and raises CorruptData on damage."""


class UnverifiedRange(NamedTuple):
    """A byte range to verify before it is served. Its offsets must be in [next_offset, limit)."""

    proof: SegmentVerification
    path: str
    start: int
    end: int
    next_offset: int
    limit: int

    def check(self, files: Files, handle: int) -> None:
        """Verify the checksums, offsets and epochs of the batches in this range, and record what is intact.

        This blocks. Raise CorruptData at a damaged batch, and OSError if the file cannot be read.
        """
        proof = self.proof
        scan = BatchScan(files, handle, self.start, proof.below, check=True, next_offset=self.next_offset)
        scan.chunk = CHUNK
        problem: str | None = None
        good = self.start
        next_offset = self.next_offset
        # A batch that follows an offset gap may have a corrupt offset. After such a batch, `suspect` holds the previous
        # values of `good` and `next_offset`, so that the batch can still be rejected.
        suspect: tuple[int, int] | None = None
        for position, size, header in scan:
            if header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] >= self.limit:
                problem = f"offset {header[BASE_OFFSET]} is in a segment that ends below {self.limit}"
                break
            if header[LEADER_EPOCH] > proof.epoch_max:
                problem = f"offset {header[BASE_OFFSET]} has the leader epoch {header[LEADER_EPOCH]}, which is too high"
                break
            if header[ATTRIBUTES] & TRANSACTIONAL and proof.outcomes is None:
                proof.outcomes = SegmentVerification(proof.below, proof.on_broken)
            suspect = (good, next_offset) if header[BASE_OFFSET] > next_offset else None
            good = position + size
            next_offset = header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1
            if good >= self.end:
                problem = self._successor(files, handle, good, next_offset)
                good = position if problem is not None else good
                break
        if scan.problem is not None and suspect is not None and self._successor(files, handle, good, next_offset):
            good, next_offset = suspect  # reject the last batch too, because its offset may be corrupt
        problem = problem or scan.problem
        if good > self.start and (problem is None or good < proof.below):
            proof.add(VerifiedRange(self.start, good, next_offset))
        if problem is not None:
            proof.fail(self.path, good, problem, self.limit)

    def _successor(self, files: Files, handle: int, position: int, next_offset: int) -> str | None:
        """Return a message if the batch at `position` starts below `next_offset`, or else None.

        Such an overlap suggests that the offset of the previous batch is corrupt.
        """
        if position + PREFIX.size > self.proof.below:
            return None
        base_offset, _ = PREFIX.unpack(files.pread(handle, PREFIX.size, position))
        if base_offset < next_offset:
            return f"the batch before offset {base_offset} claims to end at {next_offset - 1}"
        return None
