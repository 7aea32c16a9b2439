"""The file follower: no line lost, none doubled, whatever happens to the files and to the follower."""

from __future__ import annotations

import errno
import gzip
import os
import zlib
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.connect.files.file_system import FileStat, OsLogFiles
from moldau.connect.files.following import follower as follow
from moldau.connect.files.following import line_reader
from moldau.connect.files.following.follow_context import MAX_LINE_BYTES
from moldau.connect.files.following.follower import FileFollower
from moldau.connect.files.positions import FilePosition, LineBlock, position_header, position_of
from tests.support.apps.followers import follower_of
from tests.support.call_counter import calls_in
from tests.support.scale import amount, prove_after_first


class MemoryFiles:
    """A file system in memory: names in one folder, inodes with bytes, a clock that the test moves."""

    def __init__(self) -> None:
        self.now_ms = 1_000_000
        self.names: dict[str, int] = {}
        self.inodes: dict[int, bytearray] = {}
        self.modified: dict[int, int] = {}
        self._next = 100
        self._handles: dict[int, int] = {}

    # What a writer or logrotate does.

    def create(self, path: str) -> int:
        self._next += 1
        self.inodes[self._next] = bytearray()
        self.names[path] = self._next
        self.modified[self._next] = self.now_ms
        return self._next

    def append(self, inode: int, data: bytes) -> None:
        self.inodes[inode] += data
        self.modified[inode] = self.now_ms

    def rename(self, source: str, target: str) -> None:
        self.names[target] = self.names.pop(source)

    def copy(self, source: str, target: str) -> None:
        self.append(self.create(target), bytes(self.inodes[self.names[source]]))

    def compress(self, path: str) -> None:
        """As gzip does it: another file with the same time, and the first is gone."""
        inode = self.names.pop(path)
        self.append(self.create(f"{path}.gz"), gzip.compress(bytes(self.inodes[inode])))
        self.modified[self.names[f"{path}.gz"]] = self.modified[inode]

    def truncate(self, path: str) -> None:
        del self.inodes[self.names[path]][:]
        self.modified[self.names[path]] = self.now_ms

    # What a follower does.

    def list(self, path: str) -> list[str]:
        return sorted(os.path.basename(name) for name in self.names if os.path.dirname(name) == path)

    def stat(self, path: str) -> FileStat:
        if path in self.names:
            return self._stat(self.names[path])
        if any(name.startswith(path + "/") for name in self.names):
            return FileStat(device=1, inode=1, size=0, modified_ns=0, kind="directory")
        raise OSError(errno.ENOENT, "No such file or directory")

    def open(self, path: str) -> int:
        inode = self.names[path]
        handle = max(self._handles, default=2) + 1
        self._handles[handle] = inode
        return handle

    def fstat(self, handle: int) -> FileStat:
        return self._stat(self._handles[handle])

    def pread(self, handle: int, size: int, position: int) -> bytes:
        return bytes(self.inodes[self._handles[handle]][position : position + size])

    def close(self, handle: int) -> None:
        del self._handles[handle]

    def _stat(self, inode: int) -> FileStat:
        return FileStat(7, inode, len(self.inodes[inode]), self.modified[inode] * 1_000_000, "file")


class Topic:
    """Where chunks are written down; what was on its way when the follower was killed may be lost."""

    def __init__(self) -> None:
        self.records: list[tuple[str, bytes, bytes, int]] = []
        self._on_the_way: list[tuple[str, bytes, bytes, int]] = []

    def send(self, chunks: list[LineBlock], now_ms: int) -> None:
        for chunk in chunks:
            for text, start, end in chunk.lines():
                self._on_the_way.append((chunk.key, text, position_header(chunk.generation, start, end), now_ms))

    def arrive(self, count: int | None = None) -> None:
        count = len(self._on_the_way) if count is None else count
        self.records += self._on_the_way[:count]
        del self._on_the_way[:count]

    def lose(self) -> None:
        self._on_the_way.clear()

    @property
    def waiting(self) -> int:
        return len(self._on_the_way)

    def positions(self) -> dict[str, FilePosition]:
        found: dict[str, FilePosition] = {}
        for key, text, header, seen_ms in self.records:
            known = position_of(key, text, header, seen_ms)
            assert known is not None
            found.pop(known[0], None)
            found[known[0]] = known[1]
        return found

    def texts(self) -> list[bytes]:
        return [text for _, text, _, _ in self.records]


