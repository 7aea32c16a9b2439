"""What a query gets that reads the topic of a view."""

import random
from datetime import timedelta
from itertools import product

import pytest

from moldau.streams import TestDriver
from moldau.streams.sql.syntax.errors import SqlError
from tests.streams.sql.test_edits import app_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*grows without bound")]

EVENTS = """CREATE TABLE e (k TEXT, t BIGINT) WITH (timestamp = 't', grace = '1 second');
    CREATE MATERIALIZED VIEW first AS FROM e;"""
READER = """CREATE TABLE v (t BIGINT) WITH (timestamp = 't');
    CREATE MATERIALIZED VIEW w AS SELECT count(*) AS n FROM tumble(v, t, INTERVAL '1 second') GROUP BY window_start"""
RECORDS = "FROM e"
WINDOWS = "SELECT k, window_start AS t FROM tumble(e, t, INTERVAL '5 seconds') GROUP BY ALL"
FIRST_ROWS = "FROM e QUALIFY row_number() OVER (PARTITION BY k ORDER BY t) = 1"
OTHER_QUERIES = [
    "FROM e UNION ALL FROM e",
    "SELECT window_start AS t, median(t) FROM hop(e, t, INTERVAL '5 seconds', INTERVAL '10 seconds') GROUP BY 1, k",
    "SELECT t, lag(t) OVER (PARTITION BY k ORDER BY t) FROM e",
    "SELECT window_start AS t FROM tumble(e, t, INTERVAL '5 seconds') "
    "QUALIFY rank() OVER (PARTITION BY window_start, k ORDER BY e.t) = 1",
    "SELECT a.t FROM e a ASOF JOIN e b ON a.k = b.k AND a.t > b.t",
]


@pytest.mark.parametrize(
    ("query", "is_rebuilt"),
    [
        *product([RECORDS, WINDOWS, FIRST_ROWS], [True]),
        *(pytest.param(query, False, marks=pytest.mark.prove) for query in (RECORDS, WINDOWS, FIRST_ROWS)),
        *product(OTHER_QUERIES, [False]),
        *(pytest.param(query, True, marks=pytest.mark.prove) for query in OTHER_QUERIES),
    ],
)
def test_windows_of_another_program_get_the_whole_backlog_of_a_view(query, is_rebuilt):
    app = app_of(f"{EVENTS} CREATE MATERIALIZED VIEW v AS {query}")
    numbers = random.Random(1)
    writer = TestDriver(app_of(EVENTS) if is_rebuilt else app, partitions=3)
    for second in range(45):
        writer.put("e", {"k": numbers.choice("abcdefgh"), "t": (100 + second) * 1000}, partition=second % 3)
    writer.advance(timedelta(minutes=1))
    if is_rebuilt:
        writer.restart(app, rebuild=True)
        writer.advance(timedelta(minutes=1))
    reader = TestDriver(app_of(READER), partitions=3)
    rows = writer.read("v")
    for row in rows:
        reader.put("v", row.value, key=row.key, partition=row.partition)
    reader.advance(timedelta(minutes=5))
    assert sum(record.json()["n"] for record in reader.read("w")) == len(rows) > 0


CHAIN = """CREATE TABLE e (k TEXT, n INT); CREATE MATERIALIZED VIEW v AS {};
    CREATE TABLE again (k TEXT {}, n INT) WITH (topic = 'v');
    CREATE MATERIALIZED VIEW w AS SELECT sum(n) s FROM again"""
SUMS = "SELECT k, sum(n) AS n FROM e WHERE n > 0 GROUP BY k"


@pytest.mark.parametrize(("query", "key"), [("FROM e", ""), ("FROM e", "PRIMARY KEY"), (SUMS, "")])
def test_a_table_that_a_rebuild_of_its_view_could_not_correct_is_rejected(query, key):
    with pytest.raises(SqlError, match="select from v itself"):
        app_of(CHAIN.format(query, key))


def test_a_rebuild_corrects_a_keyed_table_over_an_updating_view():
    script = CHAIN.format(SUMS, "PRIMARY KEY")
    driver = TestDriver(app_of(script))
    for key, number in ("a", 1), ("b", 2), ("b", 10):
        driver.send("e", {"k": key, "n": number})
    driver.restart(app_of(script.replace("> 0", "> 5")), rebuild=True)
    driver.run()
    assert driver.read("w")[-1].json() == {"s": 10}
