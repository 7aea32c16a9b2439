"""The contract of the keyed store, in memory and spilled, against a dict."""

import random
import threading
import zlib

import numpy as np
import pytest

from moldau.streams.columnar import binary as binary_module
from moldau.streams.columnar.binary import binary, spans_of
from moldau.streams.state import (
    growing_array,
    keyed_store,
    ordered_map,
    packed_entries,
    packed_map,
    slotted_map,
    sorted_keys,
)
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_file import LoadedSnapshot
from moldau.streams.state.sorted_keys import SortedKeys
from tests.support.scale import amount, seed_range


def colliding_hash(key):
    return zlib.crc32(key) % 199 * 7919


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1 << 30, 8000], ids=["memory", "spilled"])
@pytest.mark.parametrize("seed", seed_range("store_seeds", test=2, prove=100))
@pytest.mark.parametrize(
    ("packed", "column_min", "has_kernels", "has_slots"),
    [
        (False, 2, True, False),
        (True, 2, True, False),
        (True, 2, False, False),
        (True, 1000, True, False),
        (False, 2, True, True),
        (True, 2, True, True),
    ],
)
def test_a_store_equals_a_dict(packed, column_min, has_kernels, has_slots, seed, limit, monkeypatch, tmp_path):
    monkeypatch.setattr(sorted_keys, "_BUCKET", 20 if seed % 4 else 2)
    monkeypatch.setattr(keyed_store, "PIECE_BYTES", 8)
    for module in keyed_store, packed_map, slotted_map:
        monkeypatch.setattr(module, "COLUMN_MIN", column_min)
    monkeypatch.setattr(packed_entries, "hash", colliding_hash, raising=False)
    monkeypatch.setattr(packed_entries, "hashes_of", lambda keys: np.fromiter(map(colliding_hash, keys.to_list()), int))
    if not has_kernels:
        monkeypatch.setattr(packed_entries, "load_kernels", lambda _: None)
        monkeypatch.setattr(packed_map, "load_kernels", lambda _: None)
    monkeypatch.setattr(packed_entries, "_MOVED_ENTRIES", 20)
    monkeypatch.setattr(packed_entries, "_NARROW_BYTES_MAX", 500)
    monkeypatch.setattr(packed_entries, "_KERNEL_SLOTS", column_min)
    monkeypatch.setattr(binary_module, "SPANS_MIN", column_min)
    monkeypatch.setattr(growing_array, "MAPPED_FROM_BYTES", 500)
    monkeypatch.setattr(packed_map, "GARBAGE_MIN", 0)
    monkeypatch.setattr(packed_map, "_PAGE_KEYS", 7)
    monkeypatch.setattr(packed_map, "_SORTED_ENTRIES", 50)
    monkeypatch.setattr(packed_map, "BUFFER_BYTES", 2000)
    rng = random.Random(seed)
    is_plain = seed % 2
    budget = MemoryBudget(limit, str(tmp_path))
    store = KeyedStore(budget, packed=packed)
    if has_slots:
        store.use_slots()
    model = {}
    expiries = {}
    log = []
    committed = {}
    saved = None
    committed_expiries = {}

    def some_key():
        return bytes(rng.choices(b"\0abc\xff", k=rng.randrange(5)))

    def within(start, stop, entries=None):
        entries = model if entries is None else entries
        return sorted(each for each in entries.items() if start <= each[0] and (stop is None or each[0] < stop))

    for now in range(amount("store_steps", test=1000, prove=2000)):
        key, stop, choice = some_key(), rng.choice([None, some_key(), some_key()]), rng.random()
        if choice < 0.2:
            batch = {some_key(): rng.choice([None, b"", rng.randbytes(7 if is_plain else 8)]) for _ in range(3)}
            store.put_column(binary(list(batch)), spans_of(binary(list(batch.values()))), key[:1])
            assert store.get_column(binary(list(batch)), key[:1]).to_list() == list(batch.values())
            assert store.get_many(batch, key[:1]) == list(batch.values())
            model |= {key[:1] + rest: value for rest, value in batch.items()}
            model = {name: value for name, value in model.items() if value is not None}
            expiries |= {key[:1] + rest: None for rest in batch}
        elif choice < 0.6:
            model[key] = rng.randbytes(rng.randrange(8 if is_plain else 26))
            expiries[key] = None if is_plain else rng.choice([None, now + rng.randrange(500)])
            store.put(key, model[key], expires_ms=expiries[key])
        elif choice < 0.75:
            store.delete(key)
            model.pop(key, None)
        elif choice < 0.85:
            assert store.get(key) == model.get(key)
            assert store.get_many([key, b"a"]) == [model.get(key), model.get(b"a")]
            assert store.view.get(key) == committed.get(key)
            assert store.view.page(key, stop, most=5) == within(key, stop, committed)[:5]
            assert store.view.page(key, stop, most=5, reverse=True) == within(key, stop, committed)[::-1][:5]
        elif choice < 0.93:
            assert list(store.range(key, stop)) == within(key, stop)
            assert list(store.range(key, stop, reverse=True)) == within(key, stop)[::-1]
        elif choice < 0.935:
            store.delete_range(key, stop)
            for gone, _ in within(key, stop):
                del model[gone]
        elif choice < 0.97:
            due = [each for each in sorted(model) if expiries[each] is not None and expiries[each] <= now]
            assert sorted(store.expire(now)) == [(each, model.pop(each)) for each in due]
        elif choice < 0.996:
            log += zip(*store.take_changes(), strict=True)
            if now % 2:  # A scan packs the write buffer.
                assert list(store.range(b"")) == within(b"", None)
            assert store.view.page(b"", most=1000) == sorted(committed.items())
            budget.committed()
            budget.enforce()
            assert store._entries.memory_bytes == budget.used_bytes <= limit
            committed = dict(model)
            committed_expiries = dict(expiries)
            assert store.view.page(b"", most=1000) == sorted(committed.items())
            if choice < 0.973:
                taken = store.snapshot(len(log), "")
                directory = "" if taken.disk is None else str(tmp_path / str(now))
                if directory:
                    taken.disk.link(directory)
                saved = LoadedSnapshot(taken.offset, b"", list(taken.frames()), directory)
        else:  # the transaction is aborted
            store.close()
            store, model, expiries = KeyedStore(budget, packed=packed), dict(committed), dict(committed_expiries)
            start = saved if rng.random() < 0.7 else None
            if start is not None:
                store.load_snapshot(start)
            for at in range(start.offset if start else 0, len(log), 200):
                store.restore(log[at : at + 200])
            if has_slots:
                store.use_slots()
    if has_slots:  # A record's value begins with the size of the entry's key, and that key.
        log = [(key, value and value[4 + int.from_bytes(value[:4]) :]) for key, value in log]
    assert all(len(value or b"") <= 16 for _, value in log)
    assert bool(list(tmp_path.glob("*.spill"))) == (limit < 1 << 30)
    budget.close()
    assert not list(tmp_path.glob("*.spill"))