LOG = "/log/app.log"


class Log:
    """A writer and a rotation, moved step by step."""

    def __init__(self, files: MemoryFiles, path: str) -> None:
        self.files = files
        self.path = path
        self.inode = files.create(path)
        self.written: list[bytes] = []
        self.half = b""
        self.rotated = 0
        self.line(1)

    def line(self, count: int) -> None:
        for _ in range(count):
            self.finish_line()
            text = b"line %06d of %s" % (len(self.written), self.path.encode())
            self.files.append(self.inode, text + b"\n")
            self.written.append(text)

    def half_line(self) -> None:
        if not self.half:
            self.half = b"line %06d of %s in two" % (len(self.written), self.path.encode())
            self.files.append(self.inode, self.half)

    def finish_line(self) -> None:
        if self.half:
            self.files.append(self.inode, b" parts\n")
            self.written.append(self.half + b" parts")
            self.half = b""

    def shift(self) -> None:
        """Make room for a new app.log.1. What is gone for good must have been read, or nobody could."""
        self.rotated += 1
        for number in range(self.rotated - 1, 0, -1):
            for end in ("", ".gz"):
                if f"{self.path}.{number}{end}" in self.files.names:
                    self.files.rename(f"{self.path}.{number}{end}", f"{self.path}.{number + 1}{end}")

    def compress(self, number: int) -> None:
        """Compress a rotated file, if it is there and nobody writes to it any more."""
        if f"{self.path}.{number}" in self.files.names:
            self.files.compress(f"{self.path}.{number}")

    def rotate_by_rename(self) -> None:
        """The writer goes on in the old file until its next line."""
        self.shift()
        self.files.rename(self.path, f"{self.path}.1")
        created = self.files.create(self.path)
        self.finish_line()
        self.inode = created

    def rotate_by_copy(self, between: Callable[[], None]) -> None:
        self.finish_line()
        self.shift()
        self.files.copy(self.path, f"{self.path}.1")
        between()
        self.files.truncate(self.path)


class World:
    """Two logs, a follower and a topic."""

    def __init__(self, *, folder: bool) -> None:
        self.files = MemoryFiles()
        self.topic = Topic()
        self.folder = folder
        self.logs = [Log(self.files, path) for path in (LOG, "/log/other.log")]
        self.start()
        self.poll()
        self.topic.arrive()

    def start(self) -> None:
        named, folders = ([], ["/log"]) if self.folder else ([log.path for log in self.logs], [])
        self.follower = follower_of(self.files, named, folders, self.topic.positions())

    def kill(self, arrived: int) -> None:
        self.topic.arrive(arrived)
        self.topic.lose()
        self.start()

    def poll(self) -> None:
        self.files.now_ms += 10
        self.topic.send(self.follower.read(self.files.now_ms), self.files.now_ms)
        self.files.now_ms += 10

    def settle(self) -> None:
        for log in self.logs:
            log.finish_line()
        quiet = 0
        while quiet < 3:
            sent = len(self.topic.records) + self.topic.waiting
            self.poll()
            quiet = quiet + 1 if len(self.topic.records) + self.topic.waiting == sent else 0
        self.topic.arrive()


STEPS = st.lists(
    st.tuples(
        st.integers(0, 1),
        st.one_of(
            st.tuples(st.just("line"), st.integers(1, 4)),
            st.tuples(st.just("half"), st.just(0)),
            st.tuples(st.just("finish"), st.just(0)),
            st.tuples(st.just("rename"), st.just(0)),
            st.tuples(st.just("copy"), st.integers(0, 1)),
            st.tuples(st.just("compress"), st.integers(1, 3)),
            st.tuples(st.just("poll"), st.just(0)),
            st.tuples(st.just("arrive"), st.integers(0, 5)),
            st.tuples(st.just("kill"), st.integers(0, 5)),
        ),
    ),
    max_size=40,
)


