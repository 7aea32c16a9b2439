"""ROLLUP, CUBE and GROUPING SETS have DuckDB's subtotals."""

import pytest

from moldau.streams import TestDriver
from tests.support.sql_generator import for_duckdb
from tests.support.sql_views import check_query, view_app

pytestmark = pytest.mark.slow


@pytest.mark.external
@pytest.mark.parametrize(
    "query",
    [
        "SELECT item, price % 2 AS p, grouping(item, price % 2), max(item) FROM bids GROUP BY ROLLUP (1, p)",
        "SELECT seller, sum(stock) FROM items GROUP BY CUBE (seller, stock) HAVING grouping(stock) = 1 OR stock > 0",
        "SELECT seller FROM items GROUP BY GROUPING SETS ((seller), seller, (), ROLLUP ((id, stock)))",
        "SELECT seller, grouping(seller) AS g FROM items GROUP BY seller",
        "FROM (SELECT item, count(*) FROM bids GROUP BY ROLLUP (item)) WHERE item IS NULL",
        "SELECT window_end, count(*) FROM tumble(bids, placed, INTERVAL 1 MINUTE) GROUP BY ROLLUP (window_end, item)",
        "SELECT window_end, item, count(*) FROM hop(bids, placed, INTERVAL 30 SECONDS, INTERVAL 1 MINUTE) "
        "WHERE price > 0 GROUP BY window_end, ROLLUP (item)",
    ],
)
def test_a_view_equals_duckdb(query):
    assert check_query(query, for_duckdb(query))


def test_the_grand_total_needs_no_rows_and_has_another_key_than_the_null_group():
    driver = TestDriver(view_app("SELECT seller, count(*) AS n FROM items GROUP BY ROLLUP (seller)"))

    def counts():
        latest = {record.key: record for record in driver.read("v")}
        return [record.json()["n"] for record in latest.values() if record.value]

    driver.run()
    assert counts() == [0]
    driver.send("items", {"seller": None}, key="a")
    assert counts() == [1, 1]
    driver.send("items", None, key="a")
    assert counts() == [0]


def test_the_groupings_share_one_join():
    plan = view_app("SELECT count(*) FROM bids JOIN items ON item = id GROUP BY ROLLUP (seller)").plan()
    assert [name for name in plan.operators if "join" in name] == ["v-join"]
