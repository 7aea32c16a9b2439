"""A shared view is computed once, and gives its readers the same rows as a plain view."""

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.errors import StateMismatch
from moldau.streams.sql.syntax.errors import SqlError

pytestmark = pytest.mark.slow

READERS = {
    "by_region": "SELECT region, sum(amount) AS amount FROM placed GROUP BY region",
    "large": "SELECT count(*) AS n FROM placed WHERE amount > 5",
}


def shop(option="shared = true", readers=tuple(READERS)):
    app = App("shop")
    app.sql(f"""
        CREATE TABLE orders (id TEXT PRIMARY KEY, customer TEXT, amount INT);
        CREATE TABLE customers (id TEXT PRIMARY KEY, region TEXT);
        CREATE VIEW placed WITH ({option}) AS SELECT region, amount FROM orders JOIN customers c ON customer = c.id
    """)
    for name in readers:
        app.sql(f"CREATE MATERIALIZED VIEW {name} AS {READERS[name]}")
    return app


def with_orders(app):
    driver = TestDriver(app, partitions=2)
    driver.put("customers", {"region": "north"}, key="ann")
    for key, amount in ("1", 4), ("2", 7), ("3", 7):
        driver.put("orders", {"customer": "ann", "amount": amount}, key=key)
    driver.run()
    return driver


def check_changes(driver, app):
    driver.send("orders", None, key="3")
    driver.send("customers", {"region": "south"}, key="ann")
    assert app.view("by_region").rows() == [{"region": "south", "amount": 11}]
    assert app.view("large").rows() == [{"n": 1}]


@pytest.mark.parametrize(("shared", "joins"), [("true", {"placed-join"}), ("false", {"by_region-join", "large-join"})])
def test_readers_share_one_join(shared, joins):
    app = shop(f"shared = {shared}")
    assert {name for name in app.plan().operators if name.endswith("join")} == joins
    assert set(app.plan().outputs) == set(READERS)
    check_changes(with_orders(app), app)


@pytest.mark.parametrize("readers", [[], ["large"]])
def test_a_rebuild_gives_a_new_reader_the_earlier_rows(readers):
    driver = with_orders(shop(readers=readers))
    driver.restart(app := shop(), rebuild=True)
    check_changes(driver, app)


@pytest.mark.parametrize(("before", "after"), [("false", "true"), ("true", "false")])
def test_changing_the_option_needs_a_rebuild(before, after):
    driver = with_orders(shop(f"shared = {before}"))
    with pytest.raises(StateMismatch, match="rebuild"):
        driver.restart(shop(f"shared = {after}"))
    driver.restart(app := shop(f"shared = {after}"), rebuild=True)
    check_changes(driver, app)


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("topic = 'a'", "only a materialized view"),
        ("share = true", "did you mean shared"),
        ("shared = 2", "use 'true'"),
    ],
)
def test_invalid_options_are_rejected(option, message):
    with pytest.raises(SqlError, match=message):
        shop(option)