@pytest.mark.slow
@pytest.mark.parametrize("piece", [line_reader._READ_BYTES, 100])  # with 100, most files have more after a poll
@given(folder=st.booleans(), steps=STEPS)
@settings(max_examples=amount("examples", test=15, prove=1000), deadline=None)
def test_every_line_comes_out_once(piece: int, folder: bool, steps: list[tuple[int, tuple[str, int]]]) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(line_reader, "_READ_BYTES", piece)
        check_lines(folder, steps)


def check_lines(folder: bool, steps: list[tuple[int, tuple[str, int]]]) -> None:
    world = World(folder=folder)
    for which, (step, number) in steps:
        log = world.logs[which]
        if step == "line":
            log.line(number)
        elif step == "half":
            log.half_line()
        elif step == "finish":
            log.finish_line()
        elif step == "rename":
            log.rotate_by_rename()
        elif step == "copy":
            log.rotate_by_copy(world.poll if number else lambda: None)
        elif step == "compress":
            log.compress(number)
        elif step == "poll":
            world.poll()
        elif step == "arrive":
            world.topic.arrive(number)
        else:
            world.kill(number)
    world.settle()
    assert Counter(world.topic.texts()) == Counter(text for log in world.logs for text in log.written)


def texts(chunks: list[LineBlock]) -> list[bytes]:
    return [text for chunk in chunks for text, _, _ in chunk.lines()]


def drained(follower: FileFollower, now_ms: int = 1) -> list[bytes]:
    found: list[bytes] = []
    while chunks := follower.read(now_ms):
        found += texts(chunks)
    return found


