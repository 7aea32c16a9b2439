"""The contract of the keyed store, against a dict."""

import random

import pytest

from moldau.streams.state import keyed_store, sorted_keys
from moldau.streams.state.keyed_store import KeyedStore
from tests.support.scale import amount


@pytest.mark.parametrize("seed", range(amount("store_seeds", test=4, prove=100)))
def test_a_store_equals_a_dict(seed, monkeypatch):
    monkeypatch.setattr(sorted_keys, "_BUCKET", 20 if seed % 4 else 2)
    monkeypatch.setattr(keyed_store, "PIECE_BYTES", 8)
    rng = random.Random(seed)
    is_plain = seed % 2
    store, model, expiries, log = KeyedStore(), {}, {}, {}

    def some_key():
        return bytes(rng.choices(b"\0abc\xff", k=rng.randrange(5)))

    def within(start, stop):
        return sorted(each for each in model.items() if start <= each[0] and (stop is None or each[0] < stop))

    for now in range(3000):
        key, stop, choice = some_key(), rng.choice([None, some_key(), some_key()]), rng.random()
        if choice < 0.6:
            model[key] = rng.randbytes(rng.randrange(8 if is_plain else 26))
            expiries[key] = None if is_plain else rng.choice([None, now + rng.randrange(500)])
            store.put(key, model[key], expires_ms=expiries[key])
        elif choice < 0.75:
            store.delete(key)
            model.pop(key, None)
        elif choice < 0.85:
            assert store.get(key) == model.get(key)
            assert store.get_many([key, b"a"]) == [model.get(key), model.get(b"a")]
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
        else:
            log.update(store.take_changes())
            assert all(len(value or b"") <= 16 for value in log.values())
            if choice > 0.995:
                store = KeyedStore()
                store.restore(log.items())
