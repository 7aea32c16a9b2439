"""Operations on binary columns against plain lists, for small batches, with the kernels, and without Numba."""

import random
from itertools import groupby
from uuid import UUID

import numpy as np
import polars as pl
import pytest

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.protocol.partitioner import partition_of
from moldau.streams.columnar import binary as module
from moldau.streams.columnar import hashes, keys, records
from moldau.streams.columnar.binary import binary, column_of, last_indexes, pack, spans_of, unpack, zipped
from moldau.streams.columnar.json_cells import ROWS_MIN, canonical_cells
from moldau.streams.dsl.values.field_types import FieldType


@pytest.mark.slow
@pytest.mark.parametrize(("size", "has_numba"), [(0, True), (9, True), (600, True), (600, False)])
def test_columns_behave_like_lists(size, has_numba, monkeypatch):
    for user in () if has_numba else (module, records, hashes, keys):
        monkeypatch.setattr(user, "load_kernels", lambda *_: None)
    dice = random.Random(size)
    lengths = np.array([dice.randrange(4) for _ in range(size)], np.int64)
    items = [dice.choice([None, b"", dice.randbytes(1), dice.randbytes(30)]) for _ in range(lengths.sum())]
    column = binary([b"cut off", *items])[1:]
    numbers = np.arange(len(items)) - (1 << 40)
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
    places = np.array([dice.randrange(-1, len(items)) for _ in items], np.int64)
    repeated = module.taken(column, places)
    assert repeated.to_list() == [None if place < 0 else items[place] for place in places]
    assert zipped(module.source_of(repeated), backwards).to_list() == zipped(spans_of(repeated), backwards).to_list()
    similar = binary([bytes(dice.choices(b"\0a", [30, 1], k=dice.choice([0, 7, 8, 12, 13, 17]))) for _ in items])
    for columns in (
        [repeated],
        [similar],
        [numbers % 3, similar],
        [similar, pl.Series(numbers % 2), repeated, places % 2],
    ):
        firsts = {}
        expected = [firsts.setdefault(row, at) for at, row in enumerate(zip(*columns, strict=True))]
        assert module.first_indexes(*columns).tolist() == expected
    assert keys.partitions_of(similar, 7).tolist() == [partition_of(key, 7) for key in similar]
    assert keys.partitions_of(binary(present), 7).tolist() == [partition_of(key, 7) for key in present]
    assert list(last_indexes(column)) == list({item: at for at, item in enumerate(items)}.values())


@pytest.mark.slow
@pytest.mark.parametrize("spell", [str, str.upper, lambda text: text.replace("-", ""), lambda text: text[:-1] + "g"])
def test_one_unusual_uuid_among_many_is_noticed(spell):
    text = str(UUID(int=3**80))
    cells = canonical_cells(pl.Series([None, *[text] * ROWS_MIN, spell(text)]), FieldType.UUID, UUID)
    assert cells is None if "g" in spell(text) else cells.to_list() == [None, *[text] * (ROWS_MIN + 1)]


@pytest.mark.slow
def test_runs_of_headers_restore_each_records_headers():
    dice = random.Random(0)
    choices = [(), (("a", b"1"),), (("a", b"2"),), (("b", b"1" * 99),), (("a", b"1" * 99),), (("", None),) * 2]
    headers = [chosen for chosen in dice.choices(choices, k=200) for _ in range(dice.randint(1, 4))]
    batch = RecordBatch(build_batch([Record(at, 0, None, b"v", chosen) for at, chosen in enumerate(headers)]))
    part = FetchedPartition("topic", 0, position=0, next_position=len(headers), batches=[batch], end=len(headers))
    for decoded in records.columns(part), records.columns_without_kernels(part):
        cells, indexes = decoded.header_runs()
        assert [cells[index] for index in indexes] == decoded.headers.to_list()
        assert len(cells) == len(list(groupby(headers)))
