"""Continuous joins give DuckDB's answers, and bound their state where the conditions allow it."""

import re
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver
from moldau.streams.sql.syntax.errors import SqlError
from tests.support.sql_views import check_query, current_rows, view_app

pytestmark = pytest.mark.slow

PAIRS = "SELECT b.seq, a.seq AS other FROM bids b {} JOIN asks a ON {}"
NEAR = "a.placed BETWEEN b.placed - INTERVAL '20 seconds' AND b.placed + INTERVAL '40 seconds'"
PER_MINUTE = "(SELECT item, window_start, count(*) AS n FROM tumble({}, placed, INTERVAL '1 minute') GROUP BY ALL)"
WINDOWS = f"FROM {PER_MINUTE.format('bids')} b {{}} JOIN {PER_MINUTE.format('asks')} a USING (item, window_start)"
TUMBLED = """WITH j AS (SELECT {}.placed FROM bids b {})
    SELECT window_start, count(*) AS n FROM tumble(j, placed, INTERVAL '1 minute') GROUP BY ALL"""

QUERIES = [
    PAIRS.format("", "b.fee = a.amount AND b.seq < a.seq + 30"),
    PAIRS.format("FULL", f"b.item = a.item AND {NEAR} AND b.price > a.amount"),
    PAIRS.format("ASOF LEFT", "b.item = a.item AND b.seq < a.seq AND b.price > 0 AND a.amount > 0"),
    "SELECT seq FROM bids b SEMI JOIN asks a USING (item)",
    "SELECT seq FROM bids b ASOF ANTI JOIN asks a USING (item, placed)",
    "FROM bids RIGHT JOIN items ON item = id AND fee <= cost",
]
CONDITIONS = [
    PAIRS.format("LEFT", "b.item IS NOT DISTINCT FROM a.item AND b.price > 0"),
    f"SELECT item, window_start, b.n, a.n AS m {WINDOWS.format('LEFT')}",
    "FROM items ANTI JOIN sellers ON stock = rating OR seller = name",
    PAIRS.format("", "-b.rate = a.amount"),
    PAIRS.format("", "b.rate / 0 = a.amount / 0"),
    PAIRS.format("", "to_days(b.price::INT) = to_hours(24 * a.amount)"),
    PAIRS.format("FULL", "false"),
    "SELECT b.seq, c.tags FROM bids b JOIN bids c USING (tags)",
    "SELECT b.seq, a.placed FROM bids b ASOF LEFT JOIN asks a ON a.placed < b.placed",
    "SELECT id, fee FROM items ASOF LEFT JOIN bids ON stock >= fee",
    "SELECT seq, id FROM bids ASOF JOIN items ON item >= id",
    f"SELECT seq, n FROM bids JOIN {PER_MINUTE.format('asks')} "
    "ON placed >= window_start AND placed < window_start + INTERVAL '1 minute'",
    TUMBLED.format("a", f"JOIN asks a ON {NEAR}"),
    TUMBLED.format("b", f"LEFT JOIN asks a ON {NEAR}"),
    TUMBLED.format("b", "ASOF JOIN asks a USING (item, placed)"),
    TUMBLED.format("b", "JOIN asks a USING (item)"),
]
VARIANTS = [
    "SELECT id, name, country FROM items LEFT JOIN sellers ON seller = name AND stock >= rating",
    PAIRS.format("", "b.price::TEXT = a.amount"),
    PAIRS.format("", "(b.item, b.price) = (a.item, a.amount)"),
    PAIRS.format("LEFT", "b.placed = a.placed"),
    "SELECT count(*) AS n FROM items, sellers",
    "SELECT b.seq, a.placed FROM bids b ASOF JOIN asks a USING (item, placed)",
    "SELECT country, sum(price) AS s FROM bids JOIN items ON item = id LEFT JOIN sellers ON seller = name GROUP BY 1",
    TUMBLED.format("b", f"SEMI JOIN asks a ON {NEAR}"),
    TUMBLED.format("b", "SEMI JOIN asks a USING (item)"),
]
EVERY_KIND = [
    query
    for kind in ("", "LEFT", "RIGHT", "FULL", "SEMI", "ANTI")
    for query in (
        f"SELECT b.* FROM bids b {kind} JOIN asks a ON {NEAR} AND b.price > a.amount",
        f"FROM bids {kind} JOIN items ON item = id AND fee <= cost",
        f"FROM items {kind} JOIN sellers ON stock = rating OR seller = name",
        f"FROM sellers {kind} JOIN items ON seller = name",
        f"SELECT item, b.n {WINDOWS.format(kind)}",
    )
]


