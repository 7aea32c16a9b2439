"""FOR SYSTEM_TIME AS OF joins a stream with a table's current rows, and does not store the stream."""

import pytest

from moldau.streams import App, TestDriver
from moldau.streams.sql.syntax.errors import SqlError

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("error:.*grows without bound")]

TABLES = "CREATE TABLE orders (item TEXT, seen AS proctime()); CREATE TABLE prices (id TEXT PRIMARY KEY, cents INT);"


def program(query):
    app = App("shop")
    app.sql(f"{TABLES} CREATE MATERIALIZED VIEW v AS {query}")
    return app


@pytest.mark.parametrize(("kind", "time", "unmatched"), [("", "proctime()", []), ("LEFT", "o.seen", [None])])
def test_a_backlog_waits_for_the_table_and_results_are_written_once(kind, time, unmatched):
    query = f"SELECT cents FROM orders o {kind} JOIN prices FOR SYSTEM_TIME AS OF {time} AS p ON item = id"
    driver = TestDriver(program(query))
    driver.put("orders", {"item": "lamp"}, at=1)
    driver.put("prices", {"cents": 8}, key="lamp", at=0)
    driver.send("prices", {"cents": 9}, key="lamp", at=2)
    driver.restart()
    for price in {"cents": 7}, None:
        driver.put("prices", price, key="lamp")
        driver.send("orders", {"item": "lamp"}, at=1)
    assert [record.json()["cents"] for record in driver.read("v")] == [9, 7, *unmatched]
    assert not list(driver._engine.operators["v-join", 0].store.range(b""))


@pytest.mark.parametrize(
    ("join", "reason"),
    [
        ("prices a JOIN prices {} b USING (id)", "not updated"),
        ("orders LEFT JOIN prices {} ON item = id AND len(item) < cents", "only equalities"),
        ("orders JOIN totals {} USING (item)", "does not aggregate a stream"),
    ],
)
def test_a_join_that_cannot_be_a_lookup_is_rejected(join, reason):
    totals = "WITH totals AS (SELECT item, count(*) FROM orders GROUP BY item)"
    with pytest.raises(SqlError, match=reason):
        program(f"{totals} SELECT 1 FROM {join.format('FOR SYSTEM_TIME AS OF proctime()')}")


def test_a_rebuild_looks_up_the_current_rows_and_says_so(caplog):
    query = "SELECT sum(cents) AS total FROM orders JOIN prices FOR SYSTEM_TIME AS OF proctime() ON item = id"
    driver = TestDriver(program(query))
    for cents in 1, 10:
        driver.put("prices", {"cents": cents}, key="lamp")
        driver.send("orders", {"item": "lamp"})
    assert driver.read("v")[-1].json() == {"total": 11}
    driver.restart(program(query.replace("(cents)", "(-cents)")), rebuild=True)
    assert driver.read("v")[-1].json() == {"total": -20}
    assert "can change earlier results in v." in caplog.text
