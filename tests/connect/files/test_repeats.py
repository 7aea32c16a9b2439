"""A job that writes the same log at each run has each run's lines read once."""

from __future__ import annotations

import gzip
import os
import random
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.follower import FileFollower
from moldau.connect.files.positions import FilePosition
from tests.connect.files.test_rotations import drain
from tests.support.apps.followers import follower_of
from tests.support.scale import amount

DAY_S = 86_400
USUAL = "the backup of the database is complete"


def rotate(log: Path, now_s: int, *, copies: bool, suffix: str) -> None:
    """As logrotate does it."""
    for age in range(len(list(log.parent.iterdir())) - 1, 0, -1):
        os.rename(f"{log}.{age}{suffix}", f"{log}.{age + 1}{suffix}")
    rotated = Path(f"{log}.1")
    if copies:
        shutil.copy(log, rotated)
        os.utime(rotated, (now_s, now_s))
    else:
        log.rename(rotated)
    log.write_text("")
    os.utime(log, (now_s, now_s))
    if suffix:
        Path(f"{rotated}.gz").write_bytes(gzip.compress(rotated.read_bytes()))
        shutil.copystat(rotated, f"{rotated}.gz")
        rotated.unlink()


@pytest.mark.parametrize("seed", range(amount("rotation_seeds", test=80, prove=5000)))
def test_identical_rotations_during_a_stop_are_each_read_once(tmp_path: Path, seed: int) -> None:
    rng, log = random.Random(seed), tmp_path / "logs/job.log"
    log.parent.mkdir()
    copies, suffix, pattern = rng.random() < 0.5, rng.choice(["", ".gz"]), rng.choice(["job.log", "job.log*"])
    usual_share, first_day = rng.choice([1, 0.7]), rng.choice([1, 3]) if suffix or pattern == "job.log" else 1
    positions: dict[str, FilePosition] = {}
    births: dict[str, int] = {}
    follower: FileFollower | None = None
    written, lines, open_files = list[str](), list[str](), ExitStack()

    def poll(now_s: int) -> None:
        nonlocal follower
        ran_ms = max((position.seen_ms for position in positions.values()), default=None)
        selected = {"patterns": [f"{log.parent}/{pattern}"], "ran_ms": ran_ms, "births": births}
        follower = follower or follower_of(OsLogFiles(), [], [], positions, **selected)
        for delay_s in (1, 2, 20, 100):
            lines.extend(drain(follower, positions, (now_s + delay_s) * 1000))

    for day in range(1, 9):
        line = USUAL if rng.random() < usual_share else f"the backup of day {day} has failed for lack of space"
        log.write_text(f"{line}\n")
        os.utime(log, (day * DAY_S, day * DAY_S))
        open_files.enter_context(log.open())  # a later file could get both its inode and its birth time
        written += [line] if day >= first_day else []
        if day == first_day or (day > first_day and (follower or rng.random() < 0.2)):
            poll(day * DAY_S)
        if follower is not None and rng.random() < 0.6:
            follower.close()
            follower = None
        rotate(log, day * DAY_S + 1000, copies=copies, suffix=suffix)
        if day >= first_day and (follower or rng.random() < 0.2):
            poll(day * DAY_S + 1000)
    poll(9 * DAY_S)
    assert follower is not None
    follower.close()
    open_files.close()
    assert lines == written, (copies, suffix, pattern)
