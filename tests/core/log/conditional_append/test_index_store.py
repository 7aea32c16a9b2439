"""How much of the log a start replays, and how large the saved index gets."""

from __future__ import annotations

import pytest

from moldau.core.log.conditional_append import index_store
from moldau.core.log.conditional_append.index_file import read_chunks
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.log.config import KEY_VERSION, LogConfig
from moldau.core.log.file_names import VERSIONS_FILE
from moldau.core.replication.append.conditional_log import ConditionalLog
from tests.support.log.log_rig import LogRig
from tests.support.log.versioned_batches import versioned_batch

CONFIG = LogConfig(append_condition=KEY_VERSION)


def conditional(rig: LogRig) -> ConditionalLog:
    return ConditionalLog(rig.log(config=CONFIG), 1, lambda work, done: rig.chores.submit(work, done))


def test_a_start_replays_what_was_written_since_the_last_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "ROUND_BYTES", 20_000)
    monkeypatch.setattr(index_store, "SPARE_ENTRIES", 100)
    rig = LogRig()
    appends, size, largest = conditional(rig), len(versioned_batch([("key-1", 100)])), 0
    for version in range(1, 401):
        for key in range(5):
            assert isinstance(appends.append(versioned_batch([(f"key-{key}", version)]), 1), int)
            rig.settle()
            largest = max(largest, len(rig.disk.read_file(file)) if rig.disk.exists(file := path(rig)) else 0)
    expected = appends.index.entries()
    assert len(expected) == 5
    assert largest < 10_000  # an entry a record would have taken 60 kB
    rig.kill()
    keeper = index_store.VersionIndexStore(log := rig.log(config=CONFIG), appends.index, rig.chores.submit)
    assert 0 < keeper.load() * size < 25_000
    assert conditional(rig).index.entries() == expected
    rig.disk.unlink(path(rig))
    assert index_store.VersionIndexStore(log, appends.index, rig.chores.submit).load() == 2000
    assert conditional(rig).index.entries() == expected


def test_compressed_records_make_a_slice_no_longer(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = LogRig()
    appends = conditional(rig)
    for number in range(4):
        claims = [("a", 100 * number + version) for version in range(1, 101)]
        assert appends.append(versioned_batch(claims, compression="gzip"), 1) == 100 * number
    rig.settle()
    monkeypatch.setattr(index_store, "SLICE_BYTES", 100 * index_store.RECORD_BYTES)
    keeper = index_store.VersionIndexStore(rig.log(), VersionIndex(0, 1), rig.chores.submit)
    assert [keeper.offset for _ in keeper.load_slices()] == [100, 200, 300, 400]


def path(rig: LogRig) -> str:
    return f"{rig.log().directory}/{VERSIONS_FILE}"


@pytest.mark.parametrize("window", [1, 300, 1 << 20])
def test_a_file_is_read_in_pieces(monkeypatch: pytest.MonkeyPatch, window: int) -> None:
    monkeypatch.setattr(index_store, "ROUND_KEYS", 1)
    monkeypatch.setattr(index_store, "CHUNK_KEYS", 3)
    monkeypatch.setattr(index_store, "WINDOW_BYTES", window)
    rig = LogRig()
    appends = conditional(rig)
    for number in range(20):
        assert appends.append(versioned_batch([(f"key-{number}", 1)]), 1) == number
        rig.settle()
    rig.kill()
    keeper = index_store.VersionIndexStore(rig.log(config=CONFIG), index := VersionIndex(), rig.chores.submit)
    assert keeper.load() <= 1
    assert index.entries() == appends.index.entries()


def test_a_file_that_cannot_be_written_is_written_later(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "ROUND_KEYS", 1)
    rig = LogRig()
    appends = conditional(rig)
    appends.append(versioned_batch([("a", 1)]), 1)
    rig.settle()
    rig.files.fail("open_write", OSError(28, "full"))
    appends.append(versioned_batch([("b", 1)]), 1)
    rig.chores.run()
    rig.files.heal()
    rig.settle()
    appends.append(versioned_batch([("c", 1)]), 1)
    rig.settle()
    expected = appends.index.entries()
    rig.kill()
    assert conditional(rig).index.entries() == expected


def test_what_was_saved_of_records_that_are_gone_never_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "ROUND_KEYS", 1)
    rig = LogRig()
    appends = conditional(rig)
    for version in (1, 2, 3, 4):
        appends.append(versioned_batch([("a", version)]), 1)
        rig.settle()
    saved = rig.disk.read_file(path(rig))
    rig.log().truncate_to(1)
    assert not rig.disk.exists(path(rig))
    # After a crash the disk may have the file, and not the records that it speaks of.
    rig.disk.write_file(path(rig), saved)
    appends = conditional(rig)
    known = list(read_chunks(rig.disk.read_file(path(rig)), 1 << 60))
    assert all(chunk.log_end <= 1 for chunk in known)
    for version in (2, 3):
        assert isinstance(appends.append(versioned_batch([("b", version - 1), ("a", version)]), 2), int)
        rig.settle()
    assert conditional(rig).index.entries() == appends.index.entries()


def test_a_log_that_moved_gets_a_file_where_it_is(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index_store, "CHUNK_KEYS", 1)
    rig = LogRig()
    appends = conditional(rig)
    appends.append(versioned_batch([("a", 1), ("b", 1)]), 1)
    rig.settle()
    rig.disk.make_directory("/other")
    monkeypatch.setattr(rig.log(), "directory", "/other")
    appends.append(versioned_batch([("a", 2)]), 1)
    rig.settle()
    chunks = list(read_chunks(rig.disk.read_file(f"/other/{VERSIONS_FILE}"), rig.log().end_offset))
    assert {key for chunk in chunks for key, _ in chunk.entries} == {b"a", b"b"}