def test_once_reads_what_was_there_and_no_further(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(b"one\ntwo\n" * 50_000 + b"half")
    follower = follower_of(OsLogFiles(), [str(log)], [], {}, once=True)
    found = texts(follower.read(1))
    with log.open("ab") as file:
        file.write(b" and more\nlater\n")
    found += drained(follower)
    assert found == [b"one", b"two"] * 50_000
    follower.close()


def test_once_hands_out_a_last_line_without_a_newline() -> None:
    files = MemoryFiles()
    files.append(files.create(LOG), b"INFO one\nERROR two")
    assert drained(follower_of(files, [LOG], [], {}, once=True)) == [b"INFO one", b"ERROR two"]


@given(
    st.lists(st.lists(st.sampled_from([b"", b"a", b"bc", b"d" * 5000]), min_size=1, max_size=4), max_size=5),
    st.sampled_from([b"\n", b"\r\n"]),
)
def test_runs_with_once_go_on_behind_a_last_line_without_a_newline(runs: list[list[bytes]], line_end: bytes) -> None:
    """Each run finds some lines more, the last without its end, which comes before the next ones."""
    files = MemoryFiles()
    topic = Topic()
    inode = files.create(LOG)
    files.append(inode, b"\xef\xbb\xbffirst")
    for lines in ([], *runs):
        files.append(inode, b"".join(line_end + line for line in lines))
        follower = follower_of(files, [LOG], [], topic.positions(), once=True)
        while chunks := follower.read(1):
            topic.send(chunks, 1)
        topic.arrive()
        follower.close()
    # An empty last line without its end is nothing yet, and one with its end only when the next run finds that.
    written = [b"first", *(line for lines in runs for line in lines)]
    assert [text for text in topic.texts() if text] == [line for line in written if line]


def test_a_last_line_that_goes_on_later_gives_its_rest() -> None:
    files = MemoryFiles()
    topic = Topic()
    inode = files.create(LOG)
    for written, found in ((b"one\ntw", [b"one", b"tw"]), (b"o\nthree\n", [b"o", b"three"]), (b"", [])):
        files.append(inode, written)
        follower = follower_of(files, [LOG], [], topic.positions(), once=True)
        chunks = [chunk for _ in range(3) for chunk in follower.read(1)]
        topic.send(chunks, 1)
        topic.arrive()
        assert texts(chunks) == found


def test_the_last_line_of_a_file_that_lies_still_waits_a_minute() -> None:
    files = MemoryFiles()
    inode = files.create(LOG)
    files.append(inode, b"one\ntwo")
    follower = follower_of(files, [LOG], [], {})
    assert [texts(follower.read(now_ms)) for now_ms in (1, 50_000, 70_000, 200_000)] == [[b"one"], [], [b"two"], []]
    files.append(inode, b"\nthree\n")
    assert texts(follower.read(200_001)) == [b"three"]


def test_positions_say_which_bytes_a_line_takes_up() -> None:
    files = MemoryFiles()
    content = b"a\n\nbcd\r\n"
    files.append(files.create(LOG), content)
    (chunk,) = follower_of(files, [LOG], [], {}).read(1)
    assert chunk.key == LOG
    assert chunk.lines() == [(b"a", 0, 2), (b"", 2, 3), (b"bcd", 3, 8)]
    assert chunk.generation == f"7-65-8-{zlib.crc32(content):08x}"


def test_a_line_that_is_too_long_comes_in_pieces_and_goes_on_after_a_restart() -> None:
    files = MemoryFiles()
    topic = Topic()
    inode = files.create(LOG)
    files.append(inode, b"x" * (MAX_LINE_BYTES + 7))
    first = follower_of(files, [LOG], [], {})
    topic.send(first.read(1), 1)
    topic.arrive()
    assert topic.texts() == [b"x" * MAX_LINE_BYTES]
    files.append(inode, b"end\nnext\n")
    assert drained(follower_of(files, [LOG], [], topic.positions())) == [b"x" * 7 + b"end", b"next"]


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["utf-8", "gb18030", "utf-16-le"])
def test_no_piece_of_a_line_ends_within_a_character(encoding: str) -> None:
    files = MemoryFiles()
    text = "x" + "\U0001f40d\u00e4" * (MAX_LINE_BYTES // 4)
    files.append(files.create(LOG), f"{text}\n".encode(encoding))
    follower = follower_of(files, [LOG], [], {}, encoding=encoding)
    found = []
    while blocks := follower.read(1):
        found += [line for block in blocks for line in block.texts()]
    assert len(found) > 1
    assert "".join(found) == text


def test_a_last_line_that_lies_still_does_not_end_within_a_character() -> None:
    files = MemoryFiles()
    inode = files.create(LOG)
    files.append(inode, b"caf\xc3")
    follower = follower_of(files, [LOG], [], {}, encoding="utf-8")
    assert follower.read(1) == []
    assert [block.texts() for block in follower.read(60_001)] == [["caf"]]
    files.append(inode, b"\xa9s\n")
    assert [block.texts() for block in follower.read(60_002)] == [["\u00e9s"]]
    files.append(inode, b"\xe4")  # in another encoding: it has no end
    assert [block.texts() for block in (*follower.read(60_003), *follower.read(200_000))] == [["\\xe4"]]


def test_older_files_beside_a_named_one_are_not_its_history() -> None:
    files = MemoryFiles()
    files.append(files.create(LOG), b"new\n")
    files.append(files.create(f"{LOG}.1"), b"old\n")
    topic = Topic()
    topic.send(follower_of(files, [LOG], [], {}).read(files.now_ms), files.now_ms)
    topic.arrive()
    assert topic.texts() == [b"new"]
    assert drained(follower_of(files, [LOG], [], topic.positions())) == []


def test_a_folder_gives_a_files_history_under_its_own_name() -> None:
    files = MemoryFiles()
    for path, data in ((f"{LOG}.1", b"first\n"), (LOG, b"second\n"), ("/log/other.log.1", b"third\n")):
        files.append(files.create(path), data)
    chunks = follower_of(files, [], ["/log"], {}).read(1)
    assert {(chunk.key, *texts([chunk])) for chunk in chunks} == {
        (LOG, b"first"),
        (LOG, b"second"),
        ("/log/other.log", b"third"),
    }


@pytest.mark.slow
@pytest.mark.parametrize("folder", prove_after_first([True, False]))
def test_the_rest_of_a_rotated_file_comes_before_the_new_one(folder: bool) -> None:
    files = MemoryFiles()
    topic = Topic()
    old = files.create(LOG)
    files.append(old, b"0\n")
    named, folders = ([], ["/log"]) if folder else ([LOG], [])
    topic.send(follower_of(files, named, folders, {}).read(1), 1)
    topic.arrive()
    lines = [b"%07d" % number for number in range(1, 200_000)]
    files.append(old, b"\n".join(lines) + b"\n")
    files.rename(LOG, f"{LOG}.1")
    files.append(files.create(LOG), b"new\n")
    assert drained(follower_of(files, named, folders, topic.positions()), 2) == [*lines, b"new"]


@pytest.mark.slow
def test_a_file_that_waits_for_its_predecessor_is_not_treated_as_idle() -> None:
    files = MemoryFiles()
    lines = [b"%0799d" % number for number in range(3000)]
    files.append(files.create(f"{LOG}.1"), b"\n".join(lines) + b"\n")
    files.append(files.create(LOG), b"new\nnewer\n")
    follower = follower_of(files, [], ["/log"], {})
    found = [text for minute in range(1, 40) for text in texts(follower.read(files.now_ms + minute * 61_000))]
    assert found == [*lines, b"new", b"newer"]


def test_equal_files_with_different_names_are_both_read() -> None:
    files = MemoryFiles()
    for path in ("/log/a.log", "/log/b.log"):
        files.append(files.create(path), b"same\n" * 3)
    topic = Topic()
    topic.send(follower_of(files, [], ["/log"], {}).read(1), 1)
    topic.arrive()
    assert len(topic.texts()) == 6
    assert drained(follower_of(files, [], ["/log"], topic.positions())) == []


def test_compressed_and_binary_files_are_skipped_with_a_reason() -> None:
    files = MemoryFiles()
    files.append(files.create("/log/a.gz"), b"whatever")
    files.append(files.create("/log/b"), b"\x1f\x8b\x08rest")
    files.append(files.create("/log/wtmp"), b"\0\0\1")
    files.append(files.create("/log/good"), b"text\n")
    files.append(files.create("/log/windows"), "\ufefftext\n".encode("utf-16-le"))
    follower = follower_of(files, [], ["/log"], {})
    assert drained(follower) == [b"text", b"text"]
    assert follower.notices.left_out == {
        "/log/a.gz": "compressed",
        "/log/b": "compressed",
        "/log/wtmp": "binary",
    }
    files.rename("/log/wtmp", "/log/gone")
    files.append(files.create("/log/wtmp"), b"now text\n")
    assert drained(follower) == [b"now text"]


def test_the_last_line_of_a_file_that_was_rotated_away_waits_a_minute() -> None:
    files = MemoryFiles()
    files.append(files.create(LOG), b"whole\nhalf")
    follower = follower_of(files, [LOG], [], {})
    assert texts(follower.read(1)) == [b"whole"]
    files.rename(LOG, "/log/elsewhere")
    assert follower.read(50_000) == []
    assert texts(follower.read(70_000)) == [b"half"]
    assert follower.read(200_000) == []


def test_files_in_an_excluded_folder_are_not_followed(tmp_path: Path) -> None:
    inside = tmp_path / "data" / "topic-0"
    inside.mkdir(parents=True)
    (inside / "0.log").write_text("no\n")
    (tmp_path / "yes.log").write_text("yes\n")
    (tmp_path / "loop").symlink_to(tmp_path)
    follower = follower_of(OsLogFiles(), [], [str(tmp_path)], {}, excluded_folders=(f"{tmp_path}/data/",))
    assert drained(follower) == [b"yes"]
    follower.close()


def test_a_file_that_may_not_be_read_is_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    files = MemoryFiles()
    files.append(files.create(LOG), b"x\n")

    def refuse(path: str) -> int:
        raise OSError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(files, "open", refuse)
    follower = follower_of(files, [LOG, "/log/absent"], [], {})
    assert follower.read(1) == []
    assert follower.notices.left_out == {LOG: "Permission denied", "/log/absent": "No such file or directory"}


def test_most_generations_of_a_family_are_forgotten_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "MAX_GENERATIONS", 3)
    positions = {f"1-{n}-0-0": FilePosition(LOG, start=0, end=1, check=0, seen_ms=n) for n in range(5)}
    follower = follower_of(MemoryFiles(), [], [], positions)
    assert follower.generations.take_forgotten(()) == [(LOG, "1-0-0-0"), (LOG, "1-1-0-0")]


