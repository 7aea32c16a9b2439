"""Layered frames behave as a dictionary, at sizes where the layers are folded too."""

from __future__ import annotations

import random
from collections.abc import Sequence
from datetime import timedelta
from itertools import product
from pathlib import Path

import msgspec
import polars as pl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.streams import App, TestDriver, count, tumbling
from moldau.streams.aggregation.partial import layered_frame, spilled_rows
from moldau.streams.aggregation.partial.aggregate_store import AggregateStore
from moldau.streams.aggregation.partial.layered_frame import LayeredFrame
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.testing import DriverRecord
from tests.support.scale import amount, examples, seed_range

EMPTY = pl.DataFrame(schema={"k": pl.Int64, "v": pl.Int64})


def frame(rows: dict[int, int]) -> pl.DataFrame:
    return pl.DataFrame({"k": list(rows), "v": list(rows.values())}, schema=EMPTY.schema)


def summed(frames: Sequence[pl.DataFrame]) -> pl.DataFrame:
    return pl.concat(frames).group_by("k").agg(pl.col("v").sum())


@pytest.mark.slow
@settings(max_examples=examples(10), deadline=None)
@given(
    st.lists(st.tuples(st.booleans(), st.dictionaries(st.integers(0, 9), st.integers(0, 99), min_size=1)), max_size=12),
    st.sampled_from([0, layered_frame._INDEX_THRESHOLD]),
)
def test_layered_frames_behave_like_a_dict(changes: list[tuple[bool, dict[int, int]]], looked_up: int) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(layered_frame, "_INDEX_THRESHOLD", looked_up)
        patched.setattr(layered_frame, "_MIN_LAYER_ROWS", 3)
        layers = LayeredFrame(EMPTY, ["k"])
        model = dict[int, int]()
        for adds, rows in changes:
            if adds:
                changed = layers.change(pl.concat([frame(rows), frame(rows)]), summed)
                model |= {key: model.get(key, 0) + 2 * value for key, value in rows.items()}
                assert dict(changed.rows()) == {key: model[key] for key in rows}
                assert changed.height == len(rows)
            else:
                layers.put(frame(rows))
                model |= rows
            assert sorted(layers.all().rows()) == sorted(model.items())
            assert all(layers.get(frame({key: 0})).rows() == [(key, value)] for key, value in model.items())
            assert layers.get(frame({99: 0})).is_empty()


@pytest.mark.slow
def test_a_change_of_few_keys_costs_the_same_among_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layered_frame, "_MIN_LAYER_ROWS", 100)
    layers = LayeredFrame(EMPTY, ["k"])
    for start in range(0, 100_000, 10_000):
        layers.change(frame(dict.fromkeys(range(start, start + 10_000), 1)), summed)
    read = []
    join = pl.DataFrame.join
    monkeypatch.setattr(
        pl.DataFrame, "join", lambda frame, *by, **how: read.append(frame.height) or join(frame, *by, **how)
    )
    for number in range(200):
        keys = [number * 199, 99_999 - number * 31]
        changed = layers.change(frame(dict.fromkeys(keys, 5)), summed)
        assert changed.height == 2
    assert sum(read) < 200 * 1000
    monkeypatch.undo()
    assert layers.all().height == 100_000
    assert layers.all()["v"].sum() == 100_000 + 200 * 2 * 5


def test_keys_that_are_equal_are_one_key() -> None:
    schema = {"k": pl.Float64, "v": pl.Int64}
    rows = pl.DataFrame({"k": [float(number) for number in range(10_000)], "v": [1] * 10_000}, schema=schema)
    layers = LayeredFrame(rows.clear(), ["k"])
    layers.put(rows)
    changed = layers.change(pl.DataFrame({"k": [-0.0, float("nan")], "v": [1, 1]}, schema=schema), summed)
    assert sorted(changed["v"].to_list()) == [1, 2]
    assert layers.all().height == 10_001


