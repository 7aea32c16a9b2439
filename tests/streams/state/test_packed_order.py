"""Range scans of a packed store with long keys, against a dict."""

from random import Random

import pytest

from moldau.streams.state import packed_map, packed_order
from moldau.streams.state.keyed_store import KeyedStore


@pytest.mark.slow
@pytest.mark.parametrize("skips", [0, 8])
def test_scans_follow_writes_and_compactions(skips, monkeypatch):
    monkeypatch.setattr(packed_map, "GARBAGE_MIN", 0)
    monkeypatch.setattr(packed_order, "_SKIPS_PER_ENTRY", skips)
    random = Random(skips)
    keys = [b"x" * random.randrange(20) + random.randbytes(random.randrange(12)) for _ in range(500)]
    store = KeyedStore(packed=True)
    model = {}
    for _ in range(80):
        batch = {key: random.choice([None, b"1", b"2"]) for key in random.sample(keys, random.choice([3, 200]))}
        assert store.get_many(batch) == list(map(model.get, batch))
        store.put_many(batch, list(batch.values()))
        model |= batch
        for _ in range(random.randrange(3)):
            start, stop = sorted(random.sample(keys, 2))
            expected = sorted((key, value) for key, value in model.items() if value and start <= key < stop)
            assert list(store.range(start, stop)) == expected
            assert list(store.range(start, stop, reverse=True)) == expected[::-1]
        store.take_changes()
        store.committed()
