"""Layered frames behave as a dictionary, at sizes where the layers are folded too."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta

import polars as pl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.streams import App, TestDriver, count, tumbling
from moldau.streams.engine.partial_aggregates import Aggregator
from moldau.streams.state import aggregate_store
from moldau.streams.state.aggregate_store import LayeredFrame
from moldau.streams.testing import DriverRecord

EMPTY = pl.DataFrame(schema={"k": pl.Int64, "v": pl.Int64})


def frame(rows: dict[int, int]) -> pl.DataFrame:
    return pl.DataFrame({"k": list(rows), "v": list(rows.values())}, schema=EMPTY.schema)


def summed(frames: Sequence[pl.DataFrame]) -> pl.DataFrame:
    return pl.concat(frames).group_by("k").agg(pl.col("v").sum())


@settings(max_examples=80, deadline=None)
@given(
    st.lists(st.tuples(st.booleans(), st.dictionaries(st.integers(0, 9), st.integers(0, 99), min_size=1)), max_size=12),
    st.sampled_from([0, aggregate_store._INDEX_THRESHOLD]),
)
def test_layers_are_a_dictionary(changes: list[tuple[bool, dict[int, int]]], looked_up: int) -> None:
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(aggregate_store, "_INDEX_THRESHOLD", looked_up)
        patched.setattr(aggregate_store, "_MIN_LAYER_ROWS", 3)
        layers, model = LayeredFrame(EMPTY, ["k"]), dict[int, int]()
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
            assert all(layers.find(pl.col("k") == key).rows() == [(key, value)] for key, value in model.items())
            assert layers.find(pl.col("k") == 99).is_empty()


def test_a_change_of_few_keys_costs_the_same_among_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(aggregate_store, "_MIN_LAYER_ROWS", 100)
    layers = LayeredFrame(EMPTY, ["k"])
    for start in range(0, 100_000, 10_000):
        layers.change(frame(dict.fromkeys(range(start, start + 10_000), 1)), summed)
    read = []
    join = pl.DataFrame.join
    monkeypatch.setattr(
        pl.DataFrame, "join", lambda frame, *by, **how: read.append(frame.height) or join(frame, *by, **how)
    )
    for number in range(500):
        keys = [number * 199, 99_999 - number * 31]
        changed = layers.change(frame(dict.fromkeys(keys, 5)), summed)
        assert changed.height == 2
    assert sum(read) < 500 * 1000
    monkeypatch.undo()
    assert layers.all().height == 100_000
    assert layers.all()["v"].sum() == 100_000 + 500 * 2 * 5


def test_keys_that_are_equal_are_one_key() -> None:
    schema = {"k": pl.Float64, "v": pl.Int64}
    rows = pl.DataFrame({"k": [float(number) for number in range(10_000)], "v": [1] * 10_000}, schema=schema)
    layers = LayeredFrame(rows.clear(), ["k"])
    layers.put(rows)
    changed = layers.change(pl.DataFrame({"k": [-0.0, float("nan")], "v": [1, 1]}, schema=schema), summed)
    assert sorted(changed["v"].to_list()) == [1, 2]
    assert layers.all().height == 10_001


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
