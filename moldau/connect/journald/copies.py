"""Recognizes the entries that journald has written to two files.

It flushes its runtime journal to the persistent one once that is writable, and some versions repeat a file's last entry
as the first of the next file. A copy has another sequence number, but the same boot, times and hash.
"""

from __future__ import annotations

from typing import NamedTuple

from moldau.connect.journald.journal_files import cursor_fields

_MACHINES_MAX = 16


class _Mark(NamedTuple):
    boot: str
    monotonic_us: int
    hash: str = ""  # several entries can have one time; empty means all of them


class RuntimeMarks:
    """For each machine, the last entry that was read from its runtime journal. Raises ValueError for invalid text."""

    def __init__(self, stored: str = "") -> None:
        self._marks: dict[str, _Mark] = {}
        for text in filter(None, stored.split(",")):
            machine, boot, monotonic, entry_hash, *_ = *text.split(":"), ""
            self._marks[machine] = _Mark(boot, int(monotonic, 16), entry_hash)

    def text(self) -> str:
        """The stored form."""
        marks = self._marks.items()
        return ",".join(f"{name}:{mark.boot}:{mark.monotonic_us:x}:{mark.hash}".rstrip(":") for name, mark in marks)

    def note(self, machine: str, cursor: str) -> None:
        """An entry of the runtime journal was read."""
        fields = cursor_fields(cursor)
        self._marks.pop(machine, None)
        self._marks[machine] = _Mark(fields["b"], int(fields["m"], 16), fields["x"])
        if len(self._marks) > _MACHINES_MAX:
            del self._marks[next(iter(self._marks))]

    def covers(self, machine: str, cursor: str) -> bool:
        """Return whether an entry is not later than the machine's mark."""
        mark = self._marks.get(machine)
        return mark is not None and mark.boot in cursor and int(cursor_fields(cursor)["m"], 16) <= mark.monotonic_us

    def take_copy(self, machine: str, cursor: str) -> bool:
        """Return whether the next entry of the persistent journal was already read from the runtime journal."""
        mark = self._marks.get(machine)
        if mark is None or mark.boot not in cursor:
            return False
        fields = cursor_fields(cursor)
        monotonic_us = int(fields["m"], 16)
        if (monotonic_us, fields["x"]) == (mark.monotonic_us, mark.hash):  # the next entries of this time are new
            self._marks[machine] = _Mark(mark.boot, monotonic_us - 1)
        return monotonic_us <= mark.monotonic_us


def is_same_entry(cursor: str, other: str) -> bool:
    """Return whether two cursors belong to an entry and its copy."""
    fields, other_fields = cursor_fields(cursor), cursor_fields(other)
    return all(fields.get(name) == other_fields.get(name) for name in "btx")


def precedes_in_boot(cursor: str, other: str) -> bool:
    """Return whether an entry is of the same boot as another, and not later."""
    fields, other_fields = cursor_fields(cursor), cursor_fields(other)
    is_same_boot = other_fields.keys() >= set("sbmtx") and fields["b"] == other_fields["b"]
    return is_same_boot and int(fields["m"], 16) <= int(other_fields["m"], 16)
