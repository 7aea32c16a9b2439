"""An overlay on an ext4 that promises more than there is below it: pages that it took are lost when they are written.

tmpfs, 80 MB                 `fill` takes what is left of it
  image of 1 GB, sparse      ext4, mounted at `lower`
    overlay                  mounted at `path`: syncfs there answers success whatever becomes of the pages
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.support import requirements

_EXT4 = ("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=1,lazy_journal_init=0", "-J", "size=8")


class ThinDisk:
    """Use as a context manager; `path` is the overlay."""

    def __init__(self, directory: Path) -> None:
        self._below = directory / "below"
        self._image = self._below / "image"
        self._ballast = self._below / "ballast"
        self.lower = directory / "lower"
        self.path = directory / "overlay"

    def __enter__(self) -> Self:
        for path in (self._below, self.lower, self.path):
            path.mkdir()
        try:
            self._run("mount", "-t", "tmpfs", "-o", "size=80m", "tmpfs", str(self._below))
            with self._image.open("wb") as file:
                file.truncate(1 << 30)
            self._run(*_EXT4, str(self._image))
            self.mount()
        except BaseException:
            self._unmount_all()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._unmount_all()

    def mount(self) -> None:
        self._run("mount", "-o", "loop,errors=continue", str(self._image), str(self.lower))
        for name in ("upper", "work", "empty"):
            (self.lower / name).mkdir(exist_ok=True)
        layers = f"lowerdir={self.lower}/empty,upperdir={self.lower}/upper,workdir={self.lower}/work"
        self._run("mount", "-t", "overlay", "-o", layers, "overlay", str(self.path))

    def fill(self) -> None:
        """From now on no page reaches the disk, but for those of files that had their place before."""
        # The journal goes round once, so that it has all of its place.
        for number in range(3000):
            handle = os.open(self.lower / f"turn{number % 40}", os.O_RDWR | os.O_CREAT)
            os.ftruncate(handle, number)
            os.fsync(handle)
            os.close(handle)
        with self._ballast.open("wb", buffering=0) as file:
            while True:
                try:
                    file.write(os.urandom(1 << 16))
                except OSError:
                    return

    def remount(self) -> None:
        """With room again, and nothing in the cache: what is read is what the disk has."""
        self._ballast.unlink()
        for path in (self.path, self.lower):
            subprocess.run(["umount", str(path)], check=True)
        self.mount()

    def _run(self, *command: str) -> None:
        done = subprocess.run(command, capture_output=True, text=True)
        if done.returncode != 0:
            requirements.unavailable(f"{command[0]} of a thin disk ({done.stderr.strip()})")

    def _unmount_all(self) -> None:
        for path in (self.path, self.lower, self._below):
            subprocess.run(["umount", "--lazy", str(path)], capture_output=True)