def check(query, **options):
    return check_query(query, re.sub(r"tumble\((\w+), placed", r"tumbled('\1'", query), **options)


@pytest.mark.parametrize("query", QUERIES)
def test_a_join_equals_duckdb(query):
    assert check(query)


@pytest.mark.parametrize("query", CONDITIONS)
def test_a_join_condition_equals_duckdb(query):
    # Equal keys of different types could go to different partitions.
    assert check(query, partitions=2 if "a.amount" in query else 1)


@pytest.mark.prove
@pytest.mark.parametrize("seed", [2, 3])
@pytest.mark.parametrize("query", QUERIES + CONDITIONS + VARIANTS + EVERY_KIND)
def test_every_kind_of_join_equals_duckdb(query, seed):
    check(query, seed=seed)


def joins_of(app):
    return [text for step in app.plan().steps if "join v-join:" in (text := str(step.what))]


@pytest.mark.parametrize(
    ("condition", "zone", "bound"),
    [
        (NEAR, "UTC", "within 0:00:20 before and 0:00:40 after"),
        ("a.placed > b.placed AND a.placed - b.placed < INTERVAL '1500 us'", "UTC", "and 0:00:00.002000 after"),
        ("a.placed = b.placed + INTERVAL 1 DAY", "Europe/Prague", "within 0:00:00 before and 1 day, 3:00:00 after"),
        ("a.placed = b.placed + INTERVAL 1 MONTH", "UTC", "and 33 days, 0:00:00 after"),
        ("a.placed >= b.placed", "UTC", "at any time"),
        (NEAR.replace("BETWEEN", "NOT BETWEEN"), "UTC", "at any time"),
        (f"{NEAR} OR a.item = b.item", "UTC", "at any time"),
    ],
)
def test_conditions_on_event_time_bound_the_state(condition, zone, bound, recwarn):
    (join,) = joins_of(view_app(PAIRS.format("", condition), f"SET TimeZone = '{zone}'"))
    assert join.endswith(bound)
    assert any("grows without bound" in str(warning) for warning in recwarn) == (bound == "at any time")


@pytest.mark.parametrize(
    "join",
    [
        "JOIN b ON a.id = b.id AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1 hour'",
        "ASOF JOIN b ON a.id = b.id AND a.ts >= b.ts",
    ],
)
def test_the_growth_warning_names_the_option_that_bounds_the_join(join, recwarn):
    def warnings_with(option):
        recwarn.clear()
        tables = "".join(f"CREATE TABLE {name} (id INT, ts TIMESTAMP) {option};" for name in "ab")
        App("shop").sql(f"{tables} CREATE MATERIALIZED VIEW v AS SELECT a.id FROM a {join}")
        return " ".join(str(warning.message) for warning in recwarn)

    assert "WITH (timestamp = 'COLUMN')" in warnings_with("")
    assert "stores every row" not in warnings_with("WITH (timestamp = 'ts')")


def test_an_asof_join_warns_that_an_aggregation_has_no_versions():
    view = "CREATE MATERIALIZED VIEW w AS SELECT id, max(_timestamp) AS since FROM items GROUP BY id"
    with pytest.warns(Warning, match="only the current rows"):
        view_app("SELECT seq FROM bids ASOF JOIN w ON item = id AND placed >= since", view)


