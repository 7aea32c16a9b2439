"""One run for all partitions of a table gives the same records and changelogs as separate runs."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any
from unittest.mock import patch

import msgspec
import polars as pl
import pytest

from moldau import streams
from moldau.streams import App, TestDriver, count, hopping, tumbling
from moldau.streams.aggregation.partial import combined_partitions, early_results, layered_frame
from moldau.streams.aggregation.partial.partial_aggregates import Aggregator
from moldau.streams.aggregation.partial.table_changelog import TableChangelog
from moldau.streams.aggregation.partial.table_partition import TablePartition
from moldau.streams.state import row_tuples
from tests.support.scale import amount, seed_range

SECOND = timedelta(seconds=1)
PARTITIONS = 3


class Sale(msgspec.Struct):
    shop: str | None
    cents: int
    weight: float = 0.0
    price: Decimal = Decimal(0)
    day: datetime = datetime(2020, 1, 1, tzinfo=UTC)


def sums(grouped: Any, **more: Any) -> Any:
    return grouped.aggregate("t", n=count(), total=streams.sum("cents"), **more)


def in_order(left: Sale, right: Sale) -> Sale:
    return Sale(f"{left.shop}{right.shop}", right.cents)


TUMBLING = tumbling(6 * SECOND)
HOPPING = hopping(7 * SECOND, every=3 * SECOND)
TABLES: dict[str, Callable[[Any], Any]] = {
    "floats": lambda sales: sums(sales.group_by("shop").with_nulls(), w=streams.sum("weight")),
    "types": lambda sales: sums(sales.group_by("day", "price"), p=streams.sum("price"), d=streams.max("day")),
    "by-key": lambda sales: sums(sales.group_by_key(), shops=streams.approx_count_distinct("shop")),
    "ttl": lambda sales: sums(sales.group_by("shop"), ttl=3 * SECOND),
    "closing": lambda sales: sums(sales.group_by("shop").window(TUMBLING, revise_for=3 * SECOND)),
    "early": lambda sales: sums(sales.group_by_key().window(TUMBLING, emit="update")),
    "hopping": lambda sales: sums(sales.group_by("shop").window(HOPPING, emit="update")),
    "interval": lambda sales: sums(sales.group_by("shop").window(HOPPING, emit=2 * SECOND)),
    "clock": lambda sales: sums(sales.group_by("shop").window(HOPPING, time="processing")),
    "reduce": lambda sales: sales.group_by_key().window(HOPPING, emit="update").reduce("t", in_order),
}


def put_sale(driver: TestDriver, rng: random.Random) -> None:
    """Write a random record. Equal keys go to different partitions, and a few values overflow their sums."""
    sale = Sale(
        shop=rng.choice([None, *"abcdefgé"]),
        cents=rng.choices([rng.randrange(100), 1 << 62], [12, 1])[0],
        weight=rng.choice([0.1, 1e17, -1e17]),
        price=Decimal(rng.choice(["1.5", "1.50", "-7"])),
        day=datetime(rng.choice([1900, 2020, 9000]), 1, 1, 0, 0, 0, 1, tzinfo=UTC),
    )
    time = driver.now_ms - rng.randrange(2000)
    driver.put("sales", sale, key=rng.choice("uvwxy"), at=time, partition=rng.randrange(PARTITIONS))


def history(name: str, seed: int) -> list[object]:
    """Return, for each step of a random run, the table's results by key, its compacted changelog and its drops."""
    app = App("app")
    table = TABLES[name](app.stream("sales", value=Sale, errors="skip", idle=2 * SECOND))
    table.to("out")
    if name in ("floats", "ttl", "early", "hopping"):  # A filter needs the old rows.
        table.filter(streams.col("n") < 3).to("rare")
    rng = random.Random(f"{name} {seed}")
    driver = TestDriver(app, partitions=PARTITIONS, strict_clock=True, memory_bytes=[1 << 30, 60_000][seed % 3 == 2])
    steps: list[object] = []
    changelog = {}
    for _ in range(amount("combined_steps", test=8, prove=30)):
        for _ in range(rng.choice([0, 4, 12, 12])):
            put_sale(driver, rng)
        driver.advance(rng.choice([0.5, 1, 1, 4]) * SECOND)
        results = defaultdict(list)
        for topic in "out", "rare":
            for record in driver.read(topic):
                results[topic, record.key].append(record)
        if name in (
            "by-key",
            "early",
            "reduce",
        ):  # The results of different partitions have no defined order.
            for records in results.values():
                records.sort(key=repr)
        changelog |= {(record.partition, record.key): record.value for record in driver.read("app-t-changelog")}
        steps += [results, {key: value for key, value in changelog.items() if value}, driver.dropped]
        rng.choices([driver.run, driver.save, driver.restart], [8, 1, 1])[0]()
    driver.close()
    return steps


@pytest.mark.slow
@pytest.mark.parametrize("name", TABLES)
@pytest.mark.parametrize("seed", seed_range("combined_partitions", test=1, prove=12))
def test_one_run_equals_separate_runs(name: str, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layered_frame, "_TUPLE_ROWS", 2)
    monkeypatch.setattr(row_tuples, "_NEWEST_ROWS", 1)
    monkeypatch.setattr(layered_frame, "_MIN_LAYER_ROWS", 2 + seed % 2 * 100)
    monkeypatch.setattr(early_results, "QUERY_ROWS", 4)
    with spy(TablePartition, "put_merged") as put_merged:
        combined = history(name, seed)
    assert put_merged.called
    monkeypatch.setattr(combined_partitions, "COMBINED_ROWS", 0)
    monkeypatch.setattr(TablePartition, "_is_due", lambda *_: True)
    assert combined == history(name, seed)


def spy(owner: type, method: str) -> Any:
    return patch.object(owner, method, autospec=True, side_effect=getattr(owner, method))


def test_a_small_batch_takes_one_run_and_leaves_other_partitions_alone() -> None:
    app = App("app")
    sums(app.stream("sales", value=Sale).group_by("shop")).to("out")
    driver = TestDriver(app, partitions=12)
    driver.run()
    for partition, shop in enumerate("abcabc"):
        driver.put("sales", Sale(shop, 1), partition=partition)
    with (
        spy(Aggregator, "finish") as finish,
        spy(pl.DataFrame, "lazy") as query,
        spy(TableChangelog, "save_checkpoint") as checkpoint,
    ):
        driver.run()
    changed = {record.partition for record in driver.read("out")}
    assert len(changed) > 1
    assert (finish.call_count, query.call_count, checkpoint.call_count) == (1, 0, len(changed))


def test_equal_keys_of_different_partitions_stay_separate_groups() -> None:
    app = App("app")
    sums(app.stream("sales", value=Sale).group_by_key()).to("out")
    driver = TestDriver(app, partitions=2)
    for partition, cents in (0, 1), (1, 10), (0, 100):
        driver.put("sales", Sale("a", cents), key="k", partition=partition)
    driver.run()
    assert [record.json()["total"] for record in driver.read("out")] == [101, 10]
