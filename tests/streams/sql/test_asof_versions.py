"""An ASOF JOIN with a keyed table gets the exact version, or counts what it has missed."""

from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver

pytestmark = pytest.mark.slow

START = datetime(2025, 1, 1, tzinfo=UTC)
SECOND = 1_000_000


def shop(options="", condition="placed >= since"):
    app = App("shop")
    app.sql(f"""
        CREATE TABLE orders (item TEXT, placed TIMESTAMPTZ) WITH (timestamp = 'placed');
        CREATE TABLE prices (id TEXT PRIMARY KEY, cents BIGINT, since TIMESTAMPTZ) WITH (timestamp = 'since' {options});
        CREATE MATERIALIZED VIEW v AS SELECT cents FROM orders ASOF LEFT JOIN prices p ON item = id AND {condition};
    """)
    return TestDriver(app, now_ms=int(START.timestamp() + 100) * 1000)


def price(driver, micros, cents, item="lamp"):
    since = None if micros is None else START + timedelta(microseconds=micros)
    driver.send("prices", {"cents": cents, "since": since}, key=item)


def order(driver, micros, item="lamp"):
    driver.send("orders", {"item": item, "placed": START + timedelta(microseconds=micros)})


def billed(driver):
    return [record.json()["cents"] for record in driver.read("v")]


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("placed >= since", [1, 2, 3, 4]),
        ("placed > since", [1, 1, 3, 4]),
    ],
)
def test_versions_in_one_millisecond_keep_their_order(condition, expected):
    driver = shop(condition=condition)
    for micros, cents in (-(10**16), 1), (100, 2), (900, 4), (500, 3), (None, 5):
        price(driver, micros, cents)
    for micros in 0, 100, 600, 100 * SECOND:
        order(driver, micros)
    assert (billed(driver), driver.dropped) == (expected, {})


@pytest.mark.parametrize(("grace", "expected", "dropped"), [("0", [1, 3], {"late": 1}), ("10 seconds", [2, 3], {})])
def test_a_version_after_its_order_is_late_unless_the_join_waits(grace, expected, dropped):
    driver = shop(f", grace = '{grace}'")
    price(driver, 0, 1)
    order(driver, 2 * SECOND)
    driver.restart()
    price(driver, SECOND, 2)
    price(driver, SECOND, 9, "desk")
    price(driver, 3 * SECOND, 3)
    order(driver, 4 * SECOND)
    driver.advance(timedelta(minutes=1))
    assert (billed(driver), driver.dropped) == (expected, dropped)


def test_what_is_older_than_the_history_is_counted():
    driver = shop(", history = '10 seconds'")
    price(driver, 0, 9, "desk")
    price(driver, 0, 1)
    price(driver, 5 * SECOND, 2)
    order(driver, SECOND, "chair")
    order(driver, 60 * SECOND)
    order(driver, SECOND)
    order(driver, SECOND, "desk")
    price(driver, 0, 7, "chair")
    assert (billed(driver), driver.dropped) == ([None, 2, 9], {"expired": 1, "late": 1})


def test_a_join_that_is_added_later_sees_earlier_versions():
    script = """
        CREATE TABLE orders (item TEXT);
        CREATE TABLE prices (id TEXT PRIMARY KEY, cents BIGINT) WITH (grace = '1 second');
        CREATE MATERIALIZED VIEW newest AS FROM prices;
        CREATE MATERIALIZED VIEW ordered AS FROM orders;
    """
    first, second = App("shop"), App("shop")
    first.sql(script)
    second.sql(f"""{script} CREATE MATERIALIZED VIEW v AS SELECT sum(cents) AS cents
        FROM orders o ASOF JOIN prices p ON item = id AND o._timestamp >= p._timestamp""")
    driver = TestDriver(first, partitions=2)
    for cents in 1, 10:
        driver.send("prices", {"cents": cents}, key="lamp")
        driver.send("orders", {"item": "lamp"})
        driver.advance(timedelta(minutes=1))
    driver.restart(second, rebuild=True)
    driver.advance(timedelta(minutes=1))
    assert (billed(driver)[-1], driver.dropped) == (11, {})


@pytest.mark.usefixtures("own_databases")
@pytest.mark.parametrize(("bound", "expected"), [("window_start", [2, 3]), ("window_end", [6, 3])])
def test_the_windows_of_a_python_stream_are_priced_at_a_bound(bound, expected):
    class Order(msgspec.Struct):
        item: str
        placed: datetime

    def cost(count: int, cents: int) -> int:
        return count * cents

    app = App("shop")
    script = f"""
        CREATE TABLE prices (id TEXT PRIMARY KEY, cents BIGINT, since TIMESTAMPTZ) WITH (history = '0');
        CREATE MATERIALIZED VIEW v AS SELECT cost(n, cents) AS cents
        FROM (SELECT item, {bound}, sum(1) AS n FROM tumble(orders, placed, '10s') GROUP BY ALL)
        ASOF JOIN prices ON item = id AND {bound} >= since"""
    orders = app.stream("orders", value=Order, timestamp="placed")
    app.sql(script, tables={"orders": orders}, grace=timedelta(seconds=5), functions=[cost])
    driver = TestDriver(app, now_ms=int(START.timestamp() + 100) * 1000)
    for second, cents in (0, 1), (5, 2), (10, 3):
        price(driver, second * SECOND, cents)
    for second in 1, 11, 9:
        order(driver, second * SECOND)
    driver.advance(timedelta(minutes=1))
    assert (billed(driver), driver.dropped) == (expected, {})


def test_with_once_an_order_within_the_grace_waits_for_a_later_run():
    driver = shop(", grace = '10 seconds'")
    driver._clock.once = True
    order(driver, 2 * SECOND)
    driver.restart()
    price(driver, SECOND, 2)
    order(driver, 20 * SECOND)
    assert (billed(driver), driver.dropped) == ([2], {})


def test_versions_with_a_timestamp_column_are_not_found_by_their_records_timestamps():
    with pytest.raises(ValueError, match="timestamp column of this table is since"):
        shop(condition="placed >= p._timestamp")


@pytest.mark.parametrize("kind", ["VIEW", "MATERIALIZED VIEW"])
def test_views_of_a_keyed_table_have_its_versions(kind):
    app = App("shop")
    app.sql(f"""
        CREATE TABLE orders (item TEXT, placed TIMESTAMPTZ) WITH (timestamp = 'placed');
        CREATE TABLE prices (id TEXT PRIMARY KEY, cents BIGINT, since TIMESTAMPTZ) WITH (timestamp = 'since');
        CREATE {kind} written AS SELECT id, since, cents + epoch_ms(_timestamp) % 1000 AS cents FROM prices;
        CREATE {kind} doubled (id, since, cents) AS SELECT id, since, 2 * cents FROM written;
        CREATE MATERIALIZED VIEW v AS SELECT cents FROM orders ASOF LEFT JOIN doubled ON item = id AND placed >= since;
    """)
    driver = TestDriver(app, now_ms=int(START.timestamp() + 100) * 1000 + 500)
    price(driver, 0, 1)
    price(driver, 2 * SECOND, 2)
    order(driver, SECOND)
    assert billed(driver) == [1002]
