"""An edited script gives the new query's answer, or stops."""

import json
from datetime import timedelta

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


def started(script=SCRIPT):
    driver = TestDriver(app_of(script))
    for price in 1, 10:
        driver.send("bids", {"item": "lamp", "price": price})
    return driver


def totals(driver):
    driver.send("bids", {"item": "lamp", "price": 100})
    return [json.loads(row)["total"] for row in current_rows(driver.read("totals"))]


@pytest.mark.parametrize(
    ("old", "new", "total"), [("> 0", "> 5", 220), ("* 2", "* 3", 333), ("sum", "max", 200), ("BIGINT", "INT", 222)]
)
def test_another_query_needs_a_rebuild(old, new, total):
    driver = started()
    with pytest.raises(StateMismatch):
        driver.restart(app_of(SCRIPT.replace(old, new)))
    driver.restart(app_of(SCRIPT.replace(old, new)), rebuild=True)
    assert totals(driver) == [total]


def test_the_same_query_keeps_its_state():
    driver = started()
    driver.restart(app_of(SCRIPT.replace("sum(price * 2)", "\n  SUM( Bids.PRICE*2 ) -- doubled\n")))
    assert totals(driver) == [222]


@pytest.mark.parametrize(
    "script", [SCRIPT, SCRIPT.replace("sum", "").replace("GROUP BY item", "")], ids=["sum", "rows"]
)
def test_a_new_view_without_state_is_filled_and_an_edited_one_warns(script, caplog):
    driver = started(script)
    driver.read("totals")
    script = script.replace("TEXT);", "TEXT); CREATE MATERIALIZED VIEW prices AS SELECT price AS p, _key FROM bids;")
    with pytest.raises(StateMismatch, match="program: output 'prices': it is new"):
        driver.restart(app_of(script))
    driver.restart(app_of(script), rebuild=True)
    assert (driver.read("totals"), "rows that were written stay" in caplog.text) == ([], False)
    driver.restart(app_of(script.replace("price AS p", "-price AS p")))
    assert "output 'prices': its query or its steps have changed" in caplog.text
    driver.send("bids", {"price": 100})
    assert [record.json()["p"] for record in driver.read("prices")] == [1, 10, -100]


@pytest.mark.parametrize("key", ["PRIMARY KEY", ""])
def test_a_new_view_finds_the_versions_of_a_table_that_was_not_read_before(key):
    script = f"""CREATE TABLE o (g TEXT, t BIGINT) WITH (timestamp = 't'); CREATE MATERIALIZED VIEW x AS FROM o;
        CREATE TABLE p (id TEXT {key}, t BIGINT) WITH (timestamp = 't');"""
    driver = TestDriver(app_of(script))
    for time in 10, 20:
        driver.put("p", b'{"id": "a", "t": %d}' % time, key=b"a")
        driver.send("o", {"g": "a", "t": time + 1})
    script += "CREATE MATERIALIZED VIEW v AS SELECT p.t FROM o ASOF LEFT JOIN p ON g = id AND o.t >= p.t"
    driver.restart(app_of(script), rebuild=True)
    driver.advance(timedelta(minutes=1))
    assert [record.json()["t"] for record in driver.read("v")] == [10, 20]
