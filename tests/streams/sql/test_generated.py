"""Random queries over changing data equal DuckDB. None may be rejected, so refusing a query does not pass."""

import json
import random
import re

import duckdb
import pytest

from moldau.streams import App, TestDriver
from tests.support.column_paths import column_paths
from tests.support.scale import seed_range
from tests.support.sql_generator import COLUMNS, KINDS, ClockQueryGenerator, QueryGenerator, for_duckdb
from tests.support.sql_views import KEYS, TABLES, assert_same_rows, changes, check_query, database, view_app, view_rows

pytestmark = pytest.mark.slow

ZONES = ["UTC", "Europe/Prague", "Asia/Kathmandu", "America/New_York"]
EDITS = {" + ": " - ", " < ": " >= ", "upper(": "lower(", "sum(": "max(", "max(": "min(", " DESC": "", "% 3": "% 2"}
EDITS |= {"'a'": "'b'", "LEFT JOIN": "JOIN", "FULL": "LEFT", ".price": ".seq", "floor(": "ceil(", "NOT IN": "IN"}
EXTREMES = (-(2**63), 2**63 - 1, 2**62, 2**53 + 1, -(2**31), -1, 0, 7)


@pytest.fixture(autouse=True)
def _vary_thresholds(seed):
    with column_paths(seed):
        yield


@pytest.mark.parametrize("seed", seed_range("sql_queries", test=1, prove=3000))
def test_a_random_query_equals_duckdb(seed):
    rng = random.Random(seed)
    query = QueryGenerator(rng).query(rng.randint(1, 3))
    print(query)
    options = {"partitions": rng.randint(1, 3), "commit_every": rng.choice([8, 15, 25])}
    check_query(query, for_duckdb(query), setup=f"SET TimeZone = '{rng.choice(ZONES)}'", seed=seed, **options)


@pytest.mark.parametrize("seed", seed_range("sql_overflows", test=2, prove=1000))
def test_a_record_fails_exactly_where_duckdb_overflows_or_divides_by_zero(seed):
    rng = random.Random(seed)
    generator = QueryGenerator(rng)
    columns = {**COLUMNS["bids"], "int": ["price"]}
    arithmetic = f"price {rng.choice(['+', '-', '*', '//', '%', '/'])} {rng.choice(['price', '-1', '2', '(seq % 3)'])}"
    query = f"SELECT seq, {arithmetic} AS a, {generator.expression(rng.choice(KINDS), columns, 1)} AS b FROM bids"
    events = [event for event in changes(seed, 50, EXTREMES) if event[0] == "bids"]
    app = App("shop")
    app.sql(TABLES.replace("WITH (", "WITH (errors = 'skip', ") + f"CREATE MATERIALIZED VIEW v AS {query}")
    driver = TestDriver(app)
    for _, _, row, _ in events:
        driver.put("bids", json.dumps(row))
    driver.run()
    with database(events, query) as db:
        for _, _, row, _ in events:
            try:
                db.sql(f"{query} WHERE seq = {row['seq']}").to_arrow_table()
            except duckdb.Error:
                db.execute(f"DELETE FROM bids WHERE seq = {row['seq']}")
        written = assert_same_rows(db, query, [record.value.decode() for record in driver.read("v")])
    assert written + driver.dropped.get("broken", 0) == len(events)


@pytest.mark.parametrize("seed", seed_range("sql_edits", test=2, prove=1000))
def test_a_rebuild_follows_a_random_edit(seed):
    rng = random.Random(seed)
    places = []
    while not places:
        query = f"SELECT *, count(*) AS n FROM ({QueryGenerator(rng).query(rng.randint(1, 2))}) GROUP BY ALL"
        if "window_" not in query:  # written windows stay as they are
            places = list(re.finditer("|".join(map(re.escape, EDITS)), query))
    place = rng.choice(places)
    edited = query[: place.start()] + EDITS[place[0]] + query[place.end() :]
    events = list(changes(seed, 60))
    rows = view_rows(view_app(query), events, commit_every=15, edited=view_app(edited))
    with database(events, edited) as db:
        assert_same_rows(db, edited, rows)


@pytest.mark.parametrize("seed", seed_range("sql_clock_queries", test=1, prove=2000))
def test_a_random_query_with_the_clock_equals_duckdb(seed):
    rng = random.Random(seed)
    query = ClockQueryGenerator(rng).query(rng.randint(1, 2))
    setup = f"SET TimeZone = '{rng.choice(ZONES)}'"
    print(query)
    events = [(table, key, row and {**row, "raw": row.get("placed")}, at) for table, key, row, at in changes(seed, 60)]
    expected = for_duckdb(query).replace("now()", f"(TIMESTAMPTZ '{events[-1][3]}' + INTERVAL 3 HOURS)")
    if "SYSTEM_TIME" in query:  # A lookup equals a join only if the table does not change afterwards.
        events.sort(key=lambda event: event[0] not in KEYS)
    app = view_app(query, setup, computes_time=rng.random() < 0.5)
    rows = view_rows(app, events, partitions=rng.randint(1, 3), commit_every=rng.choice([15, 25]))
    with database(list(changes(seed, 60)), query, setup) as db:
        assert_same_rows(db, expected.replace("FOR SYSTEM_TIME AS OF proctime()", ""), rows)
