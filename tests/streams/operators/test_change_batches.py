"""Operators that apply a whole batch of changes agree with simple models that take one row at a time."""

from __future__ import annotations

import math
from datetime import UTC, date, datetime
from decimal import Decimal
from fractions import Fraction
from itertools import count
from random import Random
from uuid import UUID

import msgspec
import pytest

from moldau import streams
from moldau.streams import App, TestDriver
from moldau.streams.aggregation.elements import canonical_json, has_canonical_json
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.values.schema import value_type
from moldau.streams.engine import operator_services
from moldau.streams.execution.work_budget import WorkBudget
from moldau.streams.operators.row_results import RowResults
from moldau.streams.state.keyed_store import KeyedStore
from tests.support.scale import seed_range


class Row(msgspec.Struct):
    group: int
    whole: int | None = None
    real: float | None = None
    money: Decimal | None = None


def random_row(dice: Random) -> Row:
    real = math.ldexp(dice.uniform(-1, 1), dice.choice([0, 10, 70, 1000, -1060]))
    numbers = dice.randrange(-(2**63), 2**63), real, Decimal(f"{dice.randrange(-(10**30), 10**30)}E-9")
    return Row(dice.randrange(20), *(None if dice.random() < 0.2 else number for number in numbers))


def update_table(table: dict[bytes, dict], driver: TestDriver) -> None:
    driver.run()
    for record in driver.read("out"):
        if record.value is None:
            del table[record.key]
        else:
            table[record.key] = record.json()


def exact_mean(rows: list[Row], field: str) -> float | None:
    numbers = [Fraction(number) for row in rows if (number := getattr(row, field)) is not None]
    return float(sum(numbers) / len(numbers)) if numbers else None


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("change_batches", test=2, prove=30))
def test_means_of_changing_rows_are_exact_in_batches_of_any_size(seed):
    app = App("app")
    dice = Random(seed)
    fields = ("whole", "real", "money")
    means = {field: streams.mean(field) for field in fields}
    app.table("rows", value=Row).group_by("group").aggregate("means", **means).to("out")
    driver = TestDriver(app)
    rows = {}
    table = {}
    for size in (1, 3, 40, 600, 600, 2):
        for key in map(str, dice.choices(range(700), k=size)):
            rows[key] = random_row(dice) if dice.random() < 0.8 else None
            driver.put("rows", rows[key], key=key)
        update_table(table, driver)
        groups = {}
        for row in filter(None, rows.values()):
            groups.setdefault(row.group, []).append(row)
        assert table == {
            b"%d" % group: {"group": group, **{field: exact_mean(members, field) for field in fields}}
            for group, members in groups.items()
        }


@pytest.mark.parametrize("seed", seed_range("change_batches", test=2, prove=30))
def test_a_top_n_keeps_the_changes_for_which_a_commit_had_no_time(seed, monkeypatch):
    monkeypatch.setattr(operator_services, "_FIRST_PIECE", 2)
    app = App("app")
    dice = Random(seed)
    place = {"place": streams.row_number()}
    app.table("rows", value=Row).over("top", place, group_by="group", order_by="whole", limit=("place", 2)).to("out")
    driver = TestDriver(app)
    rows = {}
    table = {}
    for _ in range(4):
        driver._clock.budget = WorkBudget(count().__next__)  # Each commit has time for one piece.
        for key in map(str, dice.choices(range(30), k=25)):
            rows[key] = Row(dice.randrange(4), dice.randrange(5)) if dice.random() < 0.8 else None
            driver.put("rows", rows[key], key=key)
        update_table(table, driver)
        assert {key: row["whole"] for key, row in table.items()} == {
            b"%d#%d" % (group, place): whole
            for group in range(4)
            for place, whole in enumerate(
                sorted(row.whole for row in rows.values() if row and row.group == group)[:2], 1
            )
        }
        driver.restart()


@pytest.mark.parametrize("seed", seed_range("change_batches", test=3, prove=30))
def test_a_batch_of_sent_results_is_stored_like_single_results(seed):
    dice = Random(seed)
    step = App("app").table("rows", value=Row).select("group")._step
    stores = (KeyedStore(), KeyedStore())
    assert step.is_table
    batched, single = (RowResults(store, step) for store in stores)
    for _ in range(30):
        ids = dice.choices([b"", b"a", b"b", b"c"], k=dice.randrange(9))
        results = dice.choices([None, None, b"1", b"2"], k=len(ids))
        removed = {}
        for index, (row, result) in enumerate(zip(ids, results, strict=True)):
            if result is not None:
                single.put(row, result, 0)
            elif old := single.pop(row, 0):
                removed[index] = old
        assert batched.exchange(ids, results, [0] * len(ids)) == removed
        assert list(stores[0].range(b"")) == list(stores[1].range(b""))


@pytest.mark.parametrize(
    "cell",
    [
        Decimal("1.50"),
        Decimal("1E+3"),
        date(2026, 1, 2),
        datetime(2026, 1, 2, 3, 4, 5, 60, UTC),
        UUID(int=7),
        b"\xff",
        "é",
        math.nan,
    ],
)
def test_a_struct_of_scalars_has_one_encoding(cell):
    row_class = msgspec.defstruct("Flat", [("z", type(cell)), ("a", int | None)])
    value = value_type(row_class)
    row = row_class(cell, None)
    assert has_canonical_json(value)
    assert ValueSerde(value).encode_column([row]).to_list() == [canonical_json(row)]
