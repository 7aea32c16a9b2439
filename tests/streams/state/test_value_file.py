"""A packed store beyond its budget keeps its keys in memory, and its values in a file."""

import errno
import os
import random
import zlib

import pytest

from moldau.streams.columnar.binary import binary, spans_of
from moldau.streams.errors import SpillCorrupt, SpillFailed
from moldau.streams.state import checksums, packed_entries, packed_map, value_file
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import LoadedSnapshot
from tests.support.scale import seed_range

KEYS = [b"%d" % number for number in range(600)]
ROOM_BYTES = 60_000  # enough for the keys, and for a part of the values


@pytest.fixture
def budget(tmp_path, monkeypatch):
    monkeypatch.setattr(packed_map, "MOVED_BYTES_MIN", 1000)
    monkeypatch.setattr(packed_map, "GARBAGE_MIN", 0)
    monkeypatch.setattr(packed_entries, "_MOVED_ENTRIES", 100)
    monkeypatch.setattr(packed_entries, "_KEPT_BYTES", 1000)
    budget = MemoryBudget(4 * ROOM_BYTES, str(tmp_path))  # Three quarters of a small budget are reserved.
    yield budget
    budget.close()


def commit(store, budget):
    store.take_changes()
    budget.committed()
    budget.enforce()


def filled(budget, keys=KEYS):
    """Return a store with more values than fit into memory, and its entries."""
    store = KeyedStore(budget, packed=True)
    entries = {key: key.ljust(200, b".") for key in keys}
    store.put_many(entries, list(entries.values()))
    commit(store, budget)
    return store, entries


def file_of(store):
    return store._entries._table.file


def snapshot_entries(snapshot):
    return {key[1:]: value for frame in snapshot.frames() for key, value in frame.iter_rows()}


@pytest.mark.slow
@pytest.mark.parametrize("has_kernels", [True, False])
@pytest.mark.parametrize("seed", seed_range("store_seeds", test=2, prove=100))
def test_a_store_with_a_file_equals_a_dict(seed, has_kernels, budget, monkeypatch):
    monkeypatch.setattr(value_file, "_KERNEL_READS", 2)
    for module in () if has_kernels else (checksums, packed_entries, packed_map, value_file):
        monkeypatch.setattr(module, "load_kernels", lambda _: None)
    rng = random.Random(seed)
    store, model = filled(budget)
    pending = None
    written_bytes = 0
    for step in range(60):
        committed = dict(model)
        keys = rng.sample(KEYS, rng.choice([3, 150, 250]))
        values = [rng.choice([None, b"", *(rng.randbytes(size) for size in (9, 70, 400, 500))]) for _ in keys]
        written_bytes += sum(map(len, filter(None, values)))
        store.put_column(binary(keys), spans_of(binary(values)))
        model = {
            key: value for key, value in (model | dict(zip(keys, values, strict=True))).items() if value is not None
        }
        assert [store.view.get(key) for key in keys] == list(map(committed.get, keys))
        commit(store, budget)
        assert budget.used_bytes <= ROOM_BYTES
        for asked in KEYS, rng.sample(KEYS, 130), keys[:5]:
            assert store.get_column(binary(asked)).to_list() == list(map(model.get, asked))
        if step % 10 == 0:
            assert list(store.range(b"")) == store.view.page(b"", most=len(KEYS)) == sorted(model.items())
            pending = store.snapshot(0, ""), dict(model)
        elif pending is not None:  # Values have moved since the snapshot was taken.
            assert snapshot_entries(pending[0]) == pending[1]
            pending = None
    assert store.snapshot(0, "").disk is None
    assert 0 < os.fstat(file_of(store)._descriptor).st_size < written_bytes // 3


def overwrite(store, budget, keys, fill):
    """Give the keys new values in a transaction, and return these entries."""
    entries = {key: key.ljust(200, fill) for key in keys}
    store.put_many(entries, list(entries.values()))
    commit(store, budget)
    return entries


def file_bytes(store):
    return os.pread(file_of(store)._descriptor, file_of(store).size, 0)


def test_a_replaced_value_does_not_move_to_the_file(budget, monkeypatch):
    monkeypatch.setattr(packed_map, "GARBAGE_MIN", 1 << 30)
    store, entries = filled(budget, KEYS[:130])
    entries |= overwrite(store, budget, KEYS[:130], b"b")
    entries |= overwrite(store, budget, KEYS[130:], b"c")
    assert (b"." * 100 in file_bytes(store), b"b" * 100 in file_bytes(store)) == (False, True)
    assert dict(store.range(b"")) == entries


