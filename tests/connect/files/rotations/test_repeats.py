"""Each line is read once in all modes of logrotate, also if a job writes the same or a similar log at each run."""

from __future__ import annotations

import gzip
import itertools
import os
import random
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.following.follower import FileFollower
from moldau.connect.files.positions import FilePosition
from tests.connect.files.rotations.test_rotations import drain
from tests.support.apps.followers import follower_of
from tests.support.scale import seed_range

DAY_S = 86_400
STRIDE = 191  # coprime to the number of setups: a few seeds vary every field, and many reach each setup
BANNER = [f"# line {number} of the banner with which every report of this job begins" for number in range(20)]


class Setup(NamedTuple):
    mode: str
    compression: str  # "script" is gzip after logrotate: the file has the time of the copy, not of the original
    content: str
    pattern: str
    olddir: str


SETUPS = [
    Setup(*fields)
    for fields in itertools.product(
        ["create", "copytruncate", "nocreate"],
        ["none", "compress", "delaycompress", "script"],
        ["unique", "same", "mostly same", "banner", "banner and mostly same"],
        ["logs/job.log", "logs/job.log*", "**/*.log", "**/*"],
        [".", "old", "../old"],
    )
]


class Job:
    """A daily job's log, logrotate, and a follower that may be stopped."""

    def __init__(self, folder: Path, setup: Setup, *, is_fixed_width: bool) -> None:
        self._is_fixed_width = is_fixed_width
        self.log = folder / "logs/job.log"
        self.setup = setup
        self.lines: list[str] = []
        self.follower: FileFollower | None = None
        self._archive = self.log.parent / setup.olddir
        self.log.parent.mkdir()
        self._archive.mkdir(exist_ok=True)
        self._positions: dict[str, FilePosition] = {}
        self._births: dict[str, int] = {}
        self._written_s = 0  # of the log that was rotated last
        self._open_files = ExitStack()  # a later file could get both the inode and the birth time of a deleted one

    def write(self, day: int, rng: random.Random, *, is_unique: bool = False) -> list[str]:
        content = self.setup.content
        is_usual = not is_unique and (content == "same" or ("mostly" in content and rng.random() < 0.7))
        lines = [*(BANNER if "banner" in content else []), f"the backup has ended with status {0 if is_usual else day}"]
        lines += [f"a further line of day {day}"] * (0 if is_usual or self._is_fixed_width else rng.randrange(3))
        self._create(self.log, "".join(f"{line}\n" for line in lines).encode(), day * DAY_S)
        return lines

    def rotate(self, now_s: int) -> None:
        rotated = self._archive / "job.log.1"
        self._written_s = int(self.log.stat().st_mtime)
        if rotated.exists() and self.setup.compression == "delaycompress":
            self._compress(rotated, int(rotated.stat().st_mtime))
        for age, suffix in itertools.product(range(9, 0, -1), ["", ".gz"]):
            if (path := self._archive / f"job.log.{age}{suffix}").exists():
                path.rename(self._archive / f"job.log.{age + 1}{suffix}")
        if self.setup.mode == "copytruncate":
            self._create(rotated, self.log.read_bytes(), now_s)
        else:
            self.log.rename(rotated)
        if self.setup.mode != "nocreate":
            self._create(self.log, b"", now_s)

    def compress(self) -> None:
        rotated = self._archive / "job.log.1"
        if self.setup.compression in ("compress", "script"):
            self._compress(rotated, self._written_s if self.setup.compression == "compress" else None)

    def poll(self, now_s: int, *, is_killed: bool = False) -> None:
        """With `is_killed`, the follower is killed after two blocks, and a new one continues."""
        ran_ms = max((position.seen_ms for position in self._positions.values()), default=None)
        selected = {
            "patterns": [f"{self.log.parent.parent}/{self.setup.pattern}"],
            "ran_ms": ran_ms,
            "births": self._births,
        }
        self.follower = self.follower or follower_of(OsLogFiles(), [], [], self._positions, **selected)
        if is_killed:
            for block in self.follower.read(now_s * 1000)[:2]:
                self._positions[block.generation] = block.position(now_s * 1000)
                self.lines += block.texts()
            self.stop()
            self.poll(now_s)
            return
        for delay_s in (1, 2, 20, 100):
            self.lines += drain(self.follower, self._positions, (now_s + delay_s) * 1000)

    def stop(self) -> None:
        if self.follower is not None:
            self.follower.close()
        self.follower = None

    def close(self) -> None:
        self.stop()
        self._open_files.close()

    def _compress(self, path: Path, modified_s: int | None) -> None:
        input_s = int(path.stat().st_mtime)
        self._create(Path(f"{path}.gz"), gzip.compress(path.read_bytes(), mtime=input_s), modified_s or input_s)
        path.unlink()

    def _create(self, path: Path, data: bytes, modified_s: int) -> None:
        path.write_bytes(data)
        os.utime(path, (modified_s, modified_s))
        self._open_files.enter_context(path.open())


def run(folder: Path, setup: Setup, rng: random.Random) -> tuple[list[str], list[str]]:
    """Return the lines that were read and those that should be."""
    job = Job(folder, setup, is_fixed_width=rng.random() < 0.5)
    written = list[str]()
    first_day = rng.choice([1, 3])
    stop_rate = rng.choice([0, 0.6, 0.6])
    matches_rotations = setup.pattern == "**/*" or (setup.pattern, setup.olddir) == ("logs/job.log*", ".")
    imported_days = {"none": 2, "delaycompress": 1}.get(setup.compression, 0) if matches_rotations else 0
    for day in range(1, 9):
        # At the first start, a rotation that equals the current file is reported as its copy.
        lines = job.write(day, rng, is_unique=first_day - imported_days <= day < first_day)
        written += lines if day >= first_day - imported_days else []
        if day == first_day or (day > first_day and (job.follower or rng.random() < 0.2)):
            job.poll(day * DAY_S)
        if rng.random() < stop_rate:
            job.stop()
        job.rotate(day * DAY_S + 1000)
        if job.follower and rng.random() < 0.3:
            job.poll(day * DAY_S + 1000)
        job.compress()
        if day >= first_day and rng.random() < (0.7 if job.follower else 0.2):
            job.poll(day * DAY_S + 2000)
    written += job.write(9, rng)
    job.poll(9 * DAY_S + 1, is_killed=rng.random() < 0.7)
    job.close()
    if imported_days and first_day > 1 and setup.olddir != ".":  # those have a key of their own
        return sorted(job.lines), sorted(written)
    return job.lines, written


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("rotation_seeds", test=6, prove=5000))
def test_each_run_of_a_daily_job_is_read_once_in_any_mode_of_logrotate(tmp_path: Path, seed: int) -> None:
    setup = SETUPS[seed * STRIDE % len(SETUPS)]
    lines, written = run(tmp_path, setup, random.Random(seed))
    assert lines == written, setup
