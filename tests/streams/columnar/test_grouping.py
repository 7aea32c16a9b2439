"""The kernels for large batches give what polars gives."""

from __future__ import annotations

import random
from datetime import timedelta
from typing import Any

import msgspec
import numpy as np
import polars as pl
import pytest

from moldau.streams import App, TestDriver, bottom, count, hopping, max, min, session, sum, top, tumbling
from moldau.streams.aggregation.session_sliding import fragments
from moldau.streams.aggregation.stored import ranked_rows
from moldau.streams.columnar import grouping
from moldau.streams.columnar.grouping import find_groups, first_rows, groups_of, sort_order, sorted_by
from moldau.streams.columnar.keys import group_keys
from moldau.streams.columnar.serde import key_of
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow  # it compiles kernels

BEGIN_MS = 1_700_000_000_000
VALUES: list[list[Any]] = [
    [0, 1, -1, 1 << 62, -(1 << 63), (1 << 63) - 1],
    list(range(5000)),
    ["", "a", "a\0", "é", "twelve bytes", "twelve bytez"],
    ["", "thirteen byte", "thirteen bytf", "x" * 100],
    [b"", b"\0", b"\0\0"],
    [1, None],
    [0.5, 1.5],
]


@pytest.mark.parametrize("seed", seed_range("groupings", test=15, prove=1000))
def test_groups_and_order_are_those_of_polars(seed: int) -> None:
    rng = random.Random(seed)
    frame = pl.DataFrame({str(at): rng.choices(rng.choice(VALUES), k=4000) for at in range(rng.randint(1, 3))})
    frame = pl.concat([frame[7:1000], frame[1500:]], rechunk=False)
    expected = frame.with_row_index().select(pl.first("index").over(frame.columns)).to_series()
    assert first_rows(frame, frame.columns).to_list() == expected.to_list()
    distinct = frame.with_columns(last=np.random.default_rng(seed).permutation(frame.height))
    assert sorted_by(distinct, distinct.columns).equals(distinct.sort(distinct.columns))


@pytest.mark.parametrize("prefix", ["", "région-"])
@pytest.mark.parametrize("longest", [0, 3, 8, 12])
def test_strings_have_the_order_of_polars(prefix: str, longest: int) -> None:
    rng = random.Random(longest)
    texts = [prefix + "".join(rng.choices("\0abé\U0001f600", k=rng.randint(0, longest))) for _ in range(3000)]
    frame = pl.DataFrame({"window": rng.choices([-5, 7], k=3000), "text": texts, "last": range(3000, 0, -1)})[5:]
    for by in (frame.columns, frame.columns[1:]):
        assert sorted_by(frame, by).equals(frame.sort(by))


@pytest.mark.essential
@pytest.mark.parametrize("seed", seed_range("groupings", test=15, prove=1000))
def test_runs_and_small_ranges_have_the_groups_keys_and_extremes_of_single_rows(seed: int) -> None:
    rng = random.Random(seed)
    numbers = np.random.default_rng(seed)
    ranges = [[-1, 0, 1], [(1 << 63) - 2, (1 << 63) - 1], list(range(900))]
    frame = pl.DataFrame(
        pl.Series(str(at), rng.choices(rng.choice([*VALUES[:4], *ranges]), k=5000)) for at in range(rng.randint(1, 3))
    )[np.arange(5000) // rng.choice([1, 5, 700])][3 : rng.choice([100, 5000, 5000])]
    values = numbers.integers(-9, 9, frame.height)
    groups = find_groups(frame)
    members: dict[Any, list[int]] = {}
    for index, row in enumerate(frame.rows()):
        members.setdefault(row, []).append(index)
    assert groups.firsts[groups.numbers].tolist() == [members[row][0] for row in frame.rows()]
    for is_max, find in ((True, np.argmax), (False, np.argmin)):
        expected = [rows[find(values[rows])] for rows in members.values()]
        assert groups.extreme_rows(values, is_max=is_max).tolist() == expected
    assert group_keys(frame).to_list() == list(map(key_of, frame.rows()))


@pytest.mark.essential
@pytest.mark.parametrize("bits", [1, 20, 29, 63])
@pytest.mark.parametrize("rows", [0, 1, 1000])
def test_the_sort_order_is_stable_for_any_range(bits: int, rows: int) -> None:
    rng = np.random.default_rng(bits)
    first, second = rng.choice(rng.integers(-(1 << bits), 1 << bits, 20), (2, rows))
    assert sort_order(first, second).tolist() == np.lexsort((second, first)).tolist()


def test_values_with_one_hash_are_left_to_polars(monkeypatch: pytest.MonkeyPatch) -> None:
    column = pl.Series(["a long text, one", "a long text, two"] * 2000)
    assert groups_of([column]) is not None
    monkeypatch.setattr(pl.Series, "hash", lambda each: pl.Series(np.zeros(len(each), np.uint64)))
    assert groups_of([column]) is None


def test_a_sum_that_may_overflow_is_left_to_polars() -> None:
    groups = groups_of([pl.Series([1] * 4096)])
    assert groups is not None
    assert groups.reduced(pl.Series([-(1 << 52)] * 4096), "sum") is None


class Sale(msgspec.Struct):
    shop: int
    item: str
    price: int
    discount: int | None
    at: int


def results(seed: int) -> dict[str, list[Any]]:
    app = App("sales")
    second = timedelta(seconds=1)
    sales = app.stream("sales", value=Sale, timestamp="at", idle=None)
    simple = {"n": count(), "total": sum("price"), "low": min("price"), "high": max("price")}
    recent = sales.group_by("shop", "item").window(hopping(3 * second, every=second)).aggregate("recent", **simple)
    recent.to("recent")
    per_window = recent.group_by(start="window_start").window(tumbling(second))
    per_window.aggregate("ranks", most=top(1, by="n", ties=True), least=bottom(3, by="total")).to("ranks")
    sales.group_by("item").window(tumbling(second)).aggregate("nulls", low=min("discount")).to("nulls")
    sales.group_by("shop").window(tumbling(second)).aggregate("best", n=count(), best=top(2, by="price")).to("best")
    sales.group_by("shop").window(session(second / 20)).aggregate("visits", **simple).to("visits")
    per_window.aggregate("first", most=top(1, by="n", ties=True)).to("first")
    cheapest = {"sales": bottom(1, by="price", ties=True), "discounted": top(1, by="discount")}
    sales.group_all().window(tumbling(second)).aggregate("cheapest", **cheapest).to("cheapest")
    rng = random.Random(seed)
    driver = TestDriver(app)
    for begin in range(0, 6000, 2000):
        for time in range(BEGIN_MS + begin, BEGIN_MS + begin + 2000):
            item = rng.choice(["tea", "a name that is not short"])
            discount = rng.choice([1, 2, None])
            driver.put(
                "sales", Sale(rng.randrange(20), item, rng.randint(-50, 50), discount, time - rng.randrange(300))
            )
        driver.run()
    return {
        topic: sorted(map(repr, driver.read(topic)))
        for topic in ("recent", "ranks", "nulls", "best", "visits", "first", "cheapest")
    }


def test_programs_have_the_same_results_without_the_fast_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    found = []
    for rows in (1, 1 << 30):
        monkeypatch.setattr(grouping, "ROWS_MIN", rows)
        monkeypatch.setattr(ranked_rows, "ROWS_MIN", rows)
        monkeypatch.setattr(fragments, "_ROWS_MIN", rows)
        found.append(results(seed=0))
    assert all(found[0].values())
    assert found[0] == found[1]
