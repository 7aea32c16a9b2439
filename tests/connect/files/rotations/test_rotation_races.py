"""logrotate's steps may fall between any two system calls of a follower."""

from __future__ import annotations

import gzip
import os
import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from moldau.connect.files.file_system import OsLogFiles
from tests.connect.files.rotations.test_rotations import drain
from tests.support.apps.followers import follower_of
from tests.support.scale import seed_range

FIRST = "the first line of the program that is followed"


def interrupted_files(before: Callable[[str, tuple[Any, ...]], None]) -> OsLogFiles:
    """Real files that call `before` with the name and the arguments of each system call."""
    files = OsLogFiles()
    for name in ("list", "stat", "open", "fstat", "pread"):

        def call(*arguments: Any, name: str = name) -> Any:
            before(name, arguments)
            return getattr(OsLogFiles, name)(files, *arguments)

        setattr(files, name, call)
    return files


class RotatedLog:
    """A writer and logrotate, which proceed one step at a time."""

    def __init__(self, path: Path, rng: random.Random, olddir: str) -> None:
        self.now_ms = 1_000_000
        self.written: list[str] = []
        self.is_finished = False
        self._path = path
        self._rng = rng
        self._archived = path.parent / olddir / path.name
        self._archived.parent.mkdir(exist_ok=True)
        self._steps = self._run(copies=rng.random() < 0.5, suffix=rng.choice(["", ".gz"]))

    def advance(self, steps: int) -> None:
        for _ in range(steps):
            self.now_ms += self._rng.choice([1, 5, 50])
            self.is_finished = next(self._steps, True) is True

    def write(self) -> None:
        self.written.append(f"line {len(self.written)} of the program that is followed")
        self._append(self._path, f"{self.written[-1]}\n".encode())

    def _append(self, path: Path, data: bytes) -> None:
        with path.open("ab") as file:
            file.write(data)
        os.utime(path, ns=(self.now_ms * 10**6 + 1,) * 2)

    def _run(self, *, copies: bool, suffix: str) -> Iterator[object]:
        log = self._path
        rotated = Path(f"{self._archived}.1")
        compressed = Path(f"{self._archived}.1.gz")
        for rotations in range(5):
            for _ in range(self._rng.randint(1, 5)):
                yield self.write()
            for age in range(rotations, 0, -1):
                yield os.rename(f"{self._archived}.{age}{suffix}", f"{self._archived}.{age + 1}{suffix}")
            if copies:
                yield self._append(rotated, b"")
                yield self._append(rotated, log.read_bytes())
                os.truncate(log, 0)
            else:
                yield log.rename(rotated)
            yield self._append(log, b"")
            if suffix:
                yield self._append(compressed, b"")
                yield self._append(compressed, gzip.compress(rotated.read_bytes()))
                shutil.copystat(rotated, compressed)
                yield rotated.unlink()
        self.write()


@pytest.mark.essential
@pytest.mark.parametrize("seed", sorted({*seed_range("rotation_seeds", test=12, prove=5000), 192}))
def test_rotations_between_system_calls_keep_each_line_once_and_in_order(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    folder = tmp_path / "logs"
    folder.mkdir()
    olddir = rng.choice([".", "old"])
    log = RotatedLog(folder / "app.log", rng, olddir)
    rate = 0.0
    files = interrupted_files(lambda *_: log.advance(rng.choice([1, 1, 2, 5, 10]) if rng.random() < rate else 0))
    follower = follower_of(
        files, named=[], folders=[], positions={}, patterns=[f"{folder}/{rng.choice(['app.log', 'app.log*', '**/*'])}"]
    )
    log.write()
    lines = drain(follower, {}, log.now_ms)
    rate = rng.choice([0.02, 0.1, 0.3])
    while not log.is_finished:
        log.advance(rng.choice([1, 2, 3, 10, 20]))
        lines += drain(follower, {}, log.now_ms)
    for delay_ms in (1000, 2000, 3000):
        lines += drain(follower, {}, log.now_ms + delay_ms)
    follower.close()
    assert lines == log.written


def test_a_truncation_just_before_a_read_loses_no_line(tmp_path: Path) -> None:
    log = tmp_path / "app.log"
    copy = tmp_path / "app.log.1"
    later = [f"later line {n}" for n in range(9)]

    def rotate(name: str, arguments: tuple[Any, ...]) -> None:
        if name == "pread" and arguments[2] == len(FIRST) + 1 and not copy.exists():
            shutil.copy(log, copy)
            log.write_text("\n".join(later) + "\n")

    log.write_text(f"{FIRST}\n")
    follower = follower_of(interrupted_files(rotate), [str(log)], [], {})
    lines = drain(follower, {}, 1000)
    log.write_text(f"{FIRST}\nsecond\n")
    lines += drain(follower, {}, 2000)
    follower.close()
    assert lines == [FIRST, "second", *later]


def test_a_copy_that_is_renamed_during_the_search_is_not_reported_as_lost(tmp_path: Path) -> None:
    log = tmp_path / "app.log"
    copy = tmp_path / "app.log.1"

    def shift(name: str, arguments: tuple[Any, ...]) -> None:
        if (name, arguments) == ("open", (str(copy),)) and copy.exists():
            copy.rename(tmp_path / "app.log.2")

    log.write_text(f"{FIRST}\n")
    follower = follower_of(interrupted_files(shift), [str(log)], [], {})
    lines = drain(follower, {}, 1000)
    copy.write_text(f"{FIRST}\nsecond\n")
    log.write_text("third\n")
    lines += drain(follower, {}, 2000)
    follower.close()
    assert (lines, follower.notices.left_out) == ([FIRST, "second", "third"], {})
