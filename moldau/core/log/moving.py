"""Partitions that move from one log directory to another, while they are written and read.

Lives here: what goes on on the loop. The files of a log are copied round by round, beginning with the oldest; what is
written meanwhile comes with a later round. Once little is missing, the log's writes are held between two of them (what
is appended is gathered as always), the rest is copied, the directories change their names, and the same log goes on in
its new place: offsets, indexes, producers and whoever waits are not touched. What a worker does, and what a crash
leaves, is `copying.py`'s.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import StorageError
from moldau.core.base.files import OpenFile
from moldau.core.base.options import MIB
from moldau.core.base.workers import Worker
from moldau.core.log import names
from moldau.core.log.checkpoints import encode_epochs, encode_partition_metadata
from moldau.core.log.copying import Arrival, HalfMoved, Piece, Round, SmallFile, arrive, copy
from moldau.core.log.directory import LogDirectory
from moldau.core.log.names import segment_paths, snapshot_path
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segment import Segment
from moldau.core.log.writer import LogWriter

logger = logging.getLogger(__name__)

Key = tuple[str, int]

ROUND_BYTES = 16 * MIB
LAST_BYTES = MIB  # with so much missing the log's writes are held: they wait for some milliseconds
ATTEMPTS = 5  # steps that failed in a row, before it is given up


class _There(NamedTuple):
    """What the new place has after a round: bytes of segments, and of the files beside them by what they are of."""

    segments: dict[Segment, int]
    small: dict[object, int]


class Move:
    """One partition on its way. All methods run on the loop."""

    def __init__(self, log: PartitionLog, source: LogDirectory, target: LogDirectory, moves: Moves) -> None:
        name = names.moving_directory(log.topic, log.partition, target.random(16), names.FUTURE_SUFFIX)
        self.log = log
        self.source = source
        self.target = target
        self.over = False
        self.swapping = False
        self.newcomers: list[tuple[LogWriter, PartitionLog]] = []  # a log of the same name, made meanwhile
        self._moves = moves
        self._path = f"{target.path}/{name}"
        self._copied: dict[Segment, int] = {}
        self._small: dict[object, int] = {}  # files beside the segments that are there, by what they are of
        self._busy = False
        self._failures = 0
        self._start = 0  # where the log begins, as its new place knows it
        self._point = 0  # everything below is whole, with indexes and producers

    @property
    def key(self) -> Key:
        return self.log.topic, self.log.partition

    @property
    def size(self) -> int:
        """Bytes that are there."""
        return sum(self._copied.values())

    @property
    def lag(self) -> int:
        """Records that are missing, in whole segments but for the last."""
        log = self.log
        for segment in log.segments:
            if self._copied.get(segment, 0) < segment.size:
                return log.end_offset - max(segment.base_offset, log.start_offset)
        return log.end_offset - log.written_offset

    def go_on(self) -> None:
        """Take the next step, unless one is under way."""
        if self._busy or self.over:
            return
        log = self.log
        if log.deleted or log.offline or self.source.offline or self.target.offline:
            self.end()
            return
        missing = sum(segment.size - self._copied.get(segment, 0) for segment in log.segments)
        if missing > LAST_BYTES:
            self._busy = True
            self._copy()
        else:
            self.source.writer.when_free(log, self._hold)

    def end(self) -> None:
        """It comes to nothing, or was asked for no longer: the partition stays where it is."""
        if self.over or self.swapping:
            return
        self.over = True
        self._moves.ended(self)
        if not self._busy:
            self._sweep()

    def _sweep(self) -> None:
        """Nobody writes to the copy any more: it goes."""
        if not self.target.offline and self.target.files.exists(self._path):
            self.target.removals.tree(self._path, 0)

    # Copying.

    def _copy(self) -> None:
        files = self.target.files
        try:
            files.make_directory(self._path)
            work, held, there = self._round(ROUND_BYTES)
        except OSError as error:
            self._failed(error)
            return
        self._moves.worker.submit(partial(copy, self.log.worker_files, work), partial(self._round_done, held, there))

    def _round(self, room: int) -> tuple[Round, list[OpenFile], _There]:
        """What to copy next, up to `room` bytes; the files that are open for it; what is there then. Raises OSError."""
        log = self.log
        there = {segment: self._copied[segment] for segment in log.segments if segment in self._copied}
        bases = {segment.base_offset for segment in log.segments}
        gone = [
            path
            for segment in self._copied
            if segment not in there and segment.base_offset not in bases
            for path in segment_paths(self._path, segment.base_offset)
        ]
        pieces: list[Piece] = []
        held: list[OpenFile] = []
        try:
            for segment in log.segments:
                start = there.get(segment, 0)
                end = min(segment.size, start + room)
                if end > start:
                    held.append(segment.borrowed())
                    path = f"{self._path}/{names.segment_file(segment.base_offset, names.LOG_SUFFIX)}"
                    pieces.append(Piece(held[-1], path, start, end))
                    there[segment] = end
                    room -= end - start
        except OSError:
            _release(held)
            raise
        beside = [each for each in self._beside(there) if self._small.get(each[0]) != each[2]]
        small = [SmallFile(source, f"{self._path}/{source.rpartition('/')[2]}", size) for _, source, size in beside]
        # A checkpoint may write more of an index while this is copied: what counts is what there was to copy.
        return Round(pieces, small, gone), held, _There(there, {what: size for what, _, size in beside})

    def _beside(self, there: dict[Segment, int]) -> Iterator[tuple[object, str, int]]:
        """Indexes of whole segments, and snapshots: what each is of, its path, and its size (-1: all of it)."""
        for segment in self.log.segments:
            if there.get(segment, 0) == segment.size:
                for index in (segment.offsets, segment.times, segment.aborted):
                    if index.flushed:
                        yield index, index.path, index.flushed * index.layout.size
        for offset in self.log.snapshot_offsets:
            yield offset, snapshot_path(self.log.directory, offset), -1

    def _round_done(self, held: list[OpenFile], there: _There, _: object, failure: BaseException | None) -> None:
        _release(held)
        if failure is not None:
            self._failed(failure)
            return
        size = sum(end - self._copied.get(segment, 0) for segment, end in there.segments.items())
        self._small |= there.small
        self._copied = there.segments
        self._failures = 0
        self._busy = False
        if self.over:
            self._sweep()
        else:
            self._moves.round_done(self, size)

    def _failed(self, failure: BaseException) -> None:
        """Files may have gone meanwhile, by retention or compaction: another look finds others."""
        self._failures += 1
        self._busy = False
        if self.over:
            self._sweep()
        elif self._failures >= ATTEMPTS:
            logger.warning("%s does not move to %s: %s", self.log.directory, self.target.path, failure)
            self.end()

    # The swap.

    def _hold(self) -> None:
        """Between two writes of the log: nothing more is written of it until it is in its new place."""
        log = self.log
        settled = all(not segment.suffix for segment in log.segments)
        if (
            self._busy
            or self.over
            or log.deleted
            or log.offline
            or log.epochs_under_way
            or not settled
            or self._moves.is_cleaned(log)
        ):
            return
        self._busy = self.swapping = True
        self.source.writer.hold(log)
        log.epochs_under_way += 1  # so that no checkpoint touches its files
        # What was asked of its files before comes to its end first.
        self.source.in_background(_nothing, self._quiet)

    def _quiet(self, _: object, _failure: BaseException | None) -> None:
        """The new place has to know where the log begins, or deleted records would come back."""
        checkpoints = self.source.checkpoints
        self._start = self.log.start_offset
        self._point = max(checkpoints.recovery_points.get(self.key, 0), checkpoints.written_points.get(self.key, 0))
        self.target.arriving.add(self.log)
        self.target.when_starts_saved(self._save_point)

    def _save_point(self, saved: bool) -> None:
        if saved and self._point and not self.log.deleted:
            self.target.checkpoints.vouch(self.key, self._point, self._begin_arrival)
        else:
            self._begin_arrival(saved)

    def _begin_arrival(self, saved: bool) -> None:
        log, files = self.log, self.target.files
        if log.deleted or log.offline or not saved:
            self._arrived([], None, failure=StorageError("one of the directories cannot be used"))
            return
        name = names.partition_directory(log.topic, log.partition)
        try:
            if not files.exists(log.directory):  # nothing was ever written
                self._arrived([], None)
                return
            files.make_directory(self._path)
            work, held, _ = self._round(1 << 62)
        except OSError as error:
            self._arrived([], None, failure=error)
            return
        moved = names.moving_directory(log.topic, log.partition, self.source.random(16), names.MOVED_SUFFIX)
        contents = [
            (f"{self._path}/{names.PARTITION_FILE}", encode_partition_metadata(log.topic_id)),
            (f"{self._path}/{names.EPOCHS_FILE}", encode_epochs(log.leader_epochs.entries)),
        ]
        contents += [  # their names say where an emptied log goes on, and where a compacted one begins
            (f"{self._path}/{names.segment_file(segment.base_offset, names.LOG_SUFFIX)}", b"")
            for segment in log.segments
            if not segment.size
        ]
        arrival = Arrival(
            work,
            contents,
            self._path,
            log.directory,
            f"{self.source.path}/{moved}",
            f"{self.target.path}/{name}",
        )
        self._moves.worker.submit(partial(arrive, log.lend_files(), arrival), partial(self._arrived, held, arrival))

    def _arrived(
        self, held: list[OpenFile], arrival: Arrival | None, _: object = None, failure: BaseException | None = None
    ) -> None:
        """The files are there, or all is as before."""
        _release(held)
        log, source = self.log, self.source
        self.target.arriving.discard(log)
        log.epochs_under_way -= 1
        self.swapping = self._busy = False
        source.writer.let_go(log)
        if failure is not None or log.deleted:
            self.target.checkpoints.forget(log)
            self.target.erase_offsets(log, pointed=self._point > 0)
        if isinstance(failure, HalfMoved):
            source.fail(str(failure))
        elif log.deleted:
            log.close()
            if arrival is not None:
                self._remove(self.target, arrival.new)
                self._remove(source, arrival.moved)
            self.end()
        elif failure is not None:
            if arrival is not None:
                self._take_back()
            source.writer.resume(log)
            self._failed(failure)
        elif not log.offline:
            self._settle_in()
            if arrival is not None:
                source.removals.tree(arrival.moved, 0)
        for writer, newcomer in self.newcomers:
            writer.let_go(newcomer)
            writer.resume(newcomer)

    def _take_back(self) -> None:
        """Workers reach the files in the old place again; of syncs that were on their way nothing is known."""
        log = self.log
        log.fence()
        log.await_sync()
        if log.durable and log.unsynced:
            log.keeper.request_sync(log)

    def _remove(self, directory: LogDirectory, path: str) -> None:
        """What is there is of a partition that was deleted meanwhile: its name is free at once."""
        if not directory.files.exists(path):
            return
        name = names.deleted_directory(*self.key, directory.random(16))
        directory.files.rename(path, f"{directory.path}/{name}")
        directory.removals.tree(f"{directory.path}/{name}", 0)

    def _settle_in(self) -> None:
        """The log goes on in its new place."""
        log, source, target, key = self.log, self.source, self.target, self.key
        pointed = source.checkpoints.recovery_points.get(key, 0) > 0
        del source.logs[key]
        for each in (source.checkpoints, source.writer.durable_rounds, source.writer.background_rounds):
            each.forget(log)
        log.relocate(f"{target.path}/{names.partition_directory(*key)}")
        log.keeper = target.writer
        log.refuse_appends(target.writer.refusal(log))
        log.unsynced.clear()
        log.fence()
        target.logs[key] = log
        source.erase_offsets(log, pointed=pointed)
        # All is synced here, and what the old point vouched for came along.
        target.checkpoints.recovery_points[key] = self._point
        target.checkpoints.take(recovery=True)
        target.writer.resume(log)
        logger.info("%s-%d moved from %s to %s", *key, source.path, target.path)
        self.over = True
        self._moves.ended(self)
        self._moves.on_moved(log, target)
        if log.start_offset != self._start:
            target.when_starts_saved(_unheard)  # retention went on meanwhile
        if log.listener is not None:
            log.listener.on_synced()


class Moves:
    """The moves of one broker. `rate`: how many bytes a second they may copy; `is_cleaned`: by compaction, just now."""

    def __init__(
        self, worker: Worker, clock: Clock, rate: Callable[[], int], is_cleaned: Callable[[PartitionLog], bool]
    ) -> None:
        self.worker = worker
        self.is_cleaned = is_cleaned
        self.on_moved: Callable[[PartitionLog, LogDirectory], None] = _ignore
        self._clock = clock
        self._rate = rate
        self._moves: dict[Key, Move] = {}
        self._next: dict[Key, LogDirectory] = {}  # asked for while a log was changing its place
        self._due_ms = 0
        self._stopped = False

    @property
    def swapping(self) -> bool:
        """Some log is changing its place at this moment: soon it is not."""
        return any(move.swapping for move in self._moves.values())

    def to(self, directory: LogDirectory) -> Iterator[Move]:
        """What is on its way into a directory."""
        return (move for move in self._moves.values() if move.target is directory)

    def begin(self, log: PartitionLog, source: LogDirectory, target: LogDirectory) -> None:
        """Have a log move from its directory to another. To where it is: nothing goes on any more."""
        key = (log.topic, log.partition)
        going = self._moves.get(key)
        if going is not None and going.target is target and going.log is log:
            return
        if going is not None and going.swapping:
            self._next[key] = target
            return
        if going is not None:
            going.end()
        if target is not source:
            move = self._moves[key] = Move(log, source, target, self)
            move.go_on()

    def made(self, log: PartitionLog, directory: LogDirectory) -> None:
        """A new log has the name of one that was deleted while it changed its place: its files wait for that."""
        move = self._moves.get((log.topic, log.partition))
        if move is not None and move.swapping:
            directory.writer.hold(log)
            move.newcomers.append((directory.writer, log))

    def tick(self, now_ms: int) -> None:
        """Go on with what waits; `now_ms` is monotonic. To be called often."""
        if not self._stopped and now_ms >= self._due_ms:
            for move in list(self._moves.values()):
                move.go_on()

    def round_done(self, move: Move, size: int) -> None:
        """`size` bytes were copied: the next ones follow when the rate allows it."""
        now_ms = self._clock.monotonic_ms()
        self._due_ms = max(self._due_ms, now_ms) + size * 1000 // max(self._rate(), 1)
        if now_ms >= self._due_ms and not self._stopped:
            move.go_on()

    def ended(self, move: Move) -> None:
        """It is over, one way or the other."""
        if self._moves.get(move.key) is move:
            del self._moves[move.key]
        target = self._next.pop(move.key, None)
        if target is not None and not move.log.deleted:
            home = move.target if move.target.logs.get(move.key) is move.log else move.source
            self.begin(move.log, home, target)

    def stop(self) -> None:
        """The broker ends: nothing more is copied. The next start goes on."""
        self._stopped = True


def _release(held: list[OpenFile]) -> None:
    for file in held:
        file.release()


def _nothing() -> None:
    """Only its turn matters."""


def _unheard(_saved: bool) -> None:
    """The next start would apply retention once more."""


def _ignore(_log: PartitionLog, _directory: LogDirectory) -> None:
    """Nobody has to know."""
