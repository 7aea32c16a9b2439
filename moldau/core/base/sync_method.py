"""Chooses how dirty files are synced: one fdatasync each, or one syncfs for all.

syncfs is much faster for many files, but it is safe only where it reports failed writes. That requires Linux 5.8 or
newer, and a file system that writes its pages itself. For example, overlayfs reports success for pages that the
underlying file system lost, and FUSE may never forward the call.
"""

from __future__ import annotations

from typing import NamedTuple

SETTING = "moldau.log.sync.method"
METHODS = ("auto", "fdatasync", "syncfs")
SYNCFS_FILE_SYSTEMS = ("ext4", "xfs", "btrfs")
FILES_MAX = 1  # by default, up to this many dirty files are synced one by one
NEVER = 1 << 62


class SyncMethod(NamedTuple):
    """The chosen sync method and the reason for the choice.

    Up to `files_max` dirty files are synced with fdatasync. More files are synced with syncfs.
    """

    files_max: int
    reason: str
    overruled: bool = False  # Whether a configured syncfs is not used, because it could lose records here.

    def __str__(self) -> str:
        if self.files_max == NEVER:
            return f"fdatasync of each file, because {self.reason}"
        if self.files_max == 0:
            return f"syncfs, because {self.reason}"
        files = "one changed file" if self.files_max == 1 else f"{self.files_max} changed files"
        return f"syncfs for more than {files}, because {self.reason}"


def choose_sync_method(
    file_system: str, *, kernel_reports: bool, asked: str = "auto", files_max: int = FILES_MAX
) -> SyncMethod:
    """Choose between fdatasync and syncfs. The configured method `asked` is followed only where it is safe.

    `file_system` is the file system's type, or empty if unknown. `kernel_reports` says whether syncfs returns an error
    when a page could not be written.
    """
    if asked == "fdatasync":
        return SyncMethod(NEVER, f"{SETTING} says so")
    overruled = asked == "syncfs"
    if not kernel_reports:
        return SyncMethod(NEVER, "the faster syncfs needs Linux 5.8 or newer", overruled)
    if file_system not in SYNCFS_FILE_SYSTEMS:
        reason = f"the faster syncfs needs one of {', '.join(SYNCFS_FILE_SYSTEMS)}"
        return SyncMethod(NEVER, f"{reason}, not {file_system}" if file_system else reason, overruled)
    if asked == "syncfs":
        return SyncMethod(0, f"{SETTING} says so")
    return SyncMethod(files_max, f"{file_system} supports it")
