"""The read side of a partition's log: finds offsets in its segments and returns file slices."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import google_crc32c

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.files import Files, OpenFile
from moldau.core.log.file_names import DAMAGE_FILE
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.segments.batch_scan import BASE_OFFSET, CHECKSUM, LAST_OFFSET_DELTA, LENGTH, MAGIC_BYTE, PREFIX
from moldau.core.log.segments.damage import (
    Damage,
    DamagedSegment,
    DamageKind,
    load_damage,
    missing_records,
    save_damage,
)
from moldau.core.log.segments.log_segment import FileSlice, LogSegment
from moldau.core.log.segments.segment_verification import SegmentVerification, UnverifiedRange
from moldau.core.protocol.batch import CRC_FROM, HEADER, HEADER_SIZE, LENGTH_FROM, MAGIC

# Where a batch begins: the segment and the position in its file.
LogPosition = tuple[LogSegment, int]
# The base offset and size of the active segment.
EndMark = tuple[int, int]

POSITIONS_MAX = 64
SEALED_OPEN_MAX = 4
REPLAY_CHUNK = 1 << 20

OUT_OF_RANGE = Refusal(ErrorCode.OFFSET_OUT_OF_RANGE)


class LogReader:
    """Reads a partition's log from its segments.

    It tracks three end offsets: how far offsets are assigned, how far the log is written, and how far it is synced.
    Each is a batch boundary.

    `start_offset` is where the local records begin. Clients see `earliest_offset`, which is lower if older records are
    in remote storage.
    """

    __slots__ = (
        "_opened",
        "_positions",
        "damage",
        "directory",
        "earliest_offset",
        "end_offset",
        "files",
        "gaps",
        "leader_epochs",
        "segments",
        "start_offset",
        "synced_at",
        "synced_offset",
        "written_at",
        "written_offset",
    )

    def __init__(self, files: Files, directory: str, segments: list[LogSegment], epochs: LeaderEpochCache) -> None:
        self.files = files
        self.directory = directory
        self.segments = segments
        self.leader_epochs = epochs
        last = segments[-1]
        self.earliest_offset = self.start_offset = segments[0].base_offset
        self.end_offset = self.written_offset = self.synced_offset = last.base_offset
        self.written_at: LogPosition = (last, last.size)
        self.synced_at: LogPosition = self.written_at
        # Cache the file positions at which recent reads started and ended, so that tailing consumers need no index
        # lookup.
        self._positions: dict[int, LogPosition] = {}
        self._opened: tuple[LogSegment, ...] = ()  # a tuple, because empty lists would cost memory for idle logs
        self.damage: Damage | None = None
        # Offset gaps between segments, found at startup. Unless the topic is compacted, a gap means lost records.
        self.gaps: tuple[tuple[int, int], ...] = ()

    def mark_damaged(self, reason: str, below: int | None = None) -> None:
        """Record that the log has an unreadable batch before the offset `below`.

        `below` defaults to the log end. This method is thread-safe.
        """
        if self.damage is None:
            end = self.end_offset if below is None else below
            self.damage = Damage(DamageKind.CORRUPT, self.start_offset, end, reason)

    def mark_missing(self, damage: Damage) -> None:
        """Record on the disk that records are missing. Several losses are merged into one range. This blocks."""
        known = self.damage
        if known is not None and known.kind is not DamageKind.CORRUPT:
            worst_first = (DamageKind.TAIL, DamageKind.HEAD, DamageKind.GAP)
            kind = next(worst for worst in worst_first if worst in (known.kind, damage.kind))
            damage = Damage(kind, min(known.start, damage.start), max(known.end, damage.end), known.reason)
        if damage != known:
            self.damage = damage
            save_damage(self.files, self.directory, damage)

    def restore_damage(self) -> None:
        """Load the range of missing records that `mark_missing` saved before a restart. May raise OSError."""
        self.damage = load_damage(self.files, self.directory)

    def add_gap(self, start: int, end: int) -> None:
        """Record that no segment was found at startup for the offsets from `start` to `end`."""
        self.gaps += ((start, end),)

    def resolve_gaps(self, *, compacted: bool) -> None:
        """Count the offset gaps found at startup as missing records, unless the topic is compacted. This blocks."""
        gaps = self.gaps
        self.gaps = ()
        for start, end in () if compacted else gaps:
            self.mark_missing(missing_records(DamageKind.GAP, start, end))

    def forget_expired_damage(self) -> None:
        """Mark the log as healthy again if all damaged offsets have been deleted."""
        if self.damage is not None and self.damage.expired(self.start_offset):
            self.clear_damage()

    def clear_damage(self) -> None:
        self.damage = None
        with suppress(OSError):
            self.files.unlink(f"{self.directory}/{DAMAGE_FILE}")

    @contextmanager
    def recording_damage(self) -> Iterator[None]:
        """Mark the log as damaged if the block raises CorruptData because of a segment's bytes."""
        try:
            yield
        except DamagedSegment as error:
            self.mark_damaged(str(error))
            raise

    def verify_before_serving(self, offset: int, leader_epoch: int, *, again: bool) -> None:
        """Require the segment that holds `offset` to be verified before it is served.

        With `again`, the segment is verified even if it has passed before. A batch with an epoch above `leader_epoch`
        fails the verification, because followers would reject it.
        """
        segment = self.segment_of(offset)
        proof = segment.verification
        if segment.size and (proof is None or (proof.broken_at is None and (again or proof.below < segment.size))):
            segment.verification = SegmentVerification(segment.size, self.mark_damaged)
            segment.verification.epoch_max = leader_epoch

    @property
    def size(self) -> int:
        """The total size of the written segments, in bytes."""
        return sum(segment.size for segment in self.segments)

    @property
    def end_mark(self) -> EndMark:
        """The current end of the log, to be passed to `bytes_since` later."""
        return self.segments[-1].base_offset, self.segments[-1].size

    def bytes_since(self, mark: EndMark) -> int:
        """Return how many bytes were written since `mark`, an earlier value of `end_mark`.

        The number is computed from the segment sizes, so that appends need not update a counter.
        """
        base_offset, size = mark
        later = self.segments[bisect_right(self.segments, base_offset, key=_base_offset) :]
        marked = self.segment_of(base_offset)
        grown = max(0, marked.size - size) if marked.base_offset == base_offset else 0
        return grown + sum(segment.size for segment in later)

    def read(self, offset: int, max_bytes: int, *, upto: int, at_least_one: bool) -> FileSlice | Refusal | None:
        """Return a slice of one segment, from the batch that contains `offset` up to at most `upto`.

        `upto` must be a batch boundary in the written part of the log. The slice may end in the middle of a batch
        because of `max_bytes`, but its first batch is always complete. A first batch larger than `max_bytes` is
        returned only if `at_least_one` is set. The caller must release the slice.

        Return None if there is nothing to read, and a Refusal if `offset` is out of range. Raise OSError or CorruptData
        if the segment cannot be read.
        """
        if offset >= upto:
            return None if offset <= self.end_offset else OUT_OF_RANGE
        if offset < self.start_offset:
            return OUT_OF_RANGE
        place = self._positions.get(offset)
        if place is None:
            place = self.position_of(offset)
            self._remember(offset, *place)
        segment, position = place
        last, end = self._boundary(upto)
        while position >= (limit := end if segment is last else segment.size):
            if segment is last:
                return None
            segment = self._following(segment)
            position = 0
        file = segment.file or self.opened(segment)
        length = limit - position
        if length > max_bytes:
            length = max_bytes
            first = self._batch_size(file, position)
            if first > max_bytes:
                if not at_least_one:
                    return None
                length = first
        elif segment is last and upto not in self._positions:
            self._remember(upto, last, end)
        proof = segment.verification
        if proof is None or position >= proof.below:
            return FileSlice(file, position, length)
        return self._checked_slice(segment, proof, FileSlice(file, position, length), offset)

    def _checked_slice(
        self, segment: LogSegment, proof: SegmentVerification, piece: FileSlice, offset: int
    ) -> FileSlice:
        """Shorten a slice so that it ends before any known corruption.

        If its bytes are not verified yet, attach a pending check to the slice.

        Raise CorruptData if nothing is left of the slice.
        """
        if proof.broken_at is not None:
            piece.end_before(proof.broken_at, segment.path())
        start, end = piece.position, piece.position + piece.length
        if proof.covers(start, end):
            return piece
        next_offset = proof.offset_at(start)
        if next_offset is None:
            # Start verifying at the preceding index entry. The search for `offset` skipped the batches in between, and
            # a corrupt offset in one of them could hide records.
            entry = segment.offsets.floor(offset)
            start = min(start, entry[1] if entry is not None else 0)
            next_offset = segment.base_offset
        last = segment is self.segments[-1]
        limit = self.end_offset if last else self._following(segment).base_offset
        piece.unverified = UnverifiedRange(proof, segment.path(), start, end, next_offset, limit)
        return piece

    def batches(self, from_offset: int, upto: int) -> Iterator[bytes]:
        """Yield the stored batches, from the batch that holds `from_offset` up to the offset `upto`.

        Raise CorruptData if a batch is damaged, and OSError if the log cannot be read.
        """
        with self.recording_damage():
            yield from self._batches(from_offset, upto)

    def _batches(self, from_offset: int, upto: int) -> Iterator[bytes]:
        """Yield the batches from `from_offset` to `upto`, checking their checksums and the order of their offsets."""
        offset = max(from_offset, self.start_offset)
        while offset < upto:
            piece = self.read(offset, REPLAY_CHUNK, upto=upto, at_least_one=True)
            if piece is None or isinstance(piece, Refusal):
                return
            try:
                data = piece.read()
            finally:
                piece.release()
            start = 0
            while len(data) - start >= HEADER_SIZE:
                header = HEADER.unpack_from(data, start)
                end = start + header[LENGTH] + LENGTH_FROM
                if end > len(data):
                    break
                first = header[BASE_OFFSET]
                last = first + header[LAST_OFFSET_DELTA]
                if header[MAGIC_BYTE] != MAGIC or google_crc32c.value(data[start + CRC_FROM : end]) != header[CHECKSUM]:
                    raise DamagedSegment(f"{self.directory}: the batch at offset {first} does not match its checksum")
                if (start and first < offset) or not offset <= last < upto:
                    raise DamagedSegment(f"{self.directory}: found offset {first} where {offset} was expected")
                offset = last + 1
                yield data[start:end]
                start = end
            if start == 0:
                raise DamagedSegment(f"{self.directory}: no complete batch at offset {offset}")

    def end_offset_for(self, epoch: int, current: int) -> tuple[int, int]:
        """Return the epoch and end offset that answer an OffsetForLeaderEpoch request.

        `current` is the leader's epoch.
        """
        return self.leader_epochs.end_offset_for(epoch, self.end_offset, current)

    def segment_of(self, offset: int) -> LogSegment:
        """Return the segment that holds `offset`, or the nearest segment if `offset` is outside the log."""
        index = bisect_right(self.segments, offset, key=_base_offset) - 1
        return self.segments[max(index, 0)]

    def position_of(self, offset: int) -> LogPosition:
        """Return the segment and file position of the batch that holds `offset`.

        If the segment has no such batch, the position is its end. May raise OSError or CorruptData.
        """
        segment = self.segment_of(offset)
        if offset <= segment.base_offset:
            return segment, 0
        self.opened(segment)
        position = segment.find(offset, segment.size)
        return segment, segment.size if position is None else position

    def batch_start(self, offset: int) -> int:
        """Return the base offset of the batch that contains an offset.

        If there is no such batch, return the offset itself.

        May raise OSError or CorruptData.
        """
        segment, position = self.position_of(offset)
        if position >= segment.size:
            return offset
        base, _ = PREFIX.unpack(self.files.pread(self.opened(segment).handle, PREFIX.size, position))
        return min(int(base), offset)

    def mark_synced(self, offset: int, place: LogPosition) -> None:
        """Note that the log is synced up to an offset. `place` is the file position of that offset."""
        self.synced_offset = offset
        self.synced_at = place

    def _relocate(self, directory: str) -> None:
        """Point all segments at a complete, synced copy of the log in `directory`."""
        for segment in self.segments:
            segment.relocate(directory)
        self._opened = ()
        self.directory = directory
        self.mark_synced(self.written_offset, self.written_at)

    def _forget_below(self, offset: int) -> None:
        """Advance the earliest offset that clients can read, and drop the leader epochs before it."""
        if offset > self.earliest_offset:
            self.earliest_offset = offset
            self.leader_epochs.advance_start(offset)

    def _begin_at(self, offset: int) -> list[LogSegment]:
        """Advance the local start offset. Remove and return the segments that are entirely below it."""
        self.start_offset = max(self.start_offset, offset)
        gone: list[LogSegment] = []
        while len(self.segments) > 1 and self.segments[1].base_offset <= min(offset, self.written_offset):
            gone.append(self.segments.pop(0))
        first = self.segments[0]
        if self.synced_offset < first.base_offset:
            self.synced_offset = first.base_offset
            self.synced_at = (first, 0)
        if self.written_at[0] in gone:
            self.written_at = (first, 0)
        if self.synced_at[0] in gone:
            self.synced_at = (first, 0)
        self._positions = {at: place for at, place in self._positions.items() if at >= offset}
        self._close_removed(gone)
        return gone

    def replace_segments(self, old: list[LogSegment], new: LogSegment) -> None:
        """Replace consecutive closed and synced segments with `new`. The caller deletes their files."""
        first = self.segments.index(old[0])
        self.segments[first : first + len(old)] = [new]
        if new.size and any(segment.verification is not None for segment in old):
            # The new segment needs verification too, because compaction copies some transaction markers without reading
            # them.
            new.verification = SegmentVerification(new.size, self.mark_damaged)
        following = self.segments[first + 1]
        if self.synced_at[0] in old:
            self.synced_at = (following, 0)
        self._close_removed(old)

    def _close_removed(self, gone: list[LogSegment]) -> None:
        """Close the removed segments. A read that is in progress can still use its open file."""
        self._opened = tuple(segment for segment in self._opened if segment not in gone)
        for segment in gone:
            segment.close()
        self._positions = {at: place for at, place in self._positions.items() if place[0] not in gone}

    def _boundary(self, upto: int) -> LogPosition:
        """Return the segment and file position of the batch boundary `upto`, from memory if possible."""
        if upto == self.synced_offset:
            return self.synced_at
        if upto == self.written_offset:
            return self.written_at
        return self._positions.get(upto) or self.position_of(upto)

    def _following(self, segment: LogSegment) -> LogSegment:
        """Return the segment after `segment`."""
        return self.segments[bisect_right(self.segments, segment.base_offset, key=_base_offset)]

    def _batch_size(self, file: OpenFile, position: int) -> int:
        _, length = PREFIX.unpack(self.files.pread(file.handle, PREFIX.size, position))
        size: int = length + LENGTH_FROM
        return size

    def _remember(self, offset: int, segment: LogSegment, position: int) -> None:
        """Cache the file position of `offset`, evicting the oldest entry if the cache is full."""
        positions = self._positions
        if len(positions) >= POSITIONS_MAX:
            del positions[next(iter(positions))]
        positions[offset] = (segment, position)

    def opened(self, segment: LogSegment) -> OpenFile:
        """Return the segment's open file. Only the few most recently opened inactive segments stay open."""
        if segment.file is None and segment is not self.segments[-1]:
            self._keep_open(segment)
            self._check_size(segment)
        return segment.opened()

    def _check_size(self, segment: LogSegment) -> None:
        """Mark the log as damaged if a closed segment was removed or truncated while the broker was running."""
        if self.files.size(segment.opened().handle) < segment.size and segment in self.segments:
            segment.verification = SegmentVerification(segment.size)
            segment.verification.broken_at = 0
            self.mark_damaged(f"{segment.path()} is missing or truncated", self._following(segment).base_offset)

    def _keep_open(self, segment: LogSegment) -> None:
        """Count an inactive segment as open, and close the oldest open segment if there are too many."""
        self._opened += (segment,)
        if len(self._opened) > SEALED_OPEN_MAX:
            self._opened[0].close()
            self._opened = self._opened[1:]


def _base_offset(segment: LogSegment) -> int:
    return segment.base_offset
