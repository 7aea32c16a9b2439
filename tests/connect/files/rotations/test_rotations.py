"""No line is lost or repeated under random rotation schemes, with the follower running or stopped."""

from __future__ import annotations

import gzip
import itertools
import os
import random
import shutil
from pathlib import Path

import pytest

from moldau.connect.files.file_system import OsLogFiles
from moldau.connect.files.following.follower import FileFollower
from moldau.connect.files.positions import FilePosition
from tests.support.apps.followers import follower_of
from tests.support.scale import seed_range

SCHEMES = (
    "app.log.{n}",
    "app.log.20260301-12{n:04}",
    "app-2026-03-01.{n}.log",
    "app_{n}.log",
    "app.log_old{n}",
    "archive/app.{n}.log",
    "../old/saved-{n}.txt",
)


def drain(follower: FileFollower, positions: dict[str, FilePosition], now_ms: int) -> list[str]:
    lines = []
    while blocks := follower.read(now_ms):
        for block in blocks:
            positions[block.generation] = block.position(now_ms)
            lines += block.texts()
    return lines


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("rotation_seeds", test=6, prove=5000))
def test_every_line_arrives_once_and_in_order(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    for name in ("logs/archive", "old", "links"):
        (tmp_path / name).mkdir(parents=True)
    log = tmp_path / "logs/app.log"
    scheme = rng.choice(SCHEMES)
    copies = rng.random() < 0.5
    compresses = rng.random() < 0.4
    most_files = rng.choice([1, 500])
    (tmp_path / "links/web.log").symlink_to(log)
    pattern = f"{tmp_path}/" + rng.choice(["logs/app.log", "links/*.log", "logs/*.log", "logs/*", "**/*"])
    written: list[str] = []
    positions: dict[str, FilePosition] = {}

    def write(now_s: int) -> None:
        lines = [f"line {len(written) + n} of the program that is followed" for n in range(rng.randint(1, 4))]
        written.extend(lines)
        for path, text in ((log, "\n".join(lines)), (log.with_name("app-errors.log"), "another program")):
            with path.open("a") as file:
                file.write(f"{text}\n")
            os.utime(path, (now_s, now_s))

    write(1)
    follower = follower_of(
        OsLogFiles(), named=[], folders=[], positions={}, patterns=[pattern], open_files_max=most_files
    )
    found = drain(follower, positions, 1500)
    for step in range(1, 16):
        now_s = 100 * step
        if rng.random() < 0.5:
            rotated = log.parent / scheme.format(n=step)
            if copies:
                shutil.copy2(log, rotated)
                os.truncate(log, 0)
            else:
                log.rename(rotated)
            if compresses:
                Path(f"{rotated}.gz").write_bytes(gzip.compress(rotated.read_bytes()))
                shutil.copystat(rotated, f"{rotated}.gz")
                rotated.unlink()
        write(now_s)
        if rng.random() < 0.3:
            follower.close()
            ran_ms = max(position.seen_ms for position in positions.values())
            follower = follower_of(
                OsLogFiles(), [], [], positions, patterns=[pattern], open_files_max=most_files, ran_ms=ran_ms
            )
        if rng.random() < 0.4 or step == 15:
            found += drain(follower, positions, now_s * 1000 + 500)
            if rng.random() < 0.5:  # idle for long enough to release descriptors
                found += drain(follower, positions, now_s * 1000 + 70_000)
    follower.close()
    others = found.count("another program")
    assert others == (0 if pattern.endswith(("app.log", "links/*.log")) else 16)
    assert [line for line in found if line != "another program"] == written, (
        pattern,
        scheme,
        copies,
        compresses,
        most_files,
    )


def run(folder: Path, pattern: str, positions: dict[str, FilePosition]) -> tuple[list[str], dict[str, str]]:
    follower = follower_of(OsLogFiles(), [], [], positions, patterns=[f"{folder}/{pattern}"], once=True)
    lines = drain(follower, positions, 1)
    follower.close()
    return lines, follower.notices.left_out


def test_numbered_files_with_equal_lines_are_not_rotations(tmp_path: Path) -> None:
    positions: dict[str, FilePosition] = {}
    for name in ("10.0.0.1", "10.0.0.2", "worker.1", "worker.2"):
        (tmp_path / name).write_text("started\n")
        assert run(tmp_path, "*", positions)[0] == ["started"]
    assert len({position.key for position in positions.values()}) == 4


def test_content_that_is_gone_is_reported(tmp_path: Path) -> None:
    positions: dict[str, FilePosition] = {}
    (tmp_path / "a.log").write_text("one\n")
    run(tmp_path, "*.log", positions)
    (tmp_path / "a.log").write_text("other\n")
    lines, left_out = run(tmp_path, "*.log", positions)
    assert (lines, list(left_out)) == (["other"], [f"{tmp_path}/a.log after byte 4"])


def test_nuls_after_a_truncation_are_skipped(tmp_path: Path) -> None:
    positions: dict[str, FilePosition] = {}
    with (tmp_path / "a.log").open("wb", buffering=0) as log:
        for text in ("x" * 9000, "a \0 in a line", "third"):
            os.truncate(log.name, 0)
            log.write(f"{text}\n".encode())
            assert [run(tmp_path, "*.log", positions)[0] for _ in range(2)] == [[text], []]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("rotation_seeds", test=4, prove=5000))
