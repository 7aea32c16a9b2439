"""Rankings and distinct counts of changing rows, in large and small batches, against a computation over all rows."""

from collections import Counter
from contextlib import closing
from hashlib import blake2b
from random import Random
from unittest.mock import Mock

import msgspec
import pytest

from moldau import streams as s
from moldau.streams import App, Frame, TestDriver, col
from moldau.streams.aggregation import elements, multisets
from moldau.streams.aggregation.multisets import Multiset, add_counts
from moldau.streams.columnar.binary import as_spans
from moldau.streams.operators.over import operator
from moldau.streams.operators.over.rows import hash_column
from moldau.streams.state.keyed_store import KeyedStore
from tests.support.scale import seed_range

LARGE_ROWS = 16
SEEDS = seed_range("leader_seeds", test=2, prove=100)


class Item(msgspec.Struct):
    shop: str
    price: int | None
    name: str


@pytest.fixture(autouse=True)
def _few_rows_are_a_large_batch(monkeypatch):
    monkeypatch.setattr(elements, "QUERY_ROWS", LARGE_ROWS)
    monkeypatch.setattr(multisets, "QUERY_ROWS", LARGE_ROWS // 4)
    monkeypatch.setattr(operator, "QUERY_ROWS", LARGE_ROWS)


def random_commits(app, seed, *, deletes=True):
    """Change items, many of which are equal, and yield all items after each commit. Odd seeds spill."""
    random = Random(seed)
    items = {}
    with closing(TestDriver(app, memory_bytes=1 if seed % 2 else 1 << 24)) as driver:
        for commit in range(14):
            for _ in range(random.choice([1, 4, 2 * LARGE_ROWS])):
                key = str(random.randrange(40))
                item = Item(random.choice("aaaabbc"), random.choice([None, *range(-3, 6)]), random.choice(["x", "xy"]))
                items[key] = None if deletes and random.random() < 0.25 else item
                driver.put("items", items[key], key=key)
            driver.run()
            if commit == 7:
                driver.restart()
            yield list(filter(None, items.values()))


def rows_without_keys(app, table):
    return Counter(repr(row | {"_key": None}) for row in app.view(table).rows())


def expected_row(shop, items):
    prices = sorted(item.price for item in items if item.price is not None)
    return {
        "_key": shop,
        "shop": shop,
        "lowest": min(prices, default=None),
        "last_name": max(item.name for item in items),
        "prices": len(set(prices)),
        "highest": prices[::-1][:3],
        "cheapest": [price for price in prices if price in prices[:2]],
    }


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_aggregates_of_changing_rows_equal_those_of_the_current_rows(seed):
    app = App("app")
    app.table("items", value=Item).group_by("shop").aggregate(
        "shops",
        lowest=s.min("price"),
        last_name=s.max("name"),
        prices=s.count_distinct("price"),
        highest=s.top(3, "price"),
        cheapest=s.bottom(2, "price", ties=True),
    ).as_table("emitted")
    for items in random_commits(app, seed):
        shops = {item.shop for item in items}
        expected = {shop: expected_row(shop, [item for item in items if item.shop == shop]) for shop in shops}
        assert {row["shop"]: row for row in app.view("emitted").rows()} == expected


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("is_table", [True, False])
@pytest.mark.parametrize(
    "columns",
    [
        {"place": s.row_number(), "total": s.running(s.sum("price"))},
        {"place": s.rank(), "earlier": s.lag("price", 2), "high": s.running(s.min("price"), Frame(None, -2))},
        {"place": s.dense_rank(), "names": s.running(s.count_distinct("name"))},
    ],
    ids=["row_number", "rank", "dense_rank"],
)
def test_a_top_n_equals_a_filter_of_all_ranks(columns, is_table, seed):
    app = App("app")
    items = (app.table if is_table else app.stream)("items", value=Item)
    options = {"group_by": "shop", "order_by": [s.descending("price"), "name"]}
    items.over("top", columns, limit=("place", 5), **options).as_table("limited")
    items.over("all", columns, **options).filter(col("place") <= 5).as_table("filtered")
    for _ in random_commits(app, seed, deletes=is_table):
        assert rows_without_keys(app, "limited") == rows_without_keys(app, "filtered")
    assert rows_without_keys(app, "limited")


def test_a_row_is_retracted_from_a_top_n_whether_or_not_its_batch_has_nulls():
    app = App("app")
    order = [s.descending("price"), col("price") * 0.5, "name"]
    app.table("items", value=Item).over("top", {"place": s.rank()}, order_by=order, limit=("place", 1)).as_table("best")
    driver = TestDriver(app)
    driver.put("items", Item("a", None, "x"), key="1")
    driver.send("items", Item("a", 3, "x"), key="2")
    driver.send("items", None, key="2")
    assert [row["price"] for row in app.view("best").rows()] == [None]


@pytest.mark.parametrize("column_rows", [1, 100])
def test_a_retraction_of_an_unknown_element_is_ignored_in_a_batch_of_multisets(column_rows, monkeypatch):
    monkeypatch.setattr(multisets, "QUERY_ROWS", column_rows)
    store = KeyedStore()
    both = [Multiset(store, b"1"), Multiset(store, b"2")]
    add_counts(both, [{b"a": 1}, {b"a": 255}])
    assert add_counts(both, [{b"a": 0}, {b"b": -1}]).growths == [0, 0]
    applied = add_counts(both, [{b"a": -2, b"b": -1}, {b"a": 1, b"c": 2}])
    assert applied == ([{b"a": -1, b"b": 0}, {b"a": 1, b"c": 2}], [-1, 1])
    assert dict(store.range(b"")) == {b"2a": b"256", b"2c": b"2"}


@pytest.mark.slow
def test_the_hashes_of_a_column_are_blake2b():
    values = [Random(size).randbytes(size) for size in range(400)]
    assert hash_column(as_spans(values)).to_list() == [blake2b(value, digest_size=16).digest() for value in values]


def top_records(rank, seed):
    """Change many items with rising timestamps, and finally delete all. Return the records of their top-N."""
    random = Random(seed)
    names = ["x", '"\\/\0\b\x1f\x7f\u2028é', "y" * 300 * (seed % 2)]
    app = App("app")
    options = {"group_by": "shop", "order_by": [s.descending("price"), "name"], "limit": ("place", 3)}
    app.table("items", value=Item).over("top", {"place": rank}, **options).to("best")
    with closing(TestDriver(app, now_ms=10**6, partitions=1, memory_bytes=1 if seed % 2 else 1 << 24)) as driver:
        for commit, size in enumerate([100, 100, 4, 100, 20, 100, 4, 100]):
            for at in range(size):
                item = Item(random.choice("aaaabbc"), random.choice([None, *range(30)]), random.choice(names))
                driver.put("items", item, key=str(random.randrange(150)), at=100 * commit + at)
            driver.run()
        for key in range(150):
            driver.put("items", None, key=str(key))
            if key % 15 == 14:
                driver.run()
        return [(record.key, record.value, record.timestamp) for record in driver.read("best")]


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("rank", [s.row_number, s.rank, s.dense_rank])
def test_storing_the_rows_after_a_top_n_by_column_changes_no_record(rank, seed, monkeypatch):
    monkeypatch.setattr(operator, "store_trailing", Mock(wraps=operator.store_trailing))
    by_column = top_records(rank(), seed)
    assert operator.store_trailing.called
    monkeypatch.setattr(operator, "QUERY_ROWS", 1000)
    assert by_column == top_records(rank(), seed)
