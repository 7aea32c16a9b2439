"""Reads the new entries of a journal's files, with one run of journalctl for each file.

One run over all files would skip what arrives late: it never returns an entry that is older than its last one.
"""

from __future__ import annotations

import heapq
import os
import re
import time
from collections.abc import Callable, Collection, Generator, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, NamedTuple

import msgspec

from moldau.connect.journald.copies import is_same_entry, precedes_in_boot
from moldau.connect.journald.journal_files import JournalFile, cursor_fields, open_file
from moldau.connect.journald.journalctl import Journalctl, JournalError, Oversized
from moldau.connect.journald.offsets import JournalOffset

_RUNS_MAX = 8  # at once
_READ_ENTRIES = 500
_LOOKUP_S = 120.0
_RETRY_S = 60.0
_SEQUENCE = re.compile(r";i=([0-9a-f]+)")
_NO_UNIT = "Failed to add filter for units: No data available"  # a pattern matches no unit of this file
_NOT_ABOUT_THE_FILE = re.compile(r"status -|Failed to add|unrecognized option|cannot be started|interrupted")


class Entry(NamedTuple):
    """`size` is that of its JSON."""

    sequence: int
    fields: dict[str, Any]
    size: int


class JournalReader:
    """Moves `offset` as it returns entries. `report(path, what)` gets the problems of single files, and
    `report_loss(count, what)` the offsets that no longer exist.

    `filters` are arguments of journalctl.
    """

    def __init__(
        self,
        offset: JournalOffset,
        filters: Sequence[str],
        most_bytes: int,
        report: Callable[[str, str], None],
        report_loss: Callable[[int, str], None],
    ) -> None:
        self._offset = offset
        self._filters = filters
        self._most_bytes = most_bytes
        self._report = report
        self._report_loss = report_loss
        self._verified: dict[str, int] = {}  # by file id: the inode in which the entry at its offset was found
        self._running: set[Journalctl] = set()
        self._is_interrupted = False
        # By file id: its last sequence number at the last run, and when to run again although that has not changed.
        self._tried: dict[str, tuple[int, float | None]] = {}

    def entries(self, files: Collection[JournalFile]) -> Generator[Entry, None, None]:
        """The unread entries up to the files' `last`, in the order of their times. Raises JournalError."""
        self._tried = {file.id: self._tried[file.id] for file in files if file.id in self._tried}
        self._verified = {file.id: self._verified[file.id] for file in files if file.id in self._verified}
        for file in files:
            with suppress(JournalError, OSError):  # reading the file reports it
                self._follow_restore(file)
        waiting = sorted(filter(self._is_due, files), key=lambda file: (file.first_us, not file.is_runtime))
        waiting.reverse()
        # Of entries with one time, an original comes before its copy, and a rotated file before its successor.
        heads: list[tuple[int, tuple[bool, int, str], Entry, JournalFile, Iterator[Entry]]] = []

        def advance(file: JournalFile, run: Iterator[Entry]) -> None:
            if (entry := next(run, None)) is not None:
                rank = not file.is_runtime, file.first_us, file.id
                heapq.heappush(heads, (_time_us(entry.fields), rank, entry, file, run))

        with ExitStack() as runs:
            while waiting or heads:
                if waiting and len(heads) < _RUNS_MAX and (not heads or waiting[-1].first_us <= heads[0][0]):
                    file = waiting.pop()
                    advance(file, runs.enter_context(closing(self._unread(file))))
                    continue
                time_us, _, entry, file, run = heapq.heappop(heads)
                if self._take(file, entry, time_us, files):
                    yield entry
                advance(file, run)

    def skip_to(self, cursor: str, files: Collection[JournalFile]) -> bool:
        """Treat everything up to a cursor as read. Returns whether its entry exists. Raises JournalError."""
        fields, exists = cursor_fields(cursor), False
        for file in files:
            if fields.get("s") == file.sequence_id and "i" in fields:
                sequence = int(fields["i"], 16)
                exists |= file.first <= sequence <= file.last
            else:
                sequence = self._sequence_before(cursor, file)
            self._offset.of(file).sequence = min(sequence, file.last)
        self._mark_runtime_offsets(files)
        return exists

    def skip_all(self, files: Collection[JournalFile]) -> None:
        """Treat the files as read to their ends."""
        for file in files:
            self._offset.of(file).move_to_end(file)
        self._mark_runtime_offsets(files)

    def interrupt(self) -> None:
        """May be called from another thread."""
        self._is_interrupted = True
        for child in list(self._running):
            child.kill()

    def _take(self, file: JournalFile, entry: Entry, time_us: int, files: Collection[JournalFile]) -> bool:
        """Move the offset past an entry. Returns False for a copy of one that was read."""
        offset, cursor, previous = self._offset.of(file), entry.fields["__CURSOR"], self._offset.cursor
        is_repeated = bool(entry.sequence == file.first and previous and is_same_entry(cursor, previous))
        is_after_other_file = previous and not previous.startswith(f"{file.cursor_at(offset.sequence)};")
        if previous and is_after_other_file and not (file.is_runtime or is_repeated):
            self._note_flush(file, cursor, previous, files)
        self._offset.cursor, offset.sequence, offset.time_us = cursor, entry.sequence, time_us
        marks = self._offset.runtime
        if file.is_runtime:
            marks.note(file.machine, cursor)
        elif marks.take_copy(file.machine, cursor) or marks.take_copy(file.sequence_id, cursor):
            return False
        return not is_repeated

    def _note_flush(self, file: JournalFile, cursor: str, previous: str, files: Collection[JournalFile]) -> None:
        """Recognize the flush of a runtime journal whose path does not show what it is.

        If the entry at `cursor` is not later than the last one that was read, and either is also in the other's file,
        this file repeats what was read up to there. The mark is only for its sequence of files.
        """
        marks = self._offset.runtime
        if not precedes_in_boot(cursor, previous) or marks.covers(file.machine, previous):
            return
        if marks.covers(file.sequence_id, previous):
            return
        sequence_id, time_us = cursor_fields(previous)["s"], int(cursor_fields(cursor)["t"], 16)
        originals = [  # a file's last entry proves nothing, because a rotation may repeat it
            other
            for other in files
            if other.id != file.id and other.sequence_id == sequence_id and other.first_us <= time_us < other.last_us
        ]
        has_previous = is_same_entry(cursor, previous) or self._has_entry(file, previous)
        if has_previous or any(self._has_entry(other, cursor) for other in originals):
            marks.note(file.sequence_id, previous)

    def _has_entry(self, file: JournalFile, cursor: str) -> bool:
        fields = cursor_fields(cursor)
        with suppress(JournalError, OSError), self._opened(file) as descriptor:  # reading the file reports it
            entry = self._look_up(descriptor, ";".join(f"{name}={fields[name]}" for name in "bmtx"))
            return entry is not None and is_same_entry(cursor, entry["__CURSOR"])
        return False

    def _mark_runtime_offsets(self, files: Collection[JournalFile]) -> None:
        """Skipped entries must stay skipped when journald flushes them."""
        for file in sorted(files, key=lambda file: file.first):
            sequence = self._offset.of(file).sequence
            if file.is_runtime and sequence >= file.first:
                with suppress(JournalError, OSError), self._opened(file) as descriptor:  # reading the file reports it
                    if entry := self._look_up(descriptor, file.cursor_at(sequence)):
                        self._offset.runtime.note(file.machine, entry["__CURSOR"])

    def _follow_restore(self, file: JournalFile) -> None:
        """A file that went back to a snapshot repeats sequence numbers. Then the entries of a later time are unread."""
        offset = self._offset.of(file)
        if not self._has_other_history(file):
            return
        with self._opened(file) as descriptor:
            later = self._look_up(descriptor, f"t={offset.time_us + 1:x}")
        sequence = file.last if later is None else int(cursor_fields(later["__CURSOR"])["i"], 16) - 1
        offset.sequence, offset.time_us, offset.is_complete = min(sequence, offset.sequence), 0, False
        self._tried.pop(file.id, None)
        self._report_loss(
            1, f"{file.path} went back to an earlier state, so it is read from the time of its last record on"
        )

    def _has_other_history(self, file: JournalFile) -> bool:
        offset = self._offset.of(file)
        if not offset.time_us:
            self._verified[file.id] = file.inode
            return False
        if file.last < offset.sequence:  # it may be only an old copy
            self._verified.pop(file.id, None)
            return file.last_us > offset.time_us
        if file.last == offset.sequence:
            return file.last_us != offset.time_us
        if self._verified.get(file.id) == file.inode:
            return False
        with self._opened(file) as descriptor:
            entry = self._look_up(descriptor, file.cursor_at(offset.sequence))
        if entry is not None and _time_us(entry) == offset.time_us:
            self._verified[file.id] = file.inode
            return False
        return entry is not None

    def _is_due(self, file: JournalFile) -> bool:
        offset = self._offset.of(file)
        if offset.sequence >= file.last:
            offset.is_complete = file.is_archived
            return False
        last, again_s = self._tried.get(file.id, (None, None))
        if last != file.last:
            return True
        return file.is_archived if again_s is None else time.monotonic() >= again_s

    def _unread(self, file: JournalFile) -> Generator[Entry, None, None]:
        offset = self._offset.of(file)
        # The header counts an entry before the indexes have it, so a run that does not reach it is repeated once.
        is_repeated = self._tried.get(file.id, (None, None))[0] == file.last
        self._tried[file.id] = file.last, None if is_repeated else 0.0
        try:
            with self._opened(file) as descriptor:
                arguments = ["--all", f"--cursor={file.cursor_at(offset.sequence + 1)}", *self._filters]
                with self._run(descriptor, arguments) as child:
                    while not child.has_ended:
                        for line in child.read(1.0, _READ_ENTRIES):
                            entry = self._entry(line, descriptor)
                            if entry.sequence > file.last:  # the other files get their turn first
                                return
                            if entry.sequence > offset.sequence:
                                yield entry
                    child.check()
                    if messages := child.take_messages():
                        raise JournalError(messages)
        except FileNotFoundError:  # it was rotated, and the next scan finds it
            del self._tried[file.id]
            return
        except (JournalError, OSError) as error:
            if _NO_UNIT not in str(error):
                self._give_up(file, error)
                return
        if file.is_archived:
            offset.move_to_end(file)
            offset.is_complete = True

    def _give_up(self, file: JournalFile, error: Exception) -> None:
        """One damaged file must not stop the others."""
        if _NOT_ABOUT_THE_FILE.search(str(error)):
            raise error
        self._tried[file.id] = file.last, time.monotonic() + _RETRY_S
        self._report(file.path, str(error))

    def _sequence_before(self, cursor: str, file: JournalFile) -> int:
        try:
            with self._opened(file) as descriptor:
                following = self._look_up(descriptor, cursor)
        except FileNotFoundError:
            raise JournalError(f"{file.path} was rotated while the stored cursor was looked up") from None
        except JournalError as error:
            self._give_up(file, error)
            return 0
        if following is None:
            return file.last
        sequence = int(cursor_fields(following["__CURSOR"])["i"], 16)
        return sequence if is_same_entry(cursor, following["__CURSOR"]) else sequence - 1

    def _entry(self, line: bytes | Oversized, descriptor: int) -> Entry:
        if isinstance(line, Oversized):
            fields = self._look_up(descriptor, line.cursor) or {"__CURSOR": line.cursor, "MESSAGE": None}
        else:
            fields = _decoded(line)
        if (sequence := _SEQUENCE.search(fields["__CURSOR"])) is None:
            raise JournalError(f"journalctl printed a cursor without a sequence number: {fields['__CURSOR']}")
        return Entry(int(sequence[1], 16), fields, self._most_bytes if isinstance(line, Oversized) else len(line))

    def _look_up(self, descriptor: int, cursor: str) -> dict[str, Any] | None:
        """The first entry from a cursor on, without filters. Its fields of more than 4 kB are null."""
        with self._run(descriptor, [f"--cursor={cursor}"]) as child:
            entries = child.read(_LOOKUP_S, 1)
            if not entries and not child.has_ended:
                raise JournalError(f"journalctl found no entry within {_LOOKUP_S:.0f} s; try `journalctl --verify`")
        if entries and isinstance(entries[0], Oversized):
            return {"__CURSOR": entries[0].cursor, "MESSAGE": None}
        return _decoded(entries[0]) if entries and isinstance(entries[0], bytes) else None

    @contextmanager
    def _opened(self, file: JournalFile) -> Iterator[int]:
        """journalctl gets a descriptor, because a rotation may give the path to another file at any time."""
        descriptor, now = open_file(file.path)
        try:
            if now.id != file.id:
                raise FileNotFoundError(file.path)
            yield descriptor
        finally:
            os.close(descriptor)

    @contextmanager
    def _run(self, descriptor: int, arguments: Sequence[str]) -> Iterator[Journalctl]:
        child = Journalctl(descriptor, arguments, self._most_bytes)
        self._running.add(child)
        try:
            if self._is_interrupted:
                raise JournalError("the reading of the journal is interrupted")
            yield child
        finally:
            self._running.remove(child)
            child.close()


def _time_us(fields: dict[str, Any]) -> int:
    """An entry that is too large to be read has only its cursor."""
    text = fields.get("__REALTIME_TIMESTAMP")
    return int(text) if text else int(cursor_fields(fields["__CURSOR"]).get("t", "0"), 16)


def _decoded(line: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(line.decode(errors="replace"), type=dict[str, Any])
    except msgspec.DecodeError as error:
        raise JournalError(f"journalctl printed something other than an entry in JSON: {error}") from None