@pytest.mark.parametrize("packed", [False, True])
def test_a_snapshot_has_no_deleted_key(packed):
    store = KeyedStore(packed=packed)
    for value in b"1", None:
        store.put_many([b"kept", b"erased"], [b"1", value])
        store.take_changes()
        store.committed()
    assert [key for frame in store.snapshot(0, "").frames() for key in frame["key"]] == [b"kkept"]


def test_an_array_keeps_its_items_while_it_grows_and_shrinks():
    array = np.arange(10)
    for length in 1000, 40_000, 524_288, 33_001, 600_001, 700_000, 3, 300_000, 2_621_440, 2_621_439, 2_700_000, 262_145:
        kept = min(length, len(array))
        array = growing_array.resized(array, length)
        array[kept:] = np.arange(kept, length)
        assert np.array_equal(array, np.arange(length))


def test_commits_continue_while_the_first_range_query_sorts(monkeypatch):
    store = KeyedStore()
    for key in (b"a", b"b", b"c"):
        store.put(key, b"1")
    store.take_changes()
    store.committed()
    store.put(b"d", b"1")
    sorts = []

    def commit():
        store.delete(b"a")
        store.take_changes()
        store.committed()
        store.put(b"uncommitted", b"1")

    def sorted_during_a_commit(keys):
        sorts.append(thread := threading.Thread(target=commit))
        thread.start()
        thread.join(30)
        assert not thread.is_alive()
        return SortedKeys(keys)

    monkeypatch.setattr(ordered_map, "SortedKeys", sorted_during_a_commit)
    assert [key for key, _ in store.view.range(b"")] == [b"b", b"c", b"d"]
    store.take_changes()
    store.committed()
    assert store.view.page(b"c", reverse=True, most=2) == [(b"uncommitted", b"1"), (b"d", b"1")]
    assert len(sorts) == 1