@pytest.mark.parametrize("right", ["prices", "copied"])
def test_an_asof_join_rejects_a_python_table(right):
    app = App("shop")
    prices = app.table("prices", value=msgspec.defstruct("Price", [("id", str), ("since", int)]), timestamp="since")
    script = f"""CREATE TABLE orders (item TEXT, placed BIGINT) WITH (timestamp = 'placed');
        CREATE MATERIALIZED VIEW copied AS FROM prices;
        SELECT since FROM orders ASOF JOIN {right} ON item = id AND placed >= since"""
    with pytest.raises(SqlError, match="versions of a Python table"):
        app.sql(script, tables={"prices": prices})


def test_results_of_the_same_windows_are_joined_by_window_and_key():
    (join,) = joins_of(view_app(f"SELECT item {WINDOWS.format('')}"))
    assert re.fullmatch(r"join v-join: on item\w* = item\w* in tumbling.*", join)


@pytest.mark.parametrize(("time", "item", "key"), [("since", "lamp", "lamp"), ("p._timestamp", r"\N", r"\\N")])
def test_an_asof_join_sees_the_versions_of_a_keyed_table(time, item, key):
    app = App("shop")
    app.sql(f"""
        CREATE TABLE orders (item TEXT);
        CREATE TABLE prices (id TEXT PRIMARY KEY, cents INTEGER, since TIMESTAMPTZ);
        CREATE MATERIALIZED VIEW v AS
        SELECT cents FROM orders o ASOF LEFT JOIN prices p ON item = id AND o._timestamp >= {time};
        CREATE MATERIALIZED VIEW newest AS FROM prices;
    """)
    driver = TestDriver(app, partitions=2)
    start = driver.now_ms
    for second in 1, 3:
        driver.put("prices", {"cents": second, "since": start + second * 1000}, key=key, at=start + second * 1000)
    driver.put("prices", None, key=key, at=start + 5000)
    for second in range(6):
        driver.put("orders", {"item": item}, at=start + second * 1000)
    driver.run()
    assert [record.json()["cents"] for record in driver.read("v")] == [None, 1, 1, 3, 3, None]


@pytest.mark.parametrize("kind", ["LEFT", "ASOF LEFT"])
def test_an_edited_join_is_rebuilt(kind):
    first, second = (view_app(PAIRS.format(kind, f"b.price {operator} a.amount")) for operator in "<>")
    driver = TestDriver(first)
    driver.put("bids", {"seq": 1, "price": 5, "placed": driver.now_ms})
    driver.put("asks", {"seq": 2, "amount": 3, "placed": driver.now_ms})
    driver.run()
    driver.restart(second, rebuild=True)
    driver.advance(timedelta(minutes=1))
    assert current_rows(driver.read("v")) == ['{"seq":1,"other":2}']


@pytest.mark.parametrize(
    ("join", "reason"),
    [
        ("ASOF JOIN asks a ON b.item = a.item", "needs an inequality"),
        ("ASOF JOIN asks a ON b.seq > a.seq AND price <> amount", "move this condition to WHERE"),
        ("ASOF FULL JOIN asks a ON b.seq > a.seq", "use ASOF LEFT JOIN"),
        ("ASOF JOIN items i ON item = id AND price >= stock", "as its event time"),
        ("ASOF JOIN items i ON item = seller AND placed >= i._timestamp", "one equality for each of id"),
        ("ASOF JOIN items i ON item = id AND placed >= i._timestamp AND stock > 0", "cannot skip versions"),
    ],
)
def test_an_unsupported_asof_join_is_rejected_with_its_place(join, reason):
    with pytest.raises(SqlError, match=f"line 5, column .*{reason}"):
        view_app(f"SELECT b.seq FROM bids b {join}")
