"""Encodes and decodes the journal source's offset, which says how far each journal file was read.

    {"cursor": "s=...;i=...", "files": "ID:SEQUENCE::TIME,ID:SEQUENCE:complete,ID:SEQUENCE:MS", "last": "..."}

`cursor` identifies the last entry that was read. An offset with only `cursor` covers everything up to that entry, in
journalctl's order.

`files` has up to four parts for each file:

1. The beginning of the file's id.
2. The last sequence number that was read.
3. `complete` if no more entries can come, or the time since which the file has been missing, or nothing.
4. The time of the last entry that was read, in hexadecimal microseconds.

`last` is optional. Files with the same sequence id form a series, and `cursor` belongs to one series. `last` has the
last cursor of each remaining series, separated by commas.

`runtime` is optional. It has `NAME:BOOT:MONOTONIC_TIME:HASH` for each flush of the runtime journal, separated by
commas. Each element identifies the last entry that was read from the runtime journal. HASH is optional. NAME is the
sequence id of the persistent files. Earlier releases wrote the machine id there, or nothing.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from moldau.connect.journald.copies import LastEntries, RuntimeMarks
from moldau.connect.journald.journal_files import JournalFile
from moldau.connect.records import Position

_ID_DIGITS = 16
_COMPLETE = "complete"
# A missing file's offset is kept for this long. If the file reappears in time, for example on a network mount, its
# entries are not read twice.
_MISSING_MS = 24 * 3_600_000
_MISSING_MAX = 200


@dataclass(slots=True)
class FileOffset:
    """The read position in one journal file."""

    sequence: int = 0
    is_complete: bool = False
    missing_ms: int | None = None
    # The time of the last entry that was read, or 0. It is used to detect a restored file that reuses sequence numbers.
    time_us: int = 0

    def move_to_end(self, file: JournalFile) -> None:
        self.sequence = file.last
        self.time_us = file.last_us


class JournalOffset:
    """The read positions in all files of a journal. The constructor raises ValueError if `stored` is invalid."""

    def __init__(self, stored: Position | None = None) -> None:
        """Parse a stored source offset into the read positions of systemd journal files."""
        stored = stored or {}
        self.cursor = str(stored.get("cursor") or "") or None
        self.last = LastEntries([self.cursor or "", *str(stored.get("last") or "").split(",")])
        self.runtime = RuntimeMarks(str(stored.get("runtime") or ""))
        self._files: dict[str, FileOffset] = {}
        for text in filter(None, str(stored.get("files") or "").split(",")):
            file_id, sequence, state, time_us, *_ = *text.split(":"), "", ""
            missing_ms = None if state in ("", _COMPLETE) else int(state)
            self._files[file_id] = FileOffset(int(sequence), state == _COMPLETE, missing_ms, int(time_us or "0", 16))

    def position(self) -> Position:
        """Return the read positions encoded as a source offset."""
        files = []
        for file_id, file in self._files.items():
            state = file.missing_ms or (_COMPLETE if file.is_complete else "")
            time_us = f"{file.time_us:x}" if file.time_us else ""
            files.append(f"{file_id}:{file.sequence}:{state}:{time_us}".rstrip(":"))
        last = ",".join(cursor for cursor in self.last.cursors() if cursor != self.cursor)
        optional = {name: text for name, text in (("last", last), ("runtime", self.runtime.text())) if text}
        return {"cursor": self.cursor, "files": ",".join(files), **optional}

    def of(self, file: JournalFile) -> FileOffset:
        """Return the read position in a journal file. An unknown file starts at its beginning."""
        return self._files.setdefault(file.id[:_ID_DIGITS], FileOffset())

    def lacks_any(self, present: Collection[str]) -> bool:
        """Return whether a known file is absent from the ids in `present`, and is not yet marked as missing."""
        ids = {file_id[:_ID_DIGITS] for file_id in present}
        return any(file.missing_ms is None and file_id not in ids for file_id, file in self._files.items())

    def note_present(self, present: Collection[str], now_ms: int) -> int:
        """Mark the files whose ids are not in `present` as missing, and forget long-missing files.

        Return the number of newly missing files that may have had unread entries.
        """
        ids = {file_id[:_ID_DIGITS] for file_id in present}
        lost = 0
        for file_id, file in self._files.items():
            if file_id in ids:
                file.missing_ms = None
            elif file.missing_ms is None:
                file.missing_ms, lost = now_ms, lost + (not file.is_complete)
        missing = sorted((file.missing_ms, file_id) for file_id, file in self._files.items() if file.missing_ms)
        for age_rank, (missing_ms, file_id) in enumerate(reversed(missing if ids else [])):
            if now_ms - missing_ms >= _MISSING_MS or age_rank >= _MISSING_MAX:
                del self._files[file_id]
        return lost