def many_files(files: MemoryFiles, count: int) -> list[str]:
    """Logs with two rotated ones each, in one folder."""
    paths = [f"/log/{name:04}.log" for name in range(count)]
    for path in paths:
        for suffix in (".2", ".1", ""):
            files.append(files.create(path + suffix), b"of %s\n" % (path + suffix).encode())
    return paths


@pytest.mark.slow
def test_a_restart_finds_each_of_many_files_without_asking_for_all_others() -> None:
    def restarted(count: int) -> int:
        files = MemoryFiles()
        topic = Topic()
        many_files(files, count)
        topic.send(follower_of(files, [], ["/log"], {}).read(1), 1)
        topic.arrive()
        again = follower_of(files, [], ["/log"], topic.positions())
        calls = calls_in(lambda: again.read(2))
        assert len(topic.texts()) == 3 * count
        assert again.is_scan_unproductive  # it follows them all
        return calls

    assert restarted(160) < 3 * restarted(80)


def test_a_rotation_opens_the_history_of_its_own_file_only(monkeypatch: pytest.MonkeyPatch) -> None:
    files = MemoryFiles()
    paths = many_files(files, 50)
    follower = follower_of(files, paths, [], {})
    drained(follower, files.now_ms)
    opened = []
    open_file = files.open
    monkeypatch.setattr(files, "open", lambda path: opened.append(path) or open_file(path))
    files.rename(paths[7], f"{paths[7]}.0")
    files.append(files.create(paths[7]), b"new\n")
    files.now_ms += 10
    assert texts(follower.read(files.now_ms)) == [b"new"]
    assert {path[: len(paths[7])] for path in opened} == {paths[7]}


