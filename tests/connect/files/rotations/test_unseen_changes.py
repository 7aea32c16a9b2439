"""Files that are rotated, replaced or overwritten between two polls lose no line."""

from __future__ import annotations

import gzip
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.connect.files.checksums import ContentChecksums
from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.following.follower import FileFollower
from moldau.connect.files.generations import HEAD_BYTES
from moldau.connect.files.positions import FilePosition
from tests.connect.files.rotations.test_rotations import drain
from tests.support.apps.followers import follower_of

FIRST = "the first line of the program that is followed"
BANNER = "#" * HEAD_BYTES


class Folder:
    """Files with chosen times, and a follower of `*.log`."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.positions: dict[str, FilePosition] = {}
        self.follower: FileFollower | None = None

    def start(self, *, is_data: bool = False) -> None:
        if self.follower is not None:
            self.follower.close()
        checksums = ContentChecksums({}) if is_data else None
        patterns = [f"{self.path}/*.log"]
        ran_ms = max((position.seen_ms for position in self.positions.values()), default=None)
        self.follower = follower_of(
            OsLogFiles(), [], [], self.positions, patterns=patterns, checksums=checksums, ran_ms=ran_ms
        )

    def write(self, name: str, text: str, modified_s: int, *, by_rename: bool = False) -> None:
        path = self.path / ("next" if by_rename else name)
        path.write_bytes(gzip.compress(text.encode()) if name.endswith(".gz") else text.encode())
        os.utime(path, (modified_s, modified_s))
        path.rename(self.path / name)

    def read(self, *times_s: int) -> list[str]:
        assert self.follower is not None
        return [line for time_s in times_s for line in drain(self.follower, self.positions, time_s * 1000)]


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Folder]:
    (tmp_path / "logs").mkdir()
    folder = Folder(tmp_path / "logs")
    yield folder
    if folder.follower is not None:
        folder.follower.close()


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("copy", ["a.log.1", "a.log.1.gz"])
def test_the_same_content_after_copytruncate_is_read_again(folder: Folder, copy: str, restarts: bool) -> None:
    folder.write("a.log", "backup ok\n", 1)
    folder.start()
    assert folder.read(2) == ["backup ok"]
    folder.write(copy, "backup ok\n", 3)
    folder.write("a.log", "backup ok\n", 4)
    if restarts:
        folder.start()
    assert folder.read(5, 6, 7) == ["backup ok"]
    folder.start()
    assert folder.read(8, 9) == []


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_file_that_is_only_touched_or_only_copied_is_not_read_again(folder: Folder, has_copy: bool) -> None:
    folder.write("a.log", "backup ok\n", 1)
    folder.start()
    assert folder.read(2) == ["backup ok"]
    folder.write("a.log.1" if has_copy else "a.log", "backup ok\n", 3)
    assert folder.read(4, 5) == []


def test_a_copy_that_lacks_the_last_lines_read_is_neither_read_nor_reported(folder: Folder) -> None:
    folder.write("a.log", f"{BANNER}\none\ntwo\n", 1)
    folder.start()
    assert folder.read(2) == [BANNER, "one", "two"]
    folder.write("a.log.1", f"{BANNER}\none\n", 3)
    folder.write("a.log", "new\n", 4)
    folder.start()
    assert folder.read(5, 6, 100) == ["new"]
    assert folder.follower is not None
    assert folder.follower.notices.left_out == {}


@pytest.mark.parametrize(
    ("line", "modified_s", "original_modified_s", "is_read"),
    [
        pytest.param("one", 1, 1, False, id="a copy"),
        pytest.param("six", 1, 1, True, id="only the banner is equal"),
        pytest.param("one", 2, 1, True, id="newer than the original"),
        pytest.param("one", 4, 4, True, id="newer than the last read"),
    ],
)
def test_a_shorter_rotation_with_the_same_start_is_read_unless_it_is_an_older_copy(
    folder: Folder, line: str, modified_s: int, original_modified_s: int, is_read: bool
) -> None:
    folder.write("a.log", f"{BANNER}\none\ntwo\n", 1)
    folder.start()
    assert folder.read(3) == [BANNER, "one", "two"]
    folder.write("a.log.2.gz", f"{BANNER}\none\ntwo\n", original_modified_s)
    folder.write("a.log.1", f"{BANNER}\n{line}\n", modified_s)
    folder.write("a.log", "new\n", 5)
    folder.start()
    assert folder.read(6, 7, 100) == ([BANNER, line, "new"] if is_read else ["new"])


def test_a_short_common_header_does_not_make_a_rotation_a_copy(folder: Folder) -> None:
    folder.write("a.log", "header\n", 1)
    folder.start()
    assert folder.read(2) == ["header"]
    folder.write("a.log", "header\none\ntwo\n", 3)
    assert folder.read(4) == ["one", "two"]
    folder.write("a.log.1", "header\nsix\n", 5)
    folder.write("a.log", "new\n", 6)
    folder.start()
    assert folder.read(7, 8, 100) == ["header", "six", "new"]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("rotation", ["a.log.1", "a.log-20260105", "a.log.1.gz"])
def test_a_file_that_is_created_and_rotated_between_two_polls_is_read_once(
    folder: Folder, rotation: str, restarts: bool
) -> None:
    folder.write("older.log.1", "from before the first start\n", 1)
    folder.write("b.log", "other\n", 1)
    folder.start()
    assert folder.read(2) == ["other"]
    folder.write(rotation, "rotated\n", 3)
    if restarts:
        folder.start()
    assert folder.read(4, 5, 100, 200) == ["rotated"]
    folder.start()
    assert folder.read(300, 400) == []
    folder.write("a.log", "new\n", 500)
    assert folder.read(501, 502) == ["new"]


def test_an_unseen_rotation_precedes_the_file_that_gets_its_name(folder: Folder) -> None:
    folder.start()
    assert folder.read(1) == []
    folder.write("a.log.1", "rotated\n", 2)
    folder.write("a.log", "new\n", 3)
    assert folder.read(4, 6) == ["rotated", "new"]


@pytest.mark.parametrize("is_data", [False, True])
@pytest.mark.parametrize("by_rename", [False, True])
@pytest.mark.parametrize("rows", [["1,a", "2,b"], ["2,b"]])
def test_the_last_row_of_a_replaced_file_is_read(
    folder: Folder, rows: list[str], by_rename: bool, is_data: bool
) -> None:
    folder.write("a.log", "\n".join(rows), 1)
    folder.start(is_data=is_data)
    lines = folder.read(2, 4)
    folder.write("a.log", "3,c\n4,d\n5,e\n", 5, by_rename=by_rename)
    lines += folder.read(6) if is_data else folder.read(6, 17)
    assert sorted(lines) == [*rows, "3,c", "4,d", "5,e"]


def test_a_held_last_line_is_not_sent_if_a_copy_completes_it(folder: Folder) -> None:
    folder.write("a.log", f"{FIRST}\nha", 1)
    folder.start()
    assert folder.read(2, 4) == [FIRST]
    folder.write("a.log.1", f"{FIRST}\nhalf\n", 5)
    folder.write("a.log", "new\n", 6)
    assert folder.read(7, 20, 90) == ["half", "new"]


@pytest.mark.parametrize("by_rename", [False, True])
def test_a_compressed_rotation_that_arrives_late_gives_its_last_lines(folder: Folder, by_rename: bool) -> None:
    folder.write("a.log", f"{FIRST}\n", 1)
    folder.start()
    assert folder.read(2) == [FIRST]
    folder.write("a.log", "new\n", 4, by_rename=by_rename)
    assert folder.read(5, 6, 7, 8) == ["new"]
    folder.write("a.log.1.gz", f"{FIRST}\nlast\n", 3)
    assert folder.read(*range(9, 20)) == ["last"]
    assert folder.follower is not None
    assert folder.follower.notices.left_out == {}
    assert folder.read(100, 200) == []


def test_the_rotation_of_another_folders_log_with_the_same_start_is_not_read(folder: Folder) -> None:
    folder.write("a.log", f"{FIRST}\n", 1)
    folder.start()
    assert folder.read(2) == [FIRST]
    (folder.path / "../other").mkdir()
    folder.write("../other/a.log.1.gz", f"{FIRST}\ntheirs\n", 3)
    folder.write("../other/a.log", "theirs too\n", 4)
    folder.write("a.log", "ours\n", 4, by_rename=True)
    folder.start()
    assert folder.read(5, 6, 7, 100) == ["ours"]


@pytest.mark.parametrize("rotation", ["a.log.1.gz", "old/a.log.1.gz"])
def test_equal_rotations_of_another_folders_missing_log_are_ignored(folder: Folder, rotation: str) -> None:
    for name in ("old", "../other"):
        (folder.path / name).mkdir()
    folder.write("a.log", f"{FIRST}\n", 1)
    folder.start()
    assert folder.read(3) == [FIRST]
    folder.write(rotation, f"{FIRST}\n", 1)
    for age, modified_s in ((3, 2), (2, 4), (1, 5)):
        folder.write(f"../other/a.log.{age}.gz", f"{FIRST}\n", modified_s)
    folder.write("a.log", f"{FIRST}\n", 6, by_rename=True)
    folder.start()
    assert folder.read(7, 8, 100) == [FIRST]
    assert folder.follower is not None
    assert folder.follower.notices.left_out == {}