def test_replaced_keys_do_not_cause_a_spill(budget, monkeypatch):
    monkeypatch.setattr(packed_map, "_LARGE_GARBAGE", 0)
    keys = [b"%050d" % number for number in range(680)]  # These keys nearly fill the room.
    store, entries = filled(budget, keys)
    for start in range(0, 520, 130):
        entries |= overwrite(store, budget, keys[start : start + 130], b"b")
    assert store.snapshot(0, "").disk is None
    assert dict(store.range(b"")) == entries


def test_a_pending_snapshot_keeps_the_values_that_were_replaced_since(budget):
    store, entries = filled(budget, KEYS[:130])
    snapshot = store.snapshot(0, "")
    for fill in b"b", b"c", b"d", b"e", b"f", b"g":
        overwrite(store, budget, KEYS[:130], fill)
    assert snapshot_entries(snapshot) == entries
    del snapshot
    latest = overwrite(store, budget, KEYS[:300], b"h")
    assert b"." * 100 not in file_bytes(store)
    assert dict(store.range(b"")) == latest


def test_a_damaged_value_is_still_noticed_after_the_file_was_rewritten(budget):
    store, _ = filled(budget, KEYS[:300])
    os.pwrite(file_of(store)._descriptor, b"!", 100)
    for fill in b"b", b"c", b"d", b"e", b"f", b"g":
        overwrite(store, budget, KEYS[1:300], fill)
    assert b"b" * 100 not in file_bytes(store)
    with pytest.raises(SpillCorrupt):
        store.get(KEYS[0])


@pytest.mark.slow
def test_the_checksums_of_a_column_are_those_of_zlib():
    values = [random.Random(size).randbytes(size) for size in range(300)]
    assert checksums.checksums_of(spans_of(binary(values))).tolist() == list(map(zlib.crc32, values))


def test_the_store_that_is_read_least_moves_its_values_first(budget):
    busy, _ = filled(budget, KEYS[:150])
    busy.get_many(KEYS[:150])
    idle, _ = filled(budget, KEYS[:140])
    assert (file_of(busy), file_of(idle) is not None) == (None, True)


def test_a_snapshot_is_restored_within_the_budget(budget):
    store, entries = filled(budget)
    saved = LoadedSnapshot(0, b"", list(store.snapshot(0, "").frames()))
    store.close()
    restored = KeyedStore(budget, packed=True)
    restored.load_snapshot(saved)
    assert restored.get_many(KEYS) == list(entries.values())
    assert budget.used_bytes <= ROOM_BYTES


@pytest.mark.slow
def test_the_entries_spill_once_their_keys_do_not_fit(budget, monkeypatch):
    monkeypatch.setattr(packed_map, "_SORTED_ENTRIES", 1000)
    store, entries = filled(budget)
    more = {b"more-%d" % number: b"1" for number in range(3000)}
    store.put_many(more, list(more.values()))
    commit(store, budget)
    assert (file_of(store), budget.used_bytes) == (None, 0)
    assert dict(store.range(b"")) == entries | more


@pytest.mark.parametrize("keys", [KEYS[:1], KEYS], ids=["one", "column"])
@pytest.mark.parametrize("is_truncated", [False, True])
def test_a_damaged_value_is_not_returned(budget, keys, is_truncated):
    store, _ = filled(budget)
    if is_truncated:
        os.ftruncate(file_of(store)._descriptor, 100)
    else:
        os.pwrite(file_of(store)._descriptor, b"!", 100)
    with pytest.raises(SpillCorrupt):
        store.get_many(keys)
    with pytest.raises(SpillCorrupt):
        budget.check()


def test_a_full_disk_leaves_the_entries_readable(budget, monkeypatch):
    store, entries = filled(budget)
    more = {b"more-%d" % number: b"%200d" % number for number in range(500)}
    store.put_many(more, list(more.values()))
    limit = file_of(store).size + 30_000
    write = os.pwrite

    def limited(descriptor, data, position):
        if position >= limit:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return write(descriptor, data[: limit - position], position)

    monkeypatch.setattr(os, "pwrite", limited)
    with pytest.raises(SpillFailed, match="No space"):
        commit(store, budget)
    assert dict(store.view.range(b"")) == entries | more
