"""The topics and queries of views, and streams that pass between Python and SQL."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from enum import Enum

import pytest

from moldau.streams import App, Table, TestDriver, col, count, tumbling
from moldau.streams.runtime.queries.interactive_queries import TableQuery
from moldau.streams.sql.syntax.errors import SqlError
from tests.support.sql_views import check_query

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*grows without bound")]

NOW = 1_700_000_040_000
MINUTE = 60_000
WINDOWS = "FROM tumble(t, ms, INTERVAL '1 minute') GROUP BY k, window_start"


def program(query, options=""):
    app = App("shop")
    app.sql(
        f"CREATE TABLE t (k TEXT, ms BIGINT) WITH (timestamp = 'ms'); CREATE MATERIALIZED VIEW v {options} AS {query}"
    )
    return app


def send(driver, *records):
    for key, time in records:
        driver.send("t", {"k": key, "ms": NOW + time})


@pytest.mark.parametrize(
    "query",
    [
        "SELECT seller, cost FROM items",
        "SELECT seller FROM items UNION ALL SELECT item FROM bids",
    ],
)
def test_the_newest_record_of_each_key_is_the_answer(query):
    assert check_query(query)


@pytest.mark.parametrize("form", ["json", "msgpack", "avro", "protobuf", "json-schema"])
def test_a_declared_table_reads_what_a_view_writes(form):
    columns = """(k TEXT, seen TIMESTAMP, cost DECIMAL(9, 2), day DATE, clock TIME, span INTERVAL, raw BLOB, id UUID,
        rate FLOAT, tags INT[], place STRUCT(x DECIMAL(4, 1)), days MAP(TEXT, DATE), doc JSON, docs JSON[],
        PRIMARY KEY (k, seen))"""
    row = {"k": None, "seen": "2024-01-01T10:00:00", "cost": 12.5, "day": "2024-01-02", "clock": "10:00:00.5"}
    row |= {"span": "1 month", "raw": "AP8=", "id": "00000000-0000-0000-0000-000000000001", "rate": 0.1}
    row |= {"tags": [1, 2], "place": {"x": 1.5}, "days": {"a": "2024-01-03"}, "doc": {"a": 1}, "docs": ["1", 1]}
    options = f"format = '{form}', key_format = '{form}'"
    app = App("shop")
    app.sql(f"""CREATE TABLE t {columns}; CREATE MATERIALIZED VIEW v WITH ({options}) AS FROM t;
        CREATE TABLE again {columns} WITH (topic = 'v', {options}); CREATE MATERIALIZED VIEW w AS FROM again""")
    driver = TestDriver(app)
    for value in row, None:
        driver.send("t", value, key='[null,"2024-01-01 10:00"]')
        assert driver.read("w")[-1].json() == value


def test_a_null_key_is_null_in_a_key_format():
    driver = TestDriver(program("SELECT k, count(*) AS n FROM t GROUP BY k", "WITH (key_format = 'json')"))
    send(driver, (None, 0), (r"\N", 0))
    assert [record.key for record in driver.read("v")] == [b'{"k":null}', rb'{"k":"\\N"}']


def test_queries_show_only_the_columns_of_an_updating_view():
    app = program('SELECT k AS "the key", count(*) FROM t GROUP BY k')
    app.sql("CREATE MATERIALIZED VIEW hidden AS SELECT count(*) AS n FROM t GROUP BY k")
    driver = TestDriver(app, partitions=2, now_ms=NOW)
    send(driver, ("a", 0), ("a", 1), (None, 2))
    assert app.view("v").get(None) == {"the key": None, "count_star()": 1}
    assert TableQuery(app._engine, "v", None).row("", "a") == {"the key": "a", "count_star()": 2}
    assert TableQuery(app._engine, "hidden", None).rows({"by": "n"})["rows"] == [{"n": 2}, {"n": 1}]
    assert app.view("hidden").rows(start="a") == [{"_key": "a", "n": 2}]


def test_queries_show_the_recent_windows_with_their_corrections():
    app = program(f"SELECT k, count(*) * 10 AS n {WINDOWS} HAVING count(*) < 3", "WITH (keep = '1 minute')")
    driver = TestDriver(app, partitions=2, now_ms=NOW)
    view = app.view("v")
    send(driver, ("a", 0), ("b", 1), ("b", 2))
    driver.advance(timedelta(minutes=2))
    assert view.rows() == [{"k": "a", "n": 10}, {"k": "b", "n": 20}]
    assert {record.key for record in driver.read("v")} == {b'["%s",%d]' % (k, NOW) for k in (b"a", b"b")}
    send(driver, ("a", 3), ("b", 4))
    driver.advance(timedelta(minutes=2))
    driver.restart()
    assert (view.rows(), view.get("a"), view.get("b")) == ([{"k": "a", "n": 20}], {"k": "a", "n": 20}, None)
    send(driver, *(("a", minute * MINUTE) for minute in (1, 2)))
    driver.advance(timedelta(minutes=5))
    assert view.windows() == [NOW + MINUTE, NOW + 2 * MINUTE]


def test_a_windowed_view_without_a_key_retracts_a_corrected_row():
    app = program(f"SELECT unnest([count(*), count(*)]) AS n {WINDOWS}")
    driver = TestDriver(app, now_ms=NOW)
    for time in 0, 1:
        send(driver, ("a", time))
        driver.advance(timedelta(minutes=2))
    written = [(each.key, each.json()["n"], "moldau.retraction" in dict(each.headers)) for each in driver.read("v")]
    assert written == [*[(None, 1, False)] * 2, *[(None, 1, True)] * 2, *[(None, 2, False)] * 2]
    assert app.view("v").rows() == [{"n": 2}] * 2


@pytest.mark.parametrize("rest", ["FROM t GROUP BY k", WINDOWS])
@pytest.mark.old_defaults
def test_an_edited_view_is_rebuilt(rest):
    driver = TestDriver(program(f"SELECT k, count(*) AS n {rest}"), now_ms=NOW)
    send(driver, ("a", 0), ("a", 1), ("b", MINUTE))
    driver.restart(program(f"SELECT k, count(*) AS n {rest}", "WITH (partitions = 3)"))
    driver.restart(edited := program(f"SELECT k, count(*) * 2 AS m {rest} HAVING m > 2"), rebuild=True)
    assert edited.view("v").rows() == [{"k": "a", "m": 4}]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("format = 'avro'", "not a valid field name"),
        ("key_format = 'long'", "a single numeric key"),
        ("topic = 't'", "could loop"),
        ("keep = '1h'", "keeps all"),
    ],
)
def test_an_option_that_does_not_fit_the_view_is_rejected(options, message):
    with pytest.raises(SqlError, match=message):
        program("SELECT k, count(*) FROM t GROUP BY k", f"WITH ({options})")


def test_two_views_cannot_share_a_topic():
    with pytest.raises(SqlError, match="the view v writes to v too"):
        program("FROM t; CREATE MATERIALIZED VIEW w WITH (topic = 'v') AS FROM t")


def test_a_corrected_view_can_have_keys_and_tombstones():
    driver = TestDriver(
        program("SELECT k, lag(k) OVER (ORDER BY ms) AS l FROM t", "WITH (updating = true)"), now_ms=NOW
    )
    for key in "ac", "b":
        send(driver, *((each, 0) for each in key))
        driver.advance(timedelta(minutes=2))
    rows = {record.key: record.json() for record in driver.read("v")}
    assert sorted(row["k"] for row in rows.values() if row) == ["a", "b", "c"]


class Size(Enum):
    SMALL = "s"


@dataclass
class Line:
    cost: Decimal


@dataclass
class Order:
    size: Size
    lines: list[Line]
    notes: dict[str, int]
    ms: int


ORDER = Order(Size.SMALL, [Line(Decimal("1.5"))], {"a": 1}, NOW)


def test_a_python_table_passes_through_a_query_with_its_keys_and_types():
    def build():
        app = App("shop")
        query = "SELECT size, lines[1].cost AS cost, notes, to_json(notes) AS doc FROM orders"
        result = app.sql(query, tables={"orders": app.table("orders", value=Order)}, name="costs")
        assert (type(result), result.name) == (Table, "costs")
        result.filter(col("notes.a") == 1).to("out")
        return app

    driver = TestDriver(build())
    driver.send("orders", ORDER, key=b"\xff")
    driver.restart(build())
    driver.send("orders", None, key=b"\xff")
    row = {"size": "s", "cost": "1.500000000", "notes": {"a": 1}, "doc": {"a": 1}}
    assert [(record.key, record.json()) for record in driver.read("out")] == [(b"\xff", row), (b"\xff", None)]


def test_python_streams_keep_their_event_time():
    app = App("shop")
    orders = app.stream("orders", value=Order, timestamp="ms")
    seconds = orders.group_by("size").window(tumbling(timedelta(seconds=1))).aggregate("seconds", n=count())
    for name, stream, time in ("a", orders, "ms"), ("b", seconds, "window_start"):
        query = f"SELECT count(*) AS n FROM tumble({name}, {time}, INTERVAL '1 minute') GROUP BY window_start"
        app.sql(query, tables={name: stream}).to("out")
    driver = TestDriver(app, now_ms=NOW)
    driver.send("orders", ORDER)
    assert driver.read("out") == []
    driver.advance(timedelta(minutes=3))
    assert [record.json() for record in driver.read("out")] == [{"n": 1}] * 2
