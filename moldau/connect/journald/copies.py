"""Recognizes entries that journald has written to two files, so that they are read only once.

journald copies (flushes) its runtime journal to `/var/log/journal` at boot, or when storage becomes persistent. Some
versions also repeat a file's last entry as the first entry of the next file.

A copy has a different sequence number, but the same boot id, times and hash. Directory names are not used, because the
journals may be mounted anywhere.

In this module, a sequence is a series of journal files that share their sequence numbers.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import NamedTuple

from moldau.connect.journald.journal_files import JournalFile, cursor_fields

_MARKS_MAX = 16
_ENDED_SEQUENCES_MAX = 8
_CURSOR = re.compile(r"s=(\w+);i=[0-9a-f]+;b=(\w+);m=([0-9a-f]+);t=[0-9a-f]+;x=\w+")


class LastEntries:
    """Remembers the last entry that was read or skipped in each series of journal files.

    Any series may be journald's temporary runtime journal. journald can later copy those entries to the persistent
    journal, where they must be recognized as duplicates.
    """

    def __init__(self, cursors: Iterable[str] = ()) -> None:
        """Load the last entry that was read from each series of systemd journal files."""
        # Maps a sequence id to the boot id, monotonic time and cursor of its last entry.
        self._entries: dict[str, tuple[str, int, str]] = {}
        for cursor in cursors:
            self.note(cursor)

    def cursors(self) -> list[str]:
        return [cursor for _, _, cursor in self._entries.values()]

    def note(self, cursor: str) -> None:
        """Remember a cursor as the last entry of its file series. Ignore a cursor that lacks fields."""
        if fields := _CURSOR.fullmatch(cursor):
            self._entries.pop(fields[1], None)
            self._entries[fields[1]] = fields[2], int(fields[3], 16), cursor

    def not_before(self, cursor: str) -> list[str]:
        """Return the remembered cursors that are from the same boot as `cursor`, and are not older than it."""
        if not (fields := _CURSOR.fullmatch(cursor)):
            return []
        boot = fields[2]
        monotonic_us = int(fields[3], 16)
        return [
            last for its_boot, its_us, last in self._entries.values() if its_boot == boot and its_us >= monotonic_us
        ]

    def forget_ended(self, files: Collection[JournalFile]) -> None:
        """Forget the file series that journald no longer writes to, except for the most recent ones."""
        active = {file.sequence_id for file in files if not file.is_archived}
        for sequence_id in [name for name in self._entries if name not in active][:-_ENDED_SEQUENCES_MAX]:
            del self._entries[sequence_id]


class _Mark(NamedTuple):
    boot: str
    monotonic_us: int
    # The hash distinguishes entries with the same time. An empty hash matches every entry with that time.
    hash: str = ""


class RuntimeMarks:
    """Remembers which entries of a persistent journal were already read from the runtime journal.

    For each series of persistent files, a mark identifies the last such entry. The constructor raises ValueError if
    `stored` is not valid.
    """

    def __init__(self, stored: str = "") -> None:
        """Parse the stored marks. They say which entries were already read from journald's runtime journal."""
        self._marks: dict[str, _Mark] = {}
        for text in filter(None, stored.split(",")):
            name, boot, monotonic, entry_hash, *_ = *text.split(":"), ""
            self._marks[name] = _Mark(boot, int(monotonic, 16), entry_hash)

    def text(self) -> str:
        """Encode the last duplicate entry of each file series as text, for the source offset."""
        marks = self._marks.items()
        return ",".join(f"{name}:{mark.boot}:{mark.monotonic_us:x}:{mark.hash}".rstrip(":") for name, mark in marks)

    def note(self, name: str, cursor: str) -> None:
        """Record that the entries of the file series `name` up to `cursor` are duplicates of entries already read."""
        fields = cursor_fields(cursor)
        self._marks.pop(name, None)
        self._marks[name] = _Mark(fields["b"], int(fields["m"], 16), fields["x"])
        if len(self._marks) > _MARKS_MAX:
            del self._marks[next(iter(self._marks))]

    def covers(self, name: str, cursor: str) -> bool:
        """Return whether the entry at `cursor` in the file series `name` was already read from the runtime journal."""
        mark = self._marks.get(name)
        return mark is not None and mark.boot in cursor and int(cursor_fields(cursor)["m"], 16) <= mark.monotonic_us

    def take_copy(self, name: str, cursor: str) -> bool:
        """Return whether the next entry of the persistent journal was already read from the runtime journal.

        Call it once for each entry, in order, because it records when the last duplicate has been passed.
        """
        if not self.covers(name, cursor):
            return False
        mark = self._marks[name]
        fields = cursor_fields(cursor)
        # This is the last duplicate. Further entries with the same time are new, so end the range of duplicates just
        # before this time.
        if (int(fields["m"], 16), fields["x"]) == (mark.monotonic_us, mark.hash):
            self._marks[name] = _Mark(mark.boot, mark.monotonic_us - 1)
        return True


def is_same_entry(cursor: str, other: str) -> bool:
    """Return whether two cursors belong to an entry and its copy."""
    fields = cursor_fields(cursor)
    other_fields = cursor_fields(other)
    return all(fields.get(name) == other_fields.get(name) for name in "btx")


def is_flushed_copy(cursor: str, other: str) -> bool:
    """Return whether two cursors belong to a runtime journal entry and its persistent copy.

    Return False if the sequence numbers are equal or adjacent. Equal numbers belong to the very same entry. Adjacent
    numbers belong to an entry that journald repeated when it rotated the file.
    """
    fields = cursor_fields(cursor)
    other_fields = cursor_fields(other)
    is_adjacent = fields["s"] == other_fields["s"] and abs(int(fields["i"], 16) - int(other_fields["i"], 16)) <= 1
    return not is_adjacent and is_same_entry(cursor, other)
