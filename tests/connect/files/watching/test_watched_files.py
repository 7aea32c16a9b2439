"""With many files, changes are found without looking at all of them."""

from __future__ import annotations

import gzip
import logging
import random
import shutil
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from moldau.connect import Positions
from moldau.connect.files import source as file_source
from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.source import FileSource
from moldau.connect.files.watching import discovery, inotify
from moldau.connect.files.watching.watched_files import WatchedFiles
from tests.support.apps.followers import follower_of
from tests.support.requirements import unavailable
from tests.support.scale import seed_range

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="inotify is Linux's")


def append(path: Path, line: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("a") as file:
        file.write(f"{line}\n")


class Watching:
    """A follower that has placed its watches, and scans everything only if it must."""

    def __init__(self, named: list[str], folders: list[str], patterns: list[str]) -> None:
        self.files = WatchedFiles(1000)
        self.follower = follower_of(
            OsLogFiles(), named, folders, {}, patterns=patterns, watched=self.files, open_files_max=4
        )
        self.now_ms = file_source._now_ms()
        self.full_scans = 0
        self.lines()
        self.lines()
        self.full_scans = 0

    def lines(self) -> list[str]:
        found: list[str] = []
        while True:
            self.now_ms += 1
            blocks = self.follower.read(self.now_ms, scan_all=False)
            self.full_scans += self.follower.has_scanned_all
            if not blocks:
                return found
            found += [text for block in blocks for text in block.texts()]


Watch = Callable[..., Watching]


@pytest.fixture
def watch(monkeypatch: pytest.MonkeyPatch) -> Iterator[Watch]:
    monkeypatch.setattr(discovery, "MANY_FILES", 0)
    made: list[Watching] = []

    def make(named: str = "", folder: str = "", pattern: str = "") -> Watching:
        made.append(Watching(*([each] if each else [] for each in (named, folder, pattern))))
        return made[-1]

    yield make
    for each in made:
        each.follower.close()


@pytest.mark.parametrize(("kind", "path"), [("pattern", "a/*/*.log"), ("pattern", "**/c.log"), ("named", "a/b/c.log")])
def test_folders_that_appear_and_are_replaced(tmp_path: Path, watch: Watch, kind: str, path: str) -> None:
    watching = watch(**{kind: f"{tmp_path}/{path}"})
    for round_ in range(3):
        append(tmp_path / "a/b/other.txt", "not followed")
        for line in (f"first of {round_}", "second"):
            append(tmp_path / "a/b/c.log", line)
            assert watching.lines() == [line]
        shutil.rmtree(tmp_path / ("a", "a/b", "a")[round_])
        if round_:
            assert watching.lines() == []
    assert watching.full_scans == 0


def test_a_link_is_followed_through_its_targets_rotation(tmp_path: Path, watch: Watch) -> None:
    (tmp_path / "links").mkdir()
    watching = watch(pattern=f"{tmp_path}/links/*.log")
    target = tmp_path / "pods/0.log"
    append(target, "1")
    (tmp_path / "links/web.log").symlink_to(target)
    assert watching.lines() == ["1"]
    rotated = target.rename(f"{target}.20261226-101500")
    assert watching.lines() == []
    append(rotated, "2")
    assert watching.lines() == ["2"]
    append(target, "3")
    assert watching.lines() == ["3"]
    assert watching.full_scans == 0


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("watch_seeds", test=2, prove=600))
def test_partial_scans_return_every_line_once_and_in_order(tmp_path: Path, watch: Watch, seed: int) -> None:
    rng = random.Random(seed)
    watching = watch(folder=str(tmp_path)) if seed % 2 else watch(pattern=f"{tmp_path}/*/*.log")
    written: dict[str, list[str]] = {f"{folder}/{name}": [] for folder in "xyz" for name in ("web", "db")}
    found = []
    for step in range(80):
        name = rng.choice(list(written))
        log = tmp_path / f"{name}.log"
        written[name].append(f"{name} wrote this line in step {step}")
        append(log, written[name][-1])
        if rng.random() < 0.5 or len(written[name]) == 1:
            found += watching.lines()
        rotated = Path(f"{log}.20261226-10{step:04}")
        action = rng.random()
        if action < 0.1:
            log.rename(rotated)
        elif action < 0.15:
            shutil.copy(log, rotated)
            log.write_bytes(b"")
        elif action < 0.2:
            Path(f"{rotated}.gz").write_bytes(gzip.compress(log.read_bytes()))
            log.unlink()
        if action < 0.2:
            log.touch()
            found += watching.lines()
    found += watching.lines()
    assert {name: [line for line in found if line.startswith(name)] for name in written} == written


@pytest.mark.external
def test_lost_events_cause_a_full_scan(tmp_path: Path, watch: Watch) -> None:
    watching = watch(pattern=f"{tmp_path}/*.log")
    queued = int(Path("/proc/sys/fs/inotify/max_queued_events").read_text())
    if queued > 100_000:
        unavailable("an inotify queue that is short enough to fill")
    with (tmp_path / "a").open("wb", 0) as one, (tmp_path / "b").open("wb", 0) as other:
        for _ in range(queued // 2 + 1):
            one.write(b".")
            other.write(b".")
    append(tmp_path / "new.log", "unreported")
    assert watching.lines() == ["unreported"]
    assert watching.full_scans == 1


@pytest.mark.parametrize("cause", ["files.watches.max=3", "is on NFS", "has no inotify"])
def test_files_that_cannot_be_watched_are_polled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, cause: str
) -> None:
    caplog.set_level(logging.INFO)
    monkeypatch.setattr(discovery, "MANY_FILES", 0)
    monkeypatch.setattr(file_source, "_LOOK_SHARE", 0)
    if "NFS" in cause:
        monkeypatch.setattr(inotify.Inotify, "shared_file_system", lambda *_: "NFS")
        monkeypatch.setattr(inotify.Inotify, "read", lambda _: set())
    elif "inotify" in cause:
        monkeypatch.setattr(inotify, "ctypes", SimpleNamespace(CDLL=lambda *_, **__: object()))
    most = "3" if "max" in cause else "100"
    source = FileSource("c", {"file": str(tmp_path), "topic": "t", "files.watches.max": most})
    source.start(Positions())
    for number in range(18):
        append(tmp_path / f"{number % 6}/app.log", str(number))
        batch = source.poll(60)
        assert batch is not None
        assert [each.value for each in batch.records] == [str(number)]
    source.stop()
    assert caplog.text.count(cause) == 1
