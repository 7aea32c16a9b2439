"""A change passes through the plan in memory, and each table's operator runs once for all partitions."""

import random
from collections import Counter

import msgspec
import pytest

from moldau.streams import App, col, count, max, sum
from moldau.streams.engine.stages import operator_stage
from moldau.streams.operators.latest_rows import LatestRows
from moldau.streams.state.slotted_map import SLOT_PREFIX
from moldau.streams.testing import TestDriver


class Order(msgspec.Struct):
    customer: str | None
    cents: int


class Customer(msgspec.Struct):
    region: str


def shop(*, with_all_operators=False):
    app = App("shop")
    orders = app.table("orders", value=Order)
    customers = app.table("customers", value=Customer)
    placed = orders.join(customers, on="customer")
    placed.group_by("region").aggregate("regions", cents=sum("cents"), most=max("cents")).to("regions")
    if with_all_operators:
        orders.filter(lambda order: order.cents > 2).group_by("cents").aggregate("prices", n=count()).to("prices")
        both = orders.merge(orders.filter(col("cents") > 4), ordered=False)
        both.group_by("cents").aggregate("twice", n=count())
        orders.with_key("customer").to("by-customer")
        orders.select("cents").materialize("amounts").to("amounts")
    return app


def test_one_commit_takes_a_change_to_the_output_without_repartition_topics():
    driver = TestDriver(shop(), partitions=3)
    driver.send("customers", Customer("north"), key="ann")
    driver.put("orders", Order("ann", 5), key="1")
    driver._feed_topic("orders")
    driver._engine.commit(driver.now_ms)
    assert [record.json()["cents"] for record in driver.read("regions")] == [5]
    assert not [topic for topic in driver._order if topic.endswith("-repartition")]


def test_an_operator_runs_once_for_all_partitions_and_not_without_input(monkeypatch):
    driver = TestDriver(shop(), partitions=4)
    runs = Counter()
    advance = LatestRows.advance
    driver.run()

    def counted(operator, *arguments):
        runs[operator._context.plan.what.name] += 1
        return advance(operator, *arguments)

    monkeypatch.setattr(LatestRows, "advance", counted)
    for number in range(20):
        driver.put("orders", Order("ann", number), key=str(number))
    driver.run()
    assert runs == {"orders-table": 1}


def test_rows_do_not_overtake_those_in_a_repartition_topic():
    app = App("shop")
    app.table("orders", value=Order).to("latest")
    driver = TestDriver(app)
    driver.run()
    for cents, limit_bytes in (1, 0), (2, 1 << 20):
        driver._engine.handover.limit_bytes = limit_bytes
        driver.put("orders", Order("ann", cents), key="1")
        driver._feed("orders", {0: driver.read("orders")})
        driver._engine.commit(driver.now_ms)
    driver.run()
    assert [record.json()["cents"] for record in driver.read("latest")] == [2]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_one_run_for_all_partitions_leaves_each_partition_as_its_own_run_would(seed, monkeypatch):
    def contents(combined_rows):
        monkeypatch.setattr(operator_stage, "COMBINED_ROWS", combined_rows)
        driver = TestDriver(shop(with_all_operators=True), partitions=3)
        dice = random.Random(seed)
        names = ["ann", "b\0b", "cy\0", "", "d#1"]
        for _ in range(6):
            driver.run()
            for key in dice.sample(range(300), 100):
                order = Order(dice.choice(names), dice.randrange(9))
                driver.put("orders", order if dice.random() < 0.8 else None, key=f"order-{key:030}")
            for name in dice.sample(names, 3):
                driver.put("customers", Customer(dice.choice(names)), key=name)
        driver.run()
        topics = [*driver._plan.changelogs, "regions", "prices", "amounts"]
        latest = {(topic, row.partition, row.key): row.value for topic in topics for row in driver.read(topic)}
        # The order of the writes decides which slot an entry gets, so name it by its own key.
        for topic, partition, key in [place for place in latest if place[0] in driver._plan.changelogs]:
            if key.startswith(SLOT_PREFIX) and (record := latest.pop((topic, partition, key))):
                key_end = 4 + int.from_bytes(record[:4])
                latest[topic, partition, record[4:key_end]] = record
        # The rows of a join's page are in the order of their arrival.
        return {place: sorted(value) for place, value in latest.items() if value and place[2] != b"checkpoint"}

    assert contents(1000) == contents(0)
