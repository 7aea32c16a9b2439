"""The JournaldSource connector: the entries of systemd's journal, from a cursor on.

The source partition is {"journal": LOCATION} and the offset {"cursor": ...}, that of the last entry that was read.
"""

from __future__ import annotations

import glob
import logging
import os
import re
import time
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from moldau.connect.connector import SourceConnector
from moldau.connect.files import oversized
from moldau.connect.journald.entries import entry_value, shorten
from moldau.connect.journald.journalctl import Journalctl, JournalError, Oversized
from moldau.connect.parsing.settings import ParserSettings
from moldau.connect.records import TOPIC_NAME, Positions, SourceBatch, SourceRecord
from moldau.connect.settings import BadSettings, Setting

logger = logging.getLogger("moldau.connect")

SYSTEM_FOLDERS = ("/var/log/journal", "/run/log/journal")
_PRIORITIES = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")
_MATCH = re.compile(r"\+|(?!__|\d)[A-Z0-9_]{1,64}=[^\0]*", re.DOTALL)
_LINE_RECORDS = 16  # an entry's JSON is kept up to this many times the largest record
_LEAST_LINE_BYTES = 1 << 20
_LOOKUP_S = 120.0
_RIGHTS = "add the worker's user to the group systemd-journal, or name the files that it may read in journal.files"


