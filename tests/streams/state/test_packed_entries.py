"""A table of packed entries that grows and shrinks, against a dict."""

from random import Random

import numpy as np
import pytest

from moldau.streams.columnar.binary import as_spans
from moldau.streams.state import packed_entries
from moldau.streams.state.growing_array import resized
from moldau.streams.state.packed_entries import PackedEntries
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", seed_range("packed_entries_seeds", test=2, prove=100))
def test_columns_and_single_keys_give_the_current_and_the_earlier_values(seed, monkeypatch):
    monkeypatch.setattr(packed_entries, "_NARROW_BYTES_MAX", 20_000)
    monkeypatch.setattr(packed_entries, "_KERNEL_SLOTS", 500)
    random = Random(seed)
    keys = [b"", *(b"%d" % number for number in range(2000))]
    table = PackedEntries()
    model = dict.fromkeys(keys)
    for deleted_share in [0.1] * 6 + [0.99] * 10 + [0.5] * 6:
        earlier = model.copy()
        stop = table.count
        table.forget_history(stop)
        for is_bulk in True, False, True:
            chosen = random.sample(keys, random.randrange(1, 600))
            values = [None if random.random() < deleted_share else key * random.randrange(6) for key in chosen]
            model.update(zip(chosen, values, strict=True))
            if is_bulk:
                table.append_many(as_spans(chosen), as_spans(values))
            else:
                list(map(table.append, chosen, values))
        assert earlier | table.changes_since(stop) == model
        assert {key: table.value(table.version_before(table.find(key)[1], stop)) for key in keys} == earlier
        live = np.flatnonzero(table.latest_before(stop, with_deletions=False))
        assert sorted(map(table.item, live)) == sorted(item for item in earlier.items() if item[1] is not None)
        if random.random() < 0.7:
            table.compact(keeps_deletions=random.random() < 0.2)
        assert table.values(table.find_many(as_spans(keys))).to_list() == list(model.values())
    assert table.bounds.dtype == np.int64


def test_an_entry_takes_few_bytes_besides_its_data():
    keys = as_spans([b"%d" % number for number in range(130_000)])
    table = PackedEntries()
    table.append_many(keys, keys)
    assert table.memory_bytes - table.size < 19 * table.count


def test_an_array_keeps_its_items_as_it_outgrows_its_mappings():
    array = np.zeros(0, np.int64)
    for length in 1 << 10, 1 << 16, 1 << 19, (1 << 21) + 1:
        filled = len(array)
        array = resized(array, length)
        array[filled:] = np.arange(filled, length)
    assert np.array_equal(array, np.arange(length))
