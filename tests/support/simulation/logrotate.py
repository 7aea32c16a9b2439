"""Real files on a simulated clock, and the steps in which logrotate rotates them.

Times, inode numbers and birth times come from the simulation, so that a seed always gives the same run. As on ext4, a
new file gets the lowest free inode number.
"""

from __future__ import annotations

import gzip
import itertools
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import date, timedelta
from pathlib import Path
from typing import NamedTuple

import pytest

from moldau.connect.files.file_system import FileStat, OsLogFiles, file_stat


class _Inode(NamedTuple):
    number: int
    birth_us: int
    handle: int  # keeps the real number from being reused


class ClockedFiles:
    """Writes files at the time `now_ms`."""

    def __init__(self) -> None:
        self.now_ms = 1_800_000_000_000
        self._inodes: dict[int, _Inode] = {}  # by the real number
        self._opened: dict[int, int] = {}  # the real number of each descriptor that a source has

    @contextmanager
    def installed(self) -> Iterator[None]:
        """Make the file source see this clock and these inodes."""
        replacements = {"file_stat": self._stat, "birth_time_us": self._birth_us, "_now_ms": lambda: self.now_ms}
        modules = [module for name, module in sys.modules.items() if name.startswith("moldau.connect.files.")]
        with pytest.MonkeyPatch.context() as patch, ExitStack() as stack:
            stack.callback(lambda: [os.close(inode.handle) for inode in self._inodes.values()])
            for module, name in itertools.product(modules, replacements):
                if hasattr(module, name):
                    patch.setattr(module, name, replacements[name])
            patch.setattr(OsLogFiles, "open", self._open)
            patch.setattr(OsLogFiles, "close", self._close)
            yield

    def append(self, path: Path, data: bytes, modified_ms: int | None = None) -> None:
        """Append to a file, which is created if it is missing."""
        is_new = not path.exists()
        with path.open("ab") as file:
            file.write(data)
        os.utime(path, ns=((modified_ms or self.now_ms) * 10**6,) * 2)
        if is_new:
            taken = {
                inode.number
                for real, inode in self._inodes.items()
                if os.fstat(inode.handle).st_nlink or real in self._opened.values()
            }
            number = next(number for number in itertools.count(1) if number not in taken)
            self._inodes[path.stat().st_ino] = _Inode(number, self.now_ms * 1000, os.open(path, os.O_RDONLY))

    def _open(self, path: str) -> int:
        handle = os.open(path, os.O_RDONLY)
        self._opened[handle] = os.fstat(handle).st_ino
        return handle

    def _close(self, handle: int) -> None:
        del self._opened[handle]
        os.close(handle)

    def _stat(self, result: os.stat_result) -> FileStat:
        stat = file_stat(result)
        inode = self._inodes.get(result.st_ino)
        return stat if inode is None else stat._replace(inode=inode.number)

    def _birth_us(self, file: int | str) -> int | None:
        try:
            return self._inodes[os.stat(file).st_ino].birth_us
        except OSError:
            return None


class Logrotate:
    """Rotates one log. `mode` is create, nocreate, copytruncate or copy; `compression` none, compress or delay."""

    def __init__(
        self, files: ClockedFiles, log: Path, mode: str, compression: str, olddir: str, *, dateext: bool
    ) -> None:
        self._files = files
        self._log = log
        self._mode = mode
        self._compression = compression
        self._dateext = dateext
        self._archive = Path(os.path.normpath(log.parent / olddir))
        self._archive.mkdir(parents=True, exist_ok=True)
        self._rotations = 0

    def steps(self) -> Iterator[str]:
        """Rotate the log, with a pause after each step, whose name it yields."""
        files = self._files
        log = self._log
        if self._rotations and self._compression == "delay":
            yield from self._compress(self._rotation(1), _modified_ms(self._rotation(1)))
        for age, suffix in itertools.product(range(self._rotations, 0, -1), ["", ".gz"]):
            if not self._dateext and (path := Path(f"{self._rotation(age)}{suffix}")).exists():
                path.rename(f"{self._rotation(age + 1)}{suffix}")
        self._rotations += 1
        rotated = self._rotation(1)
        written_ms = _modified_ms(log)
        if self._mode.startswith("copy"):
            files.append(rotated, log.read_bytes())
            yield "copy"
        else:
            log.rename(rotated)
            yield "rename"
        if self._mode == "copytruncate":
            os.truncate(log, 0)
        if self._mode in ("create", "copytruncate"):
            files.append(log, b"")
            yield "empty"
        if self._compression == "compress":
            yield from self._compress(rotated, written_ms)

    def _rotation(self, age: int) -> Path:
        day = date(2027, 1, 1) + timedelta(self._rotations - age)
        return self._archive / (f"{self._log.name}-{day:%Y%m%d}" if self._dateext else f"{self._log.name}.{age}")

    def _compress(self, path: Path, modified_ms: int) -> Iterator[str]:
        """The gzip header has the second of its input. The file gets the time of the log's last write."""
        content = gzip.compress(path.read_bytes(), mtime=_modified_ms(path) // 1000)
        self._files.append(Path(f"{path}.gz"), content, modified_ms)
        yield "gzip"
        path.unlink()
        yield "unlink"


def _modified_ms(path: Path) -> int:
    return path.stat().st_mtime_ns // 10**6
