"""An edited script gives the new query's answer, or stops."""

import json

import pytest

from moldau.streams import App, StateMismatch, TestDriver
from tests.support.sql_views import current_rows

pytestmark = pytest.mark.slow

SCRIPT = """
CREATE TABLE bids (item TEXT, price BIGINT, note TEXT);
CREATE MATERIALIZED VIEW totals AS SELECT item, sum(price * 2) AS total FROM bids WHERE price > 0 GROUP BY item;
"""


def app_of(script):
    app = App("shop")
    app.sql(script)
    return app


def started():
    driver = TestDriver(app_of(SCRIPT))
    for price in 1, 10:
        driver.send("bids", {"item": "lamp", "price": price})
    return driver


def totals(driver):
    driver.send("bids", {"item": "lamp", "price": 100})
    return [json.loads(row)["total"] for row in current_rows(driver.read("totals"))]


@pytest.mark.parametrize(("old", "new", "total"), [("> 0", "> 5", 220), ("* 2", "* 3", 333), ("sum", "max", 200)])
def test_another_query_needs_a_rebuild(old, new, total):
    driver = started()
    with pytest.raises(StateMismatch):
        driver.restart(app_of(SCRIPT.replace(old, new)))
    driver.restart(app_of(SCRIPT.replace(old, new)), rebuild=True)
    assert totals(driver) == [total]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("sum(price * 2)", "\n  SUM( Bids.PRICE*2 ) -- doubled\n"),
        ("TEXT);", "TEXT); CREATE MATERIALIZED VIEW notes AS SELECT note, _key FROM bids;"),
    ],
)
def test_the_same_query_keeps_its_state(old, new):
    driver = started()
    driver.restart(app_of(SCRIPT.replace(old, new)))
    assert totals(driver) == [222]