def test_files_that_rsync_replaces_give_each_line_once(tmp_path: Path, seed: int) -> None:
    rng, folder = random.Random(seed), tmp_path / "logs"  # a search also covers the folders beside it
    folder.mkdir()
    pattern = rng.choice(["app.log", "*.log", "*", None])
    rotates = rng.random() < 0.5
    remote = [b""]  # app.log, app.log.1, ...
    modified_ms = [0]  # rsync keeps these times
    written: list[str] = []
    found: list[str] = []
    positions: dict[str, FilePosition] = {}
    clock = itertools.count(1_000_000, 100)

    def start() -> FileFollower:
        folders, patterns = ([], [f"{folder}/{pattern}"]) if pattern else ([str(folder)], [])
        return follower_of(OsLogFiles(), [], folders, positions, patterns=patterns)

    def restart() -> None:
        nonlocal follower
        follower.close()
        follower = start()

    def sync(look: float) -> None:
        """In the order of the names. The last line of app.log may be incomplete."""
        for age, content in enumerate(remote):
            path = folder / (f"app.log.{age}" if age else "app.log")
            if path.exists() and path.read_bytes() == content:
                continue
            temporary = path.with_name(f".{path.name}.Xy{rng.randrange(10_000):04}")
            temporary.write_bytes(content)
            os.utime(temporary, ns=(modified_ms[age] * 10**6,) * 2)
            if rng.random() < look:
                found.extend(drain(follower, positions, next(clock)))
            if rng.random() < look / 5:
                restart()
            temporary.rename(path)

    def write(count: int) -> None:
        for _ in range(count):
            written.append(f"line {len(written)} of the program that is followed")
            remote[0] += f"{written[-1]}\n".encode()
            modified_ms[0] = next(clock)

    follower = start()
    for _ in range(12):
        write(rng.randint(1, 3))
        while rotates and found and rng.random() < 0.3:
            remote.insert(0, b"")
            modified_ms.insert(0, 0)
            write(rng.randint(1, 2))
        whole = remote[0]
        remote[0] = remote[0][: rng.choice([None, -5])]
        sync(look=0.3)
        remote[0] = whole
        if rng.random() < 0.2:
            restart()
        found += drain(follower, positions, next(clock))
    write(1)
    sync(look=0)
    for delay_ms in (0, 70_000, 71_000):
        found += drain(follower, positions, next(clock) + delay_ms)
    follower.close()
    assert (sorted(found) == sorted(written)) if rotates else found == written, pattern
    assert {position.key for position in positions.values()} == {f"{folder}/app.log"}


def test_a_rotated_copy_that_arrives_after_the_new_file_gives_its_last_lines(tmp_path: Path) -> None:
    log = tmp_path / "logs/app.log"
    first = "the first line of the program that is followed\n"
    log.parent.mkdir()
    log.write_text(first)
    follower = follower_of(OsLogFiles(), [str(log)], [], {})
    assert len(drain(follower, {}, 1000)) == 1
    log.with_name("new").write_text("new\n")
    log.with_name("new").rename(log)
    assert drain(follower, {}, 2000) == ["new"]
    log.with_name("app.log.1").write_text(f"{first}last\n")
    assert drain(follower, {}, 70_000) + drain(follower, {}, 71_000) == ["last"]
    follower.close()


