"""A file system of its own whose power can be cut: ext4 in a file, shut down without flushing its journal.

The shutdown is ext4's own ioctl (EXT4_IOC_SHUTDOWN, flag NOLOGFLUSH): what was not synced is gone after the next mount.
"""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support import requirements
from tests.support.waiting import wait_until

_SHUTDOWN = 0x8004587D
_NO_LOG_FLUSH = 2


class PowerCutDisk:
    """Use as a context manager; `path` is where it is mounted."""

    def __init__(self, directory: Path, size_mb: int = 512) -> None:
        self._image = directory / "disk.img"
        self.path = directory / "disk"
        self._size_mb = size_mb

    def __enter__(self) -> Self:
        self.path.mkdir()
        with self._image.open("wb") as file:
            file.truncate(self._size_mb << 20)
        made = subprocess.run(["mkfs.ext4", "-q", "-F", str(self._image)], capture_output=True, text=True)
        if made.returncode != 0:
            requirements.unavailable(f"mkfs.ext4 ({made.stderr.strip()})")
        mounted = self._mount()
        if mounted.returncode != 0:
            requirements.unavailable(f"mounting a file ({mounted.stderr.strip()})")
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        subprocess.run(["umount", "--lazy", str(self.path)], check=False)

    def cut(self) -> None:
        """The power fails: every call to the file system fails from now on."""
        handle = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(handle, _SHUTDOWN, struct.pack("I", _NO_LOG_FLUSH))
        finally:
            os.close(handle)

    def restore(self) -> None:
        """The power is back. Nobody holds a file of it any more."""
        wait_until(self._has_power, "the file system is back")

    def _has_power(self) -> bool:
        """Mount it anew, and see whether it is a new one: as long as a process with mounts of its own (a container that
        starts) still has the old one, it is the old one."""
        subprocess.run(["umount", str(self.path)], capture_output=True)
        if self._mount().returncode != 0:
            return False
        probe = self.path / "probe"
        try:
            probe.touch()
            probe.unlink()
        except OSError:
            return False
        return True

    def _mount(self) -> subprocess.CompletedProcess[str]:
        return subprocess.run(["mount", "-o", "loop", str(self._image), str(self.path)], capture_output=True, text=True)
