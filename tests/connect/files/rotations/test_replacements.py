"""A copy that replaces a log in several steps gives only its new lines, or the repetition is reported."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.connect import Positions
from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.positions import FilePosition
from moldau.connect.files.rotations.replacements import COPY_WAIT_MS
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.connect.files.rotations.test_rotations import drain
from tests.support.apps.followers import follower_of

LINES = [f"order {number} of the program that is followed" for number in range(120)]


def text(count: int) -> str:
    return "".join(f"{line}\n" for line in LINES[:count])


class Followed:
    """A log of which 100 lines were read."""

    def __init__(self, folder: Path, pattern: str) -> None:
        self.log = folder / "app.log"
        self.log.write_text(text(100))
        self._patterns = [f"{folder}/{pattern}"]
        self._positions: dict[str, FilePosition] = {}
        self._now_ms = 0
        self.follower = follower_of(OsLogFiles(), named=[], folders=[], positions={}, patterns=self._patterns)
        assert self.read() == LINES[:100]

    def read(self, after_ms: int = 100) -> list[str]:
        self._now_ms += after_ms
        return drain(self.follower, self._positions, self._now_ms)

    def restart(self) -> None:
        self.follower.close()
        self.follower = follower_of(OsLogFiles(), [], [], self._positions, patterns=self._patterns)

    def rename_into_place(self, content: str, backup: str | None = None) -> None:
        temporary = self.log.with_name(".app.log.Xy12Ab")
        temporary.write_text(content)
        if backup is not None:
            self.log.rename(self.log.with_name(backup))
        temporary.rename(self.log)

    @property
    def losses(self) -> list[str]:
        return [name for name in self.follower.notices.left_out if "after byte" in name]


@pytest.fixture(params=["app.log", "*"])
def followed(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Followed]:
    (tmp_path / "logs").mkdir()
    followed = Followed(tmp_path / "logs", request.param)
    yield followed
    followed.follower.close()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("in_place", [False, True])
def test_a_slow_copy_gives_only_its_new_lines(followed: Followed, in_place: bool, restarts: bool) -> None:
    lines = []
    for count in (0, 40, 80, 110):
        (followed.log.write_text if in_place else followed.rename_into_place)(text(count))
        lines += followed.read(2000)
        if restarts and count == 40:
            followed.restart()
    assert lines + followed.read(COPY_WAIT_MS) == LINES[100:110]
    assert (followed.losses, followed.follower.notices.reread) == ([], [])


@pytest.mark.parametrize("restarts", [False, True])
def test_a_copy_whose_predecessor_is_kept_as_a_backup_gives_only_its_new_lines(
    followed: Followed, restarts: bool
) -> None:
    lines = []
    for count in (105, 105, 110, 120):
        followed.rename_into_place(text(count), backup="app.log~")
        for after_ms in (100, 70_000, 70_000):
            if restarts:
                followed.restart()
            lines += followed.read(after_ms)
    assert (lines, followed.losses) == (LINES[100:], [])


def test_a_copy_that_stays_shorter_is_read_again_and_reported(followed: Followed) -> None:
    followed.log.write_text(text(50))
    assert followed.read() == []
    assert followed.read(COPY_WAIT_MS) == LINES[:50]
    assert (len(followed.losses), followed.follower.notices.reread) == (1, [str(followed.log)])


def test_a_rotation_that_is_followed_by_the_same_lines_is_read_and_reported(followed: Followed) -> None:
    followed.rename_into_place(text(110), backup="app.log.1")
    assert (followed.read(), followed.follower.notices.reread) == (LINES[:110], [str(followed.log)])


def test_other_lines_after_a_truncation_do_not_wait_and_the_loss_is_reported(followed: Followed) -> None:
    os.truncate(followed.log, 0)
    assert followed.read() == []
    followed.log.write_text("other\n")
    assert (followed.read(), len(followed.losses), followed.follower.notices.reread) == (["other"], 1, [])


def test_a_truncation_without_further_lines_is_reported_after_the_wait(followed: Followed) -> None:
    os.truncate(followed.log, 0)
    assert (followed.read(), followed.losses) == ([], [])
    assert (followed.read(COPY_WAIT_MS), len(followed.losses)) == ([], 1)


def test_the_source_counts_and_names_a_file_that_it_reads_again(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    topics = MemoryTopics()
    log = tmp_path / "app.log"
    for count in (100, 50):
        log.write_text(text(count))
        source = FileSource("c", {"file": str(log), "topic": "t", "files.copy.wait.ms": "0"})
        topics.run(source)
    assert (len(topics.records), source.counts["reread_files"]) == (150, 1)
    assert f"{log} begins like the file that it replaced" in caplog.text


def test_the_last_line_of_a_deleted_file_does_not_wait_a_minute(followed: Followed) -> None:
    followed.log.write_text(f"{text(100)}last")
    assert followed.read() + followed.read(2000) == []
    followed.log.unlink()
    assert followed.read() == ["last"]


def test_a_stop_reports_the_waiting_last_line_of_a_replaced_file(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    log = tmp_path / "app.log"
    source = FileSource("c", {"file": f"{tmp_path}/app.log", "topic": "t"})
    log.write_text("whole\nlast")
    source.start(Positions())
    assert source.poll(0) is not None
    (tmp_path / "next").write_text("other\n")
    (tmp_path / "next").rename(log)
    assert source.poll(0) is not None
    source.stop()
    assert f"{log} was deleted or replaced, and its last 4 bytes were not read" in caplog.text
