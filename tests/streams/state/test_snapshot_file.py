"""A snapshot comes back as it was, or not at all: a crash at any step leaves the old or the new one whole."""

from __future__ import annotations

import errno

import msgspec
import polars as pl
import pytest

from moldau.streams.state import snapshot_file
from moldau.streams.state.snapshot_file import CorruptStateSnapshot, SnapshotFileHeader, load, pieces, save
from tests.support.faults.memory_files import MemoryFiles

PATH = "/state/t-0.snapshot"
OLD, NEW = (
    SnapshotFileHeader(topic="t", partition=0, topic_id=b"i" * 16, offset=offset, shape="shape", times=b"", taken_ms=1)
    for offset in (5, 9)
)


def frame(*numbers: int) -> pl.DataFrame:
    rows = [(number, None if number % 2 else f"ü{number}") for number in numbers]
    return pl.DataFrame(rows, schema={"\0window": pl.Int64, "key": pl.String}, orient="row")


def files_with_old() -> MemoryFiles:
    files = MemoryFiles()
    files.make_directory("/state")
    files.sync_directory("/")
    save(files, PATH, OLD, [frame(1, 2)])
    return files


def read(files: MemoryFiles) -> tuple[int, list[int]]:
    header, frames = load(files, PATH)
    return header.offset, [number for each in frames for number in each["\0window"]]


def test_a_snapshot_round_trips_its_header_and_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_file, "_BLOCK_BYTES", 100)
    files = files_with_old()
    frames = [frame(), frame(1), frame(2, 3), frame(*range(4, 100))]
    save(files, PATH, NEW, frames)
    header, found = load(files, PATH)
    assert header == NEW
    assert pl.concat(found).sort("\0window").equals(pl.concat(frames))
    assert len(list(pieces(frames))) > 10
    assert files.list("/state") == ["t-0.snapshot"]
    assert files.open_handles() == []


class Crash(Exception):
    """The process or the machine ends here."""


class Crashing(MemoryFiles):
    """Ends at the given call."""

    def __init__(self, at: int) -> None:
        super().__init__()
        self.left = -1
        self.at = at

    def step(self) -> None:
        self.left -= 1
        if self.left == 0:
            raise Crash

    def pwrite(self, handle, data, position):  # type: ignore[no-untyped-def]
        self.step()
        return super().pwrite(handle, data, position)

    def sync_data(self, handle: int) -> None:
        self.step()
        super().sync_data(handle)

    def rename(self, source: str, target: str) -> None:
        self.step()
        super().rename(source, target)

    def sync_directory(self, path: str) -> None:
        self.step()
        super().sync_directory(path)

    def unlink(self, path: str) -> None:
        if self.left > 0:  # nobody tidies up after a crash
            super().unlink(path)


@pytest.mark.parametrize("power_loss", [None, 1, 2, 3])
def test_a_crash_at_any_step_leaves_the_old_or_the_new_snapshot(power_loss: int | None) -> None:
    seen = set()
    for at in range(1, 40):
        files = Crashing(at)
        files.make_directory("/state")
        files.sync_directory("/")
        save(files, PATH, OLD, [frame(1, 2)])
        files.left = at
        try:
            save(files, PATH, NEW, [frame(3)])
            done = True
        except Crash:
            done = False
        files.crash(power_loss) if power_loss is not None else files.kill()
        found = read(files)
        assert found in ([(9, [3])] if done else [(5, [1, 2]), (9, [3])])
        seen.add(found[0])
        if done:
            break
    assert len(seen) == 2


def test_a_full_disk_keeps_the_old_one() -> None:
    files = files_with_old()
    files.capacity = 2 * len(files.read_file(PATH)) - 10
    with pytest.raises(OSError) as caught:
        save(files, PATH, NEW, [frame(1, 2)])
    assert caught.value.errno == errno.ENOSPC
    assert read(files) == (5, [1, 2])
    assert files.list("/state") == ["t-0.snapshot"]


def test_every_damaged_byte_is_noticed() -> None:
    files = files_with_old()
    whole = files.read_file(PATH)
    for at in range(len(whole)):
        files.write_file(PATH, whole[:at] + bytes([whole[at] ^ 0x41]) + whole[at + 1 :])
        with pytest.raises(CorruptStateSnapshot):
            read(files)
    for length in range(len(whole)):
        files.write_file(PATH, whole[:length])
        with pytest.raises(CorruptStateSnapshot):
            read(files)


@pytest.mark.parametrize("added", [{}, {"last_record": "00112233aabbccdd"}, {"last_record": "00", "epoch": 7}])
def test_headers_with_and_without_a_fingerprint_are_read(added: dict[str, str]) -> None:
    stored = {"topic": "t", "partition": 0, "topic_id": b"i" * 16, "offset": 5, "shape": "shape", "times": b""}
    header = snapshot_file._header.decode(msgspec.msgpack.encode({**stored, "taken_ms": 1, **added}))
    assert header == msgspec.structs.replace(OLD, **added)
