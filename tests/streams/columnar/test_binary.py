"""Operations on binary columns against plain lists, for small batches, with the kernels, and without Numba."""

import random

import numpy as np
import polars as pl
import pytest

from moldau.streams.columnar import binary as module
from moldau.streams.columnar import hashes, records
from moldau.streams.columnar.binary import binary, column_of, last_indexes, pack, spans_of, unpack, zipped


@pytest.mark.slow
@pytest.mark.parametrize(("size", "has_numba"), [(0, True), (9, True), (600, True), (600, False)])
def test_columns_behave_like_lists(size, has_numba, monkeypatch):
    for user in () if has_numba else (module, records, hashes):
        monkeypatch.setattr(user, "load_kernels", lambda *_: None)
    dice = random.Random(size)
    lengths = np.array([dice.randrange(4) for _ in range(size)], np.int64)
    items = [dice.choice([None, b"", dice.randbytes(1), dice.randbytes(30)]) for _ in range(lengths.sum())]
    column, numbers = binary([b"cut off", *items])[1:], np.arange(len(items)) - (1 << 40)
    lists = unpack(spans_of(column_of(pack(lengths, column, numbers))), 1)
    assert (list(lists.lengths), list(lists.items), list(lists.numbers[:, 0])) == (list(lengths), items, list(numbers))
    backwards = spans_of(column).taken(np.arange(len(items))[::-1])
    assert column_of(backwards).to_list() == items[::-1]
    pairs = zip(items, items[::-1], strict=True)
    assert zipped(spans_of(column), backwards).to_list() == [(first or b"") + (last or b"") for first, last in pairs]
    present = [item for item in items if item is not None]
    assert spans_of(column.drop_nulls(), b"key").to_list() == [b"key" + item for item in present]
    assert hashes.hashes_of(spans_of(column.drop_nulls())).tolist() == list(map(hash, present))
    lines = module.lines_of(pl.concat([column, column_of(backwards)]))
    assert lines.to_list() == items + items[::-1]
    assert lines.data.tobytes() == b"".join((item or b"") + b"\n" for item in items + items[::-1])
    assert list(last_indexes(column)) == list({item: at for at, item in enumerate(items)}.values())
