"""The paths for small batches give the same results as the general paths, on generated input."""

import random
from types import SimpleNamespace

import numpy as np
import polars as pl
import pytest

from moldau.core.protocol.partitioner import partition_of
from moldau.streams import App
from moldau.streams.columnar import batch, binary, frames, grouping, keys, records, serde
from moldau.streams.columnar.batch import CHANGE, HEADERS, KEY, TIME, ChangeKind, ColumnBatch
from moldau.streams.columnar.encoded_rows import EncodedRows
from moldau.streams.dsl.topology import SourceNode, Step
from moldau.streams.dsl.values.schema import value_type
from moldau.streams.engine import removed_rows
from moldau.streams.execution.changes import RowChanges, change_columns
from moldau.streams.state import row_index, row_pages
from moldau.streams.state.formats.metadata_format import metadata_prefixes
from moldau.streams.state.keyed_store import KeyedStore
from tests.support.scale import seed_range

VALUES = [None, b"", b"a", b"\\", b"N", rb"\N", rb"\\N", b"long " * 20]


@pytest.fixture(params=seed_range("small_batch_seeds", test=8, prove=500))
def dice(request):
    return random.Random(request.param)


def assert_same_on_both_paths(compute):
    small = compute()
    with pytest.MonkeyPatch.context() as patch:
        for module in batch, binary, frames, grouping, keys, removed_rows:
            patch.setattr(module, "QUERY_ROWS", 0)
        patch.setattr(keys, "_CACHED_BATCH_KEYS", 0)
        patch.setattr(records, "_COPIED_BYTES", -1)
        patch.setattr(serde, "_LINES_MIN", 0)
        assert compute() == small


@pytest.mark.slow  # The general path imports Arrow.
def test_column_operations(dice):
    size = dice.choice([1, 2, 5, 30])
    ours, theirs = (binary.binary(dice.choices(VALUES, k=size)) for _ in range(2))
    numbers = np.array(dice.choices(range(size), k=size))
    frame = pl.DataFrame({"ours": ours, "number": numbers})
    conditions = [ours < theirs, pl.col("ours") > b"N", *(pl.lit(flag, pl.Boolean) for flag in (True, False, None))]

    def compute():
        results = [
            *binary.numbered(ours),
            *binary.numbered(ours, numbers),
            binary.last_indexes(ours, theirs),
            binary.are_null(ours),
            binary.are_true(ours == theirs),
            binary.column_of(binary.spans_of(ours)),
            binary.spans_of(ours).to_list(),
            *(binary.taken(ours, at) for at in (numbers, numbers - 1, np.arange(size), np.arange(size - 1))),
            frames.are_same(ours, theirs),
            *(frames.filter_rows(frame, condition).rows() for condition in conditions),
            *(frames.array_column("n", values) for values in (numbers, np.full(size, -1))),
            batch.row_numbers("n", size),
            keys.group_keys(ours.to_frame(), nulls=True),
            keys.partitions_of(ours.drop_nulls(), 7),
        ]
        return list(map(list, results))

    assert_same_on_both_paths(compute)


@pytest.mark.parametrize("is_table", [False, True])
def test_removed_rows(dice, is_table):
    kinds = dice.choices(list(map(int, ChangeKind)), [4, 4, 1, 1], k=20)
    frame = pl.DataFrame({KEY: dice.choices(VALUES[:3], k=20), TIME: dice.choices([1, 2], k=20), CHANGE: kinds})
    changes = ColumnBatch(frame, value_type(int), [])
    step = Step(SourceNode("rows", None, "stop"), value_type(int), is_table=is_table)
    assert_same_on_both_paths(lambda: removed_rows.with_removals(changes, step).frame.rows())


def test_decoding(dice):
    values = dice.choices([b"1.5", b" 2\n", b'"Infinity"', b"1 2", b"", b"null"], [12, 2, 2, 1, 1, 1], k=4)

    def compute():
        try:
            return serde.ValueSerde(value_type(float)).decode(values)
        except serde.Broken as error:
            return error.index, str(error)

    assert_same_on_both_paths(compute)