@pytest.mark.parametrize("pattern", ["app.log", "*"])
@pytest.mark.parametrize("content", ["", "the ", "the first li"])
def test_a_file_without_a_whole_line_is_continued_in_its_rotated_copy(
    tmp_path: Path, content: str, pattern: str
) -> None:
    folder = tmp_path / "logs"
    folder.mkdir()

    def deliver(name: str, text: str, modified_s: int) -> None:
        (tmp_path / "new").write_text(text)
        os.utime(tmp_path / "new", (modified_s, modified_s))
        (tmp_path / "new").rename(folder / name)

    deliver("app.log", content, 1)
    follower = follower_of(OsLogFiles(), named=[], folders=[], positions={}, patterns=[f"{folder}/{pattern}"])
    assert drain(follower, {}, 10_000) == []
    deliver("app.log", "the new\n", 3)
    assert drain(follower, {}, 11_000) == ["the new"]
    deliver("app.log.1", "the first line\nlast\n", 2)
    lines = [line for now_ms in (12_000, 80_000, 81_000, 150_000) for line in drain(follower, {}, now_ms)]
    follower.close()
    assert lines == ["the first line", "last"]


class TruncatingFiles(OsLogFiles):
    """Truncates the log just before a given read, as logrotate may while a scan runs."""

    log: Path
    reads_left = -1

    def pread(self, handle: int, size: int, position: int) -> bytes:
        self.reads_left -= 1
        if self.reads_left == 0:
            os.truncate(self.log, 0)
        return super().pread(handle, size, position)


@pytest.mark.parametrize("reads", range(1, 22))
def test_a_truncation_during_a_scan_repeats_no_line(tmp_path: Path, reads: int) -> None:
    files = TruncatingFiles()
    log = tmp_path / "app.log"
    first = "the first line of the program that is followed"
    log.write_text(f"{first}\n")
    follower = follower_of(files, [], [str(tmp_path)], {})
    lines = drain(follower, {}, 1000)
    with log.open("a") as file:
        file.write("second\n")
    shutil.copy(log, tmp_path / "app.log.1")
    files.log = log
    files.reads_left = reads
    lines += drain(follower, {}, 2000)
    files.reads_left = -1
    log.write_text("third\n")
    lines += drain(follower, {}, 3000)
    follower.close()
    assert lines == [first, "second", "third"]


@pytest.mark.parametrize("pattern", ["app.log", "*"])
def test_a_copy_beside_its_finished_gzip_file_is_read_once(tmp_path: Path, pattern: str) -> None:
    log = tmp_path / "app.log"
    first = "the first line of the program that is followed"
    log.write_text(f"{first}\n")
    follower = follower_of(OsLogFiles(), named=[], folders=[], positions={}, patterns=[f"{tmp_path}/{pattern}"])
    lines = drain(follower, {}, 1000)
    content = f"{first}\nsecond\n".encode()
    (tmp_path / "app.log.1").write_bytes(content)
    (tmp_path / "app.log.1.gz").write_bytes(gzip.compress(content))
    os.utime(tmp_path / "app.log.1.gz", (2, 2))
    os.utime(tmp_path / "app.log.1", (3, 3))
    log.write_text("third\n")
    lines += drain(follower, {}, 4000)
    (tmp_path / "app.log.1").unlink()
    lines += drain(follower, {}, 6000)
    follower.close()
    assert lines == [first, "second", "third"]


def test_unread_rotations_in_the_folder_of_a_later_month_are_read(tmp_path: Path) -> None:
    folder = tmp_path / "logs"
    positions = dict[str, FilePosition]()
    first = "the first line of the program that is followed"
    folder.mkdir()
    (folder / "app.log").write_text(f"{first}\n")
    assert run(folder, "app.log", positions)[0] == [first]
    archives = {"2025-12": "before the first start\n", "2026-01": f"{first}\nsecond\n", "2026-02": "third\n"}
    for modified_s, (month, text) in enumerate(archives.items(), 1):
        (folder / month).mkdir()
        (path := folder / month / "app-1.log.gz").write_bytes(gzip.compress(text.encode()))
        os.utime(path, (modified_s, modified_s))
    (folder / "app.log").write_text("fourth\n")
    assert [run(folder, "app.log", positions)[0] for _ in range(2)] == [["second", "third", "fourth"], []]