class JournaldSource(ParserSettings, SourceConnector):
    """The entries of systemd's journal, with the host's name as the key."""

    topic = Setting("topic", str, doc="The topic that gets the entries.")
    directory = Setting("journal.directory", str, None, doc="A folder with journal files. By default the system's.")
    files = Setting("journal.files", list[str], None, doc="Journal files or patterns, instead of a folder.")
    units = Setting("journal.units", list[str], None, doc="Only the entries of these units, and those about them.")
    priority = Setting(
        "journal.priority",
        str,
        None,
        allowed=(*_PRIORITIES, *"01234567"),
        doc="Only the entries of this priority or a more severe one.",
    )
    matches = Setting("journal.matches", list[str], None, doc="FIELD=value conditions, as journalctl takes them.")
    read_from = Setting(
        "read.from", str, "beginning", allowed=("beginning", "end"), doc="Where to begin at the first start."
    )
    batch_size = Setting("batch.size", int, 2000, least=1, doc="The maximum number of records in a batch.")
    most_bytes = Setting(
        "record.max.bytes", int, oversized.MAX_VALUE_BYTES, least=8192, doc="The fields of a larger value are cut."
    )
    gives_log_keys = prefers_bulk = True
    _child: Journalctl | None = None
    _lookup: Journalctl | None = None

    @property
    def split_topic(self) -> str | None:
        """Entries that exceed the topic's limit are shortened."""
        return self.topic

    def check(self) -> None:
        """Validate the topic, the location and the matches."""
        problems = self.parser_problems()
        if not problems and self.value_parser(self.counts).needs_header:
            problems["parser"] = "the journal has no header line; name the columns"
        if not TOPIC_NAME.fullmatch(self.topic):
            problems["topic"] = f"{self.topic!r} is not a valid topic name"
        if self.directory is not None and self.files:
            problems["journal.files"] = "set either journal.files or journal.directory, not both"
        for match in self.matches or ():
            if not _MATCH.fullmatch(match):
                problems["journal.matches"] = f"{match!r} is neither + nor a condition such as _TRANSPORT=kernel"
        if problems:
            raise BadSettings(problems)

    def start(self, positions: Positions) -> None:
        """Run journalctl from the stored cursor on. Raises JournalError."""
        self._files = list(map(_absolute, self.files or ()))
        self._folders = list(SYSTEM_FOLDERS) if self.directory is None else [_absolute(self.directory)]
        is_system = self.directory is None and not self._files
        self._partition = {"journal": "system" if is_system else ",".join(self._files or self._folders)}
        # Without --merge, --follow shows only the current boot.
        self._location = ["--merge", *(f"--file={path}" for path in self._files)]
        self._location += [] if self.directory is None else [f"--directory={self._folders[0]}"]
        self._require_readable()
        self._parser = self.value_parser(self.counts)
        self._entries: deque[bytes | Oversized] = deque()
        self._first: SourceBatch | None = None
        self._cursor = self._starting_cursor(positions)
        arguments = [*self._location, "--all", "--quiet", "--no-tail", *([] if self.once else ["--follow"])]
        # --after-cursor skips an entry too many if the cursor's own is gone or does not match.
        arguments += [] if self._cursor is None else [f"--cursor={self._cursor}"]
        arguments += [f"--unit={unit}" for unit in self.units or ()]
        arguments += [] if self.priority is None else [f"--priority={self.priority}"]
        self._child = Journalctl([*arguments, "--", *(self.matches or ())], self._line_bytes)

    def poll(self, wait_s: float) -> SourceBatch | None:
        """The next entries. With `once` it waits until journalctl has some or has ended."""
        assert self._child is not None
        if self._first is not None:
            batch, self._first = self._first, None
            return batch
        records: list[SourceRecord] = []
        while not records:
            if not self._entries and not self._fetch(self._child, wait_s):
                return None
            now_ms = time.time_ns() // 1_000_000
            while self._entries and len(records) < self.batch_size:
                records += self._records(self._entries.popleft(), now_ms)
        return SourceBatch(records, self._partition, {"cursor": self._cursor})

    def interrupt(self) -> None:
        for child in (self._child, self._lookup):
            if child is not None:
                child.kill()

    def stop(self) -> None:
        if self._child is not None:
            self._child.close()

    @property
    def _line_bytes(self) -> int:
        return max(_LEAST_LINE_BYTES, _LINE_RECORDS * self.most_bytes)

    def _require_readable(self) -> None:
        """journalctl skips the files that it may not read, and says so only for some."""
        for pattern in self._files:
            if not glob.glob(pattern):
                raise JournalError(f"journal.files: no file matches {pattern}")
        if self.directory is not None and not os.path.isdir(self._folders[0]):
            raise JournalError(f"journal.directory: {self._folders[0]} is not a folder, or may not be entered")
        named = [path for pattern in self._files for path in glob.glob(pattern)]
        paths = named or [path for folder in self._folders for path in _journal_files(folder)]
        for path in paths:
            if not os.access(path, os.R_OK) and os.path.lexists(path):
                raise JournalError(f"no permission to read {path}; {_RIGHTS}")
        if not paths and self.directory is None:
            raise JournalError(
                f"there is no journal in {' or '.join(self._folders)}; in a container, mount the host's folder there"
            )

    def _starting_cursor(self, positions: Positions) -> str | None:
        stored = positions.get(self._partition)
        if stored is None:
            if self.read_from == "beginning":
                return None
            last = self._look_up(["--lines=1"])
            cursor: str | None = None if last is None else last["__CURSOR"]
            self._first = SourceBatch([], self._partition, {"cursor": cursor})
            return cursor
        if not stored.get("cursor"):
            return None
        cursor = str(stored["cursor"])
        found = self._look_up([f"--cursor={cursor}"])
        if found is None or found["__CURSOR"] != cursor:
            self.counts["lost_cursors"] += 1
            logger.warning(
                "%s: the last entry that was read is no longer in the journal (%s). If later ones were vacuumed "
                "too, they are lost. Reading continues with the next entry that exists.",
                *(self.name, cursor),
            )
        return cursor

    def _look_up(self, arguments: Sequence[str]) -> dict[str, Any] | None:
        """The first entry, without filters. Its fields of more than 4 kB are null."""
        child = self._lookup = Journalctl([*self._location, "--quiet", *arguments], self._line_bytes)
        try:
            entries = child.read(_LOOKUP_S, 1)
            if not entries and not child.has_ended:
                raise JournalError(f"journalctl found no entry within {_LOOKUP_S:.0f} s; try `journalctl --verify`")
        finally:
            child.close()
        if entries and isinstance(entries[0], Oversized):
            return {"__CURSOR": entries[0].cursor, "MESSAGE": None}
        return _decoded(entries[0]) if entries and isinstance(entries[0], bytes) else None

    def _fetch(self, child: Journalctl, wait_s: float) -> bool:
        entries = child.read(wait_s, self.batch_size)
        while self.once and not entries and not child.has_ended:
            entries = child.read(1.0, self.batch_size)
        if not child.has_ended and (messages := child.take_messages()):
            logger.warning("%s: journalctl: %s", self.name, messages)
        if child.has_ended and not entries:
            messages = child.take_messages()
            if not self.once:
                raise JournalError(f"journalctl has ended: {messages or 'no message'}")
            if messages:
                logger.warning("%s: journalctl: %s", self.name, messages)
        self._entries.extend(entries)
        return bool(entries)

    def _records(self, line: bytes | Oversized, now_ms: int) -> list[SourceRecord]:
        """The entry's record; none for the entry at the stored cursor."""
        if isinstance(line, Oversized):
            entry = self._look_up([f"--cursor={line.cursor}"])
            if entry is None or entry["__CURSOR"] != line.cursor:  # vacuumed meanwhile
                entry = {"__CURSOR": line.cursor, "MESSAGE": None}
        else:
            entry = _decoded(line)
        if entry["__CURSOR"] == self._cursor:
            return []
        self._cursor = entry["__CURSOR"]
        value = entry_value(entry, self.node, self._parser, now_ms)
        key = value["host"] and value["host"][:255]
        most = self.most_bytes
        if self.record_bytes is not None:
            most = min(most, self.record_bytes - oversized.size_of(key))
        if oversized.size_of(value) > most:
            shorten(value, most)
        if "truncated_fields" in value:
            self.counts["truncated_entries"] += 1
        return [SourceRecord(self.topic, value, key)]


def _decoded(line: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(line.decode(errors="replace"), type=dict[str, Any])
    except msgspec.DecodeError as error:
        raise JournalError(f"journalctl printed something other than an entry in JSON: {error}") from None


def _journal_files(folder: str, depth: int = 0) -> Iterator[str]:
    """The journal files in a folder and its subfolders, and the folders that cannot be listed."""
    try:
        entries = list(os.scandir(folder))
    except PermissionError:
        if not depth or re.fullmatch(r"[0-9a-f]{32}", os.path.basename(folder)):
            yield folder
        return
    except OSError:
        return
    for entry in entries:
        if entry.name.endswith((".journal", ".journal~")):
            yield entry.path
        elif not depth and entry.is_dir():
            yield from _journal_files(entry.path, 1)


def _absolute(path: str) -> str:
    return os.path.abspath(os.path.expanduser(path))
