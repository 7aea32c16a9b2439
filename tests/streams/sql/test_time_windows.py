"""Windows give DuckDB's results, and close whenever their bounds follow from the event time."""

import random
import re
from datetime import timedelta

import pytest

from moldau.streams import TestDriver
from moldau.streams.sql.syntax.errors import SqlError
from tests.support.scale import only_in_prove
from tests.support.sql_views import START, assert_same_rows, changes, database, view_app, view_rows

pytestmark = pytest.mark.slow

COUNTS = "WITH counts AS (SELECT item, {} AS placed, count(*) AS price FROM {} GROUP BY ALL) "
TOTALS = "SELECT item, window_start, window_end, sum(price) AS total FROM {} GROUP BY ALL"
SESSIONS = """(
    SELECT *, min(placed) OVER w AS window_start, max(placed) OVER w + INTERVAL 20 SECONDS AS window_end
    FROM (
        SELECT *, count(*) FILTER (gap >= INTERVAL 20 SECONDS) OVER (PARTITION BY item ORDER BY placed) AS number
        FROM (SELECT *, placed - lag(placed) OVER (PARTITION BY item ORDER BY placed) AS gap FROM bids)
    ) WINDOW w AS (PARTITION BY item, number)
)"""


def checked_app(query, seed=1):
    """`20s` stands for an interval."""
    expected = query.replace("session(bids, placed, 20s)", SESSIONS)
    expected = re.sub(
        r"hop\((\w+), placed", r"hopped('\1'", re.sub(r"tumble\((\w+), placed", r"tumbled('\1'", expected)
    )
    query, expected = (re.sub(r"\b(\d+)s\b", r"INTERVAL '\1 seconds'", text) for text in (query, expected))
    app = view_app(query)
    events = list(changes(seed, 60))
    with database(events, expected) as db:
        assert assert_same_rows(db, expected, view_rows(app, events))
    return app


@pytest.mark.parametrize(
    "query",
    [
        TOTALS.format("hop(bids, placed, 20s, 50s) WHERE second(window_end) <> 10"),
        TOTALS.format("session(bids, placed, 20s)"),
        "SELECT window_end, minute(window_start) m, median(price) p FROM tumble(bids, placed, 30s) GROUP BY ALL",
        "SELECT window_end, max(placed - window_start) AS latest FROM hop(bids, placed, 20s, 40s) "
        "WHERE placed > window_start + 5s GROUP BY ALL",
        COUNTS.format("window_start", "hop(bids, placed, 20s, 50s)")
        + "SELECT placed, max(price) n FROM counts GROUP BY 1",
        COUNTS.format("window_end", "tumble(bids, placed, 20s)") + TOTALS.format("tumble(counts, placed, 60s)"),
        *only_in_prove(
            COUNTS.format("window_start", "tumble(bids, placed, 20s)") + TOTALS.format("tumble(counts, placed, 60s)"),
            COUNTS.format("window_end", "session(bids, placed, 20s)") + TOTALS.format("hop(counts, placed, 20s, 40s)"),
        ),
    ],
)
def test_groups_with_a_bound_close_and_equal_duckdb(query):
    steps = [str(step.what) for step in checked_app(query).plan().steps]
    closing = [
        bool(re.search(r" in (tumbling|hopping|session)", step)) for step in steps if step.startswith("aggregate")
    ]
    assert set(closing) == {True}


@pytest.mark.parametrize(
    "query",
    [
        "SELECT seq, window_end FROM hop(bids, placed, 20s, 50s)",
        "WITH t AS (SELECT id item, stock price, to_timestamp(stock * 7 - 10) placed FROM items) "
        + TOTALS.format("hop(t, placed, 5s, 10s)"),
    ],
)
def test_bounds_are_ordinary_columns_elsewhere(query):
    checked_app(query)


@pytest.mark.parametrize("commit_every", [7, *only_in_prove(40)])
def test_sessions_are_exact_in_microseconds(commit_every):
    rng = random.Random(1)
    events = []
    for number in range(80):
        placed = START + timedelta(seconds=number // 4 * 20, microseconds=rng.randrange(0, 1000, 250))
        events.append(("bids", None, {"item": rng.choice("ab"), "price": number, "placed": placed.isoformat()}, placed))
    rows = view_rows(
        view_app(TOTALS.format("session(bids, placed, INTERVAL 20 SECONDS)")), events, commit_every=commit_every
    )
    unused = dict.fromkeys(("seq", "rate", "fee", "tags"))
    with database([(table, key, row | unused, now) for table, key, row, now in events], SESSIONS) as db:
        assert 2 < assert_same_rows(db, TOTALS.format(SESSIONS), rows) < 30


@pytest.mark.old_defaults
def test_a_record_that_misses_some_of_its_windows_is_reported_once(caplog):
    driver = TestDriver(view_app(TOTALS.format("hop(bids, placed, INTERVAL 1 MINUTE, INTERVAL 1 HOUR)")))
    for second, warnings in (65, 0), (59, 0), (90, 0), (61, 0), (59, 1), (58, 1):
        driver.send("bids", {"placed": 7_200_000 + second * 1000})
        assert caplog.text.count("some of its windows") == warnings


def test_processing_time_closes_by_the_clock():
    query = (
        "SELECT epoch_ms(window_end) e, count(*) n FROM tumble(bids, proctime(), INTERVAL 1 MINUTE) GROUP BY window_end"
    )
    driver = TestDriver(view_app(query), now_ms=600_000)
    driver.send("bids", {"placed": 0})
    assert not driver.read("v")
    driver.advance(timedelta(minutes=2))
    assert [record.json() for record in driver.read("v")] == [{"e": 660_000, "n": 1}]


@pytest.mark.parametrize(
    ("source", "reason"),
    [
        ("tumble(bids, placed, INTERVAL 1 MONTH)", "no fixed length"),
        ("tumble(bids, placed, INTERVAL 0 SECONDS)", "positive"),
        ("tumble(bids, placed, 60)", "constant duration"),
        ("hop(bids, placed, INTERVAL 2 HOURS, INTERVAL 1 HOUR)", "slide is longer"),
        ("session(bids, seq, INTERVAL 1 HOUR)", "rows and their event time"),
        ("session(bids, placed, INTERVAL 1 HOUR) WHERE placed > window_start", "only after aggregation"),
        ("session(bids, placed, INTERVAL 1 HOUR) WHERE placed > now()", "HAVING window_end"),
        ("tumble(items, proctime(), INTERVAL 1 HOUR)", "not updated"),
    ],
)
def test_invalid_windows_are_rejected(source, reason):
    with pytest.raises(SqlError, match=f"line 5, .*{reason}"):
        view_app(f"SELECT window_start, count(*) AS n FROM {source} GROUP BY ALL")
