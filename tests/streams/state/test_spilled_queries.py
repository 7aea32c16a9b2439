"""Queries of tables, joins and aggregates return the committed rows, wherever their state is."""

from random import Random

import msgspec
import pytest

from moldau import streams
from moldau.streams.state.disk_store import DiskStore
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow

ORDERS = 1200  # A partition then has several pages of keys.
CUSTOMERS = 150


class Order(msgspec.Struct):
    number: int
    customer: str


class Customer(msgspec.Struct):
    city: int


class Parcel(msgspec.Struct):
    grams: int


def shop():
    app = streams.App("shop")
    orders = app.table("orders", value=Order, name="orders")
    placed = orders.join(app.table("customers", value=Customer), on="customer", how="left", name="placed")
    placed.group_by("customer").aggregate("totals", n=streams.count(), last=streams.max("number"))
    orders.join(app.table("parcels", value=Parcel), how="outer", name="shipped").to("shipped")
    return app


def expected_tables(orders, customers, parcels):
    numbers = {}
    for order in orders.values():
        numbers.setdefault(order["customer"], []).append(order["number"])
    nulls = dict.fromkeys(["number", "customer", "grams"])
    return {
        "orders": orders,
        "placed": {key: order | customers.get(order["customer"], {"city": None}) for key, order in orders.items()},
        "shipped": {key: nulls | orders.get(key, {}) | parcels.get(key, {}) for key in orders | parcels},
        "totals": {key: {"customer": key, "n": len(own), "last": max(own)} for key, own in numbers.items()},
    }


def without_key(row):
    return row and {name: value for name, value in row.items() if name != "_key"}


@pytest.mark.parametrize("memory_bytes", [0, 600_000], ids=["spilled", "partly spilled"])
@pytest.mark.parametrize("seed", seed_range("spilled_query_seeds", test=1, prove=100))
def test_queries_equal_a_model(seed, memory_bytes, monkeypatch):
    scans = []
    scan = DiskStore.scan
    monkeypatch.setattr(DiskStore, "scan", lambda *arguments: scans.append(1) or scan(*arguments))
    random = Random(seed)
    app = shop()
    driver = streams.TestDriver(app, partitions=2, memory_bytes=memory_bytes)
    inputs = {"orders": {}, "customers": {}, "parcels": {}}

    def change(topic, keys, **row):
        key = f"k{random.randrange(keys)}"
        inputs[topic][key] = row
        if random.random() < 0.2:
            del inputs[topic][key]
        driver.put(topic, msgspec.json.encode(row) if key in inputs[topic] else None, key=key)

    for step, changes in enumerate([1500, 10, 400, 10, 10, 400]):
        for _ in range(changes):
            customer = random.choice([0, random.randrange(CUSTOMERS)])
            change("orders", ORDERS, number=random.randrange(10**9), customer=f"k{customer}")
            change("customers", CUSTOMERS, city=random.randrange(50))
            change("parcels", ORDERS, grams=random.randrange(50))
        driver.run()
        if step == 3:
            driver.restart()
        for name, rows in expected_tables(**inputs).items():
            view = app.view(name)
            assert list(map(without_key, view.rows(first=ORDERS))) == [rows[key] for key in sorted(rows)]
            within = [rows[key] for key in sorted(rows) if "k2" <= key < "k3"]
            assert list(map(without_key, view.rows(first=ORDERS, start="k2", stop="k3"))) == within
            keys = [f"k{number}" for number in random.sample(range(CUSTOMERS), 15)]
            assert [without_key(view.get(key)) for key in keys] == list(map(rows.get, keys))
        highest = sorted((order["number"] for order in inputs["orders"].values()), reverse=True)[:100]
        assert [row["number"] for row in app.view("placed").rows(by="number")] == highest
    driver.close()
    assert scans