@pytest.mark.slow
@pytest.mark.old_defaults
def test_windows_that_begin_together_are_merged_together(monkeypatch: pytest.MonkeyPatch) -> None:
    app = App("test")
    counts = app.stream("words", value=str).group_by("value").window(tumbling(timedelta(seconds=1)))
    counts.aggregate("counts", n=count()).to("counts")
    driver = TestDriver(app)
    for second in range(500):
        for word in "aab":
            driver.put("words", word, at=1000 * second)
    merged: list[int] = []
    merge = Aggregator.merge
    monkeypatch.setattr(
        Aggregator, "merge", lambda self, frames: merged.append(sum(map(len, frames))) or merge(self, frames)
    )
    driver.run()
    rows = {(row["value"], row["window_start"]): row["n"] for row in map(DriverRecord.json, driver.read("counts"))}
    assert rows == {(word, 1000 * second): n for second in range(499) for word, n in (("a", 2), ("b", 1))}
    assert len(merged) < 20


class Row(msgspec.Struct):
    name: str
    score: float
    number: int


@pytest.mark.slow
@pytest.mark.parametrize("limit", [1 << 30, 20_000], ids=["memory", "spilled"])
@pytest.mark.parametrize("seed", seed_range("store_seeds", test=1, prove=30))
def test_a_store_equals_a_dict(seed: int, limit: int, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(layered_frame, "_MIN_LAYER_ROWS", 5)
    monkeypatch.setattr(spilled_rows, "_FIRST_SLICE", 2)
    app = App("test")
    app.stream("rows", value=Row).group_by("name", "score", "number").aggregate("counts", n=count())
    aggregator = Aggregator(app.plan().tables["counts"].what)
    budget = MemoryBudget(limit, str(tmp_path))
    rng = random.Random(seed)
    store = AggregateStore(aggregator, budget)
    model = dict[tuple, int]()
    committed = dict[tuple, int]()
    groups = list(product(["", "a", "a\0", "é"], [-1.5, 0.0, 2.0], [-(1 << 63), -1, 256]))

    def rows_of(counts: dict[tuple, int], window: int) -> list[tuple]:
        return sorted((*key, n) for key, n in counts.items() if key[-1] == window)

    for _ in range(amount("aggregate_store_steps", test=24, prove=40)):
        keys = [(*rng.choice(groups), rng.choice([-1, 255])) for _ in range(rng.choice([1, 30]))]
        parts = pl.DataFrame([(*key, 1) for key in keys], schema=aggregator.schema, orient="row")
        window, choice = keys[0][-1], rng.random()
        if choice < 0.6:
            model |= {key: model.get(key, 0) + keys.count(key) for key in keys}
            assert sorted(store.merge(parts).rows()) == sorted({(*key, model[key]) for key in keys})
        elif choice < 0.9:
            store.delete(parts)
            model = {key: n for key, n in model.items() if key not in keys}
        else:
            if choice < 0.95:
                store.delete(store.window(window))
            elif window in store:
                store.remove(window)
            model = {key: n for key, n in model.items() if key[-1] != window}
        for view, counts in ((store, model), (store.view, committed)):
            rows = rows_of(counts, window)
            assert view.windows() == sorted({key[-1] for key in counts})
            assert sorted(pl.concat(view.slices(window)).rows()) == rows
            assert view.find(window, keys[0][:3]).rows() == [row for row in rows if row[:4] == keys[0]]
            start, stop = (rng.choice(groups)[: rng.randrange(4)] for _ in range(2))
            within = [row for row in rows if start <= row[:3] and (not stop or row[: len(stop)] < stop)]
            assert view.range(window, start, stop, 5).rows() == within[:5]
        if rng.random() < 0.7:
            committed = dict(model)
            budget.committed()
            budget.enforce()
            assert budget.used_bytes <= limit
    assert bool(list(tmp_path.iterdir())) == (limit < 1 << 30)
    budget.close()
