"""Bytes that were on the disk before the process began, checked ahead of their first reader.

A batch's checksum does not cover its offset, and a disk may forget a bit of what it holds for years: so what a segment
held when it was loaded is served only after its checksums and the order of its offsets were looked at once. What this
process wrote itself is checked only for followers that catch up. A broken batch is never served, nor what follows it in
its segment. The log is then marked as damaged: see `damage.py`.

Checks block and burn CPU: they run on the pool for cold reads, and let go of the GIL with each small piece they read.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files
from moldau.core.base.options import KIB
from moldau.core.log.headers import BASE_OFFSET, LAST_OFFSET_DELTA, PREFIX, BatchScan

logger = logging.getLogger(__name__)

CHUNK = 64 * KIB
RANGES_MAX = 64


class Range(NamedTuple):
    """Bytes [start, end) are proven, and the record behind them has `next_offset` at least."""

    start: int
    end: int
    next_offset: int


class Proof:
    """What is known of the first `below` bytes of one segment. Changed by replacing, so that any thread may look."""

    __slots__ = ("_ranges", "below", "broken_at", "on_broken")

    def __init__(self, below: int, on_broken: Callable[[str, int], None] | None = None) -> None:
        """`on_broken` is called on any thread, with the problem and the offset at which the segment ends."""
        self.on_broken = on_broken
        self.below = below
        self.broken_at: int | None = None
        self._ranges: tuple[Range, ...] = ()

    def covers(self, start: int, end: int) -> bool:
        """Whether [start, end) is proven, as far as it needs it."""
        end = min(end, self.below)
        return any(each.start <= start and end <= each.end for each in self._ranges)

    def offset_at(self, position: int) -> int | None:
        """The least offset that may stand at `position`, if a proven range ends there."""
        return next((each.next_offset for each in self._ranges if each.end == position), None)

    def add(self, fresh: Range) -> None:
        """Remember a range; neighbours become one."""
        kept = []
        for each in self._ranges:
            if each.end < fresh.start or fresh.end < each.start:
                kept.append(each)
            else:
                last = max(each, fresh, key=lambda range: range.end)
                fresh = Range(min(each.start, fresh.start), last.end, last.next_offset)
        self._ranges = (*kept[-RANGES_MAX:], fresh)


class Unproven(NamedTuple):
    """A stretch to be checked before it is served. Offsets in it are in [next_offset, limit)."""

    proof: Proof
    path: str
    start: int
    end: int
    next_offset: int
    limit: int

    def check(self, files: Files, handle: int) -> None:
        """Check whole batches from `start` to `end` or beyond. Blocks. Raises CorruptData, OSError."""
        proof = self.proof
        scan = BatchScan(files, handle, self.start, proof.below, check=True, next_offset=self.next_offset)
        scan.chunk = CHUNK
        problem: str | None = None
        good, next_offset = self.start, self.next_offset
        for position, size, header in scan:
            if header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] >= self.limit:
                problem = f"offset {header[BASE_OFFSET]} stands in a segment that ends below {self.limit}"
                break
            good, next_offset = position + size, header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1
            if good >= self.end:
                problem = self._successor(files, handle, good, next_offset)
                good = position if problem is not None else good
                break
        problem = problem or scan.problem
        if good > self.start and (problem is None or good < proof.below):
            proof.add(Range(self.start, good, next_offset))
        if problem is not None:
            proof.broken_at = good if proof.broken_at is None else min(good, proof.broken_at)
            text = f"{self.path}: at byte {good}: {problem}"
            logger.error("%s: nothing from there on is served; see `moldau log verify` and `moldau log repair`", text)
            if proof.on_broken is not None:
                proof.on_broken(text, self.limit)
            raise CorruptData(text)

    def _successor(self, files: Files, handle: int, position: int, next_offset: int) -> str | None:
        """Whether the batch at `position` begins behind the one before: a wrong offset of that one shows here."""
        if position + PREFIX.size > self.proof.below:
            return None
        base_offset, _ = PREFIX.unpack(files.pread(handle, PREFIX.size, position))
        if base_offset < next_offset:
            return f"the batch before offset {base_offset} claims to end at {next_offset - 1}"
        return None
