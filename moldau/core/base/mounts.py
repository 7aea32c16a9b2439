"""Finds the type of the file system that holds a path (Linux only)."""

from __future__ import annotations

import os


def file_system_of(path: str) -> str:
    """The type as the kernel names it (`ext4`, `overlay`, `fuse.sshfs`); empty where it is not known.

    The kernel names the mount of an open file, so links, bind mounts and hidden mounts do not mislead it.
    """
    try:
        handle = os.open(path, getattr(os, "O_PATH", os.O_RDONLY) | os.O_CLOEXEC)
        try:
            with open(f"/proc/self/fdinfo/{handle}") as file:
                mount = next(line.split()[1] for line in file if line.startswith("mnt_id:"))
        finally:
            os.close(handle)
        with open("/proc/self/mountinfo", errors="surrogateescape") as table:
            return type_of_mount(table.read(), mount)
    except (OSError, StopIteration):
        return ""


def type_of_mount(table: str, mount: str) -> str:
    """The type in the row of `mount` (its id) in the text of /proc/PID/mountinfo; empty if there is no such row."""
    for line in table.splitlines():
        known, separator, rest = line.partition(" - ")
        if separator and known.split(" ", 1)[0] == mount:
            return rest.split(" ", 1)[0]
    return ""