@pytest.mark.slow
def test_files_that_have_nothing_new_are_not_looked_at_for_each_piece_of_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    files = MemoryFiles()
    names = [f"/log/{number:04}.log" for number in range(1000)]
    for name in names:
        files.append(files.create(name), b"quiet\n")
    follower = follower_of(files, names, [], {}, open_files_max=1000)
    drained(follower)
    lines = [b"%0799d" % number for number in range(4000)]
    files.append(files.names[names[0]], b"\n".join(lines) + b"\n")
    looks = []
    stat = files.stat
    monkeypatch.setattr(files, "stat", lambda path: looks.append(path) or stat(path))
    assert texts(follower.read(2)) + drained(follower, 3) == lines
    assert len(looks) <= 3 * len(names)


def test_a_file_that_is_cut_while_it_has_more_is_read_from_its_first_byte() -> None:
    files = MemoryFiles()
    names = [f"/log/{number:04}.log" for number in range(100)]
    for name in names:
        files.append(files.create(name), b"%s\n" % name.encode() * 2)
    follower = follower_of(files, names, [], {})
    drained(follower)
    files.append(files.names[names[0]], b"old\n" * 100_000)
    assert set(texts(follower.read(2))) == {b"old"}
    files.now_ms += 10
    files.truncate(names[0])
    files.append(files.names[names[0]], b"new\n" * 200_000)
    assert drained(follower, 3) == [b"new"] * 200_000


def test_files_with_names_of_their_own_are_forgotten_a_week_after_they_are_gone() -> None:
    files = MemoryFiles()
    hour_ms = 3_600_000
    follower = follower_of(files, [], ["/log"], {})
    files.append(files.create(LOG), b"stays\n")
    for number in range(20):
        path = f"/log/container-{number:x}a.log"
        files.append(files.create(path), b"%d\n" % number)
        files.append(files.create(f"/log/{number}.xz"), b"")
        assert f"{number}".encode() in texts(follower.read(files.now_ms))
        del files.names[path], files.names[f"/log/{number}.xz"]
        files.now_ms += hour_ms
    for _ in range(7 * 24 - 21):
        assert follower.read(files.now_ms) == []
        files.now_ms += hour_ms
    assert not follower.generations.take_forgotten(())
    for _ in range(25):
        assert follower.read(files.now_ms) == []
        files.now_ms += hour_ms
    assert {key for key, _ in follower.generations.take_forgotten(())} == {
        f"/log/container-{number:x}a.log" for number in range(20)
    }
    assert follower.notices.left_out == {}
