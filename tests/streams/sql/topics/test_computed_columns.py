"""A computed or nested column can be a table's event time."""

from datetime import timedelta

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.runtime.queries.column_origins import table_origins

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error:.*grows without bound")]


@pytest.mark.parametrize(
    ("columns", "time", "source"),
    [("s TEXT, n BIGINT AS s, ms GENERATED ALWAYS AS (n * 1000)", "ms", "s"), ("m STRUCT(ms BIGINT)", "m.ms", "m")],
)
@pytest.mark.old_defaults
def test_windows_close_by_the_computed_time(columns, time, source):
    app = App("shop")
    app.sql(f"""CREATE TABLE t ({columns}) WITH (timestamp = '{time}', errors = 'skip');
        CREATE MATERIALIZED VIEW v AS
        SELECT window_start AS start, count(*) AS n FROM tumble(t, {time}, INTERVAL 1 MINUTE) GROUP BY ALL""")
    driver = TestDriver(app)
    for batch in [1, 2], [3, "x", None, 61], [4]:
        for second in batch:
            driver.put("t", {"s": second, "m": {"ms": second and second * 1000}})
        driver.run()
    assert [record.json() for record in driver.read("v")] == [{"start": 0, "n": 3}]
    assert driver.dropped == {"broken": 2, "late": 1}
    plan = app.plan()  # A mask on the stored field must also hide the window's start.
    assert table_origins(ProgramGraph(plan), plan.operators["v"].step)["start"].fields == [source]


def test_a_computed_time_orders_the_versions_of_a_keyed_table():
    app = App("shop")
    app.sql("""CREATE TABLE orders (id TEXT, s INT, placed AS to_timestamp(s)) WITH (timestamp = 'placed');
        CREATE TABLE prices (id TEXT PRIMARY KEY, since AS to_timestamp(s), s INT) WITH (timestamp = 'since');
        CREATE MATERIALIZED VIEW v AS SELECT p.s FROM orders o ASOF JOIN prices p ON o.id = p.id AND placed >= since""")
    driver = TestDriver(app)
    for topic, second in ("prices", 10), ("prices", 20), ("orders", 15), ("orders", 20):
        driver.put(topic, {"id": "lamp", "s": second}, key="lamp")
    driver.advance(timedelta(minutes=1))
    assert [record.json()["s"] for record in driver.read("v")] == [10, 20]
