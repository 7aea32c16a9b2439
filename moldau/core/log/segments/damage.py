"""Damage in a partition's log, and the file that remembers missing records across restarts.

Replication decides how to repair the damage. A corrupt batch is not recorded in the file, because the next read finds
it again. Missing records must be recorded. A starting broker detects them by comparing the log with its checkpoints and
indexes. It then rewrites those files to match the remaining records, so the next start would not notice the loss.

    <partition>/moldau-damaged, one line:   <kind> <first missing offset> <offset after the last> <reason>
"""

from __future__ import annotations

import logging
from contextlib import ExitStack, suppress
from enum import Enum
from typing import NamedTuple

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files
from moldau.core.base.options import LONG_MAX
from moldau.core.log.file_names import DAMAGE_FILE, ORIGINAL_SUFFIX, TEMPORARY_SUFFIX

logger = logging.getLogger(__name__)

COPY_CHUNK = 1 << 20


class DamagedSegment(CorruptData):
    """A segment's bytes have changed on this disk, so other replicas may still have an intact copy."""


class DamageKind(Enum):
    CORRUPT = "corrupt"  # a batch cannot be read
    HEAD = "head"  # the oldest records are missing
    GAP = "gap"  # records in the middle are missing
    TAIL = "tail"  # the newest records are missing


class Damage(NamedTuple):
    """Damage to a log, somewhere within the offsets [start, end)."""

    kind: DamageKind
    start: int
    end: int
    reason: str

    def expired(self, log_start_offset: int) -> bool:
        """Return whether retention or DeleteRecords has since removed the damaged offsets."""
        return log_start_offset > self.end or (self.kind is not DamageKind.HEAD and log_start_offset == self.end)


def missing_records(kind: DamageKind, start: int, end: int) -> Damage:
    """Return a Damage that reports the records at the offsets [start, end) as missing."""
    return Damage(kind, start, end, f"offsets {start} to {end - 1} are missing")


def save_damage(files: Files, directory: str, damage: Damage) -> None:
    """Write the damage file. A failure is only logged: a full disk must not prevent the start."""
    line = f"{damage.kind.value} {damage.start} {damage.end} {damage.reason}\n"
    try:
        files.make_directory(directory)
        files.write_file(f"{directory}/{DAMAGE_FILE}", line.encode())
    except OSError as error:
        logger.warning("%s/%s could not be written: %s", directory, DAMAGE_FILE, error)


def load_damage(files: Files, directory: str) -> Damage | None:
    """Return the damage that is recorded in a partition's directory, or None. May raise OSError."""
    path = f"{directory}/{DAMAGE_FILE}"
    if not files.exists(path):
        return None
    try:
        kind, start, end, reason = files.read_file(path).decode().rstrip("\n").split(" ", 3)
        return Damage(DamageKind(kind), int(start), int(end), reason)
    except ValueError:
        return Damage(DamageKind.CORRUPT, 0, LONG_MAX, f"{DAMAGE_FILE} exists but cannot be parsed")


def keep_original(files: Files, path: str) -> None:
    """Save a copy of a damaged segment next to it, before recovery truncates it. A failure is only logged.

    The copy is removed later, when the partition is repaired.
    """
    target = path + ORIGINAL_SUFFIX
    if files.exists(target):
        return  # keep the existing copy, which is more complete
    temporary = target + TEMPORARY_SUFFIX
    try:
        with ExitStack() as stack:
            source = files.open_read(path)
            stack.callback(files.close, source)
            copy = files.open_append(temporary)
            stack.callback(files.close, copy)
            position = 0
            while chunk := files.pread(source, COPY_CHUNK, position):
                position += files.writev(copy, [chunk])
            files.sync_data(copy)
        files.rename(temporary, target)
        files.sync_directory(path.rpartition("/")[0])
        logger.warning("%s is damaged: a copy is kept as %s", path, target)
    except OSError as error:
        logger.warning("%s is damaged, and no copy could be kept: %s", path, error)
        with suppress(OSError):
            files.unlink(temporary)