def test_decoding_a_batch(dice):
    values = dice.choices([b"1.5", b"2", b"1 2", b"", None], [8, 8, 1, 1, 1], k=4)
    fetched = records.from_lists([None] * 4, values, [0] * 4, range(4))
    expected = list(map(float, values)) if set(values) <= {b"1.5", b"2"} else None
    assert serde.ValueSerde(value_type(float)).decode_batch(fetched) == expected


@pytest.mark.parametrize("has_kernels", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_partitions_of_few_keys(dice, monkeypatch, has_kernels):
    monkeypatch.setattr(keys, "are_kernels_imported", lambda _: has_kernels)
    for count in 0, 1, 30:
        given = [dice.randbytes(dice.randrange(12)) for _ in range(count)]
        assert keys.partitions_of(binary.binary(given), 7).tolist() == [partition_of(key, 7) for key in given]


@pytest.mark.parametrize("kind", [int, str])
def test_emitted_changes(dice, kind):
    app = App("test")
    step = app.stream("rows", value=kind)._step
    emitted = []

    def emit(frame, values):
        emitted.append((frame.select(KEY, TIME, CHANGE).rows(), frames.cells(frame, HEADERS, None), values()))

    (prefix,) = metadata_prefixes(pl.DataFrame({TIME: [1]}), ["*"])
    rows = [None, b"null", b"1", b"2", prefix + b"1"]
    last_time = dice.randrange(2)
    changes = [
        (b"%d" % key, dice.randint(0, last_time), *dice.choices(rows, k=2), dice.choice([None, b"headers"]))
        for key in range(20)
    ]
    results = RowChanges(SimpleNamespace(plan=SimpleNamespace(step=step), emit=emit))
    results.emit_encoded(changes, EncodedRows("rows", step.value))
    results.emit_stored(change_columns(changes), EncodedRows("rows", step.value))
    assert emitted[0] == emitted[1]


@pytest.mark.slow
def test_row_indexes(dice, monkeypatch):
    """One index takes the general path. The other changes its path at random, so both read each other's pages."""
    monkeypatch.setattr(row_index, "PAGE_BYTES", dice.choice([0, 60, 1024]))
    most = dice.choice([1, 3, row_index.UNLIMITED])
    stores = KeyedStore(), KeyedStore()
    general, mixed = (row_index.RowIndex(store, b"A", most) for store in stores)
    wanted = binary.binary([b"k", b"", b"absent", b"k"])
    # The bytes of these rows also occur inside other rows, and across their boundaries.
    entries = [(key, row) for key in (b"k", b"") for row in (b"", b"a", b"b", b"aa", b"ab", b"ba", b"aab", b"abab")]

    def applied(index, few_rows, changes):
        monkeypatch.setattr(row_index, "FEW_ROWS", few_rows)
        monkeypatch.setattr(row_pages, "KERNEL_ROWS", 0 if index is general else 100)
        before = index.apply(changes).tolist()
        rows = sorted(row for columns in index.rows(wanted) for row in zip(*columns, strict=True))
        present = {(wanted[int(at)], row) for at, row, _ in rows}
        assert {entry for entry in entries if index.has_all([*present, entry])} == present
        return before, rows, index.has_rows(wanted).tolist()

    steps = [{entry: dice.randint(-3, 3) for entry in dice.sample(entries, dice.randint(1, 12))} for _ in range(10)]
    for counts in *steps, dict.fromkeys(entries, -100):
        changes = row_index.Changes(*map(binary.binary, zip(*counts, strict=True)), np.array(list(counts.values())))
        assert applied(mixed, dice.choice([0, 100, 100]), changes) == applied(general, 0, changes)
    assert not list(stores[1].range(b""))
