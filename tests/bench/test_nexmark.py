"""Each Nexmark query equals DuckDB on the whole data, under any batching, partitioning and restart."""

import random
from collections import Counter
from datetime import timedelta
from decimal import Decimal

import duckdb
import msgspec
import polars as pl
import pytest

from bench.nexmark.events import generate, json_values
from bench.nexmark.queries import GRACE, LABELS, QUERIES, build
from bench.nexmark.sql_queries import SQL_QUERIES
from bench.nexmark.values import Label
from moldau.streams import App, TestDriver
from tests.support.scale import amount, seed_range
from tests.support.sql_views import assert_same_rows

pytestmark = pytest.mark.external  # the queries are example programs

EVENTS = amount("nexmark_events", test=1_000, prove=20_000)
SEEDS = seed_range("nexmark_seeds", test=1, prove=4)
Q2_EVENTS_MIN = 2_500  # fewer do not reach auction 1107, the first that q2 selects
SECONDS = 60
MIDNIGHT_MS = 1_700_006_400_000  # 2023-11-15, in the middle of the events
END_MS = MIDNIGHT_MS + 3_600_000  # the time of the records that close all windows
CLOCK_MS = END_MS + 3_600_000
FIRST_LABEL = 1_005  # bids on earlier auctions have none

VIEWS = """
    CREATE VIEW timed AS SELECT *, strftime(epoch_ms(ts), '%Y-%m-%d') AS day,
        strftime(epoch_ms(ts), '%H:%M') AS minute, hour(epoch_ms(ts)) AS hour, ts // 10000 * 10000 AS ten FROM bids;
    CREATE VIEW valid AS SELECT a.*, b.auction, b.bidder, b.price, b.ts AS bid_ts
        FROM auctions a JOIN bids b ON b.auction = a.id AND b.ts BETWEEN a.ts AND a.expires;
    CREATE VIEW won AS SELECT id, category, seller, expires, max(price) AS price FROM valid GROUP BY ALL;
"""
RANGES = {"all": "true", "low": "price < 1e4", "middle": "price >= 1e4 AND price < 1e6", "high": "price >= 1e6"}
COUNTS = ", ".join(f"count(*) FILTER ({within}) AS {name}_bids" for name, within in RANGES.items())
DISTINCT = ", ".join(
    f"count(DISTINCT {field}) FILTER ({within}) AS {name}_{field}s"
    for name, within in RANGES.items()
    for field in ("bidder", "auction")
)
BID = "{'auction': auction, 'bidder': bidder, 'price': price, 'channel': channel, 'url': url, 'at': ts, 'extra': extra}"
AUCTION = ["id", "item", "description", "initial_bid", "reserve", "expires", "seller", "category", "extra"]

# The column `at` is `ts` here, because AT is a keyword.
SQL = {
    "q0": "SELECT auction, bidder, price, ts, extra FROM bids",
    "q1": "SELECT auction, bidder, price * 0.908 AS price, ts, extra FROM bids",
    "q2": "SELECT auction, price FROM bids WHERE auction % 123 = 0",
    "q3": """SELECT a.id, name, city, state FROM auctions a JOIN persons p ON p.id = seller
        WHERE category = 10 AND state IN ('CA', 'ID', 'OR')""",
    "q4": "SELECT category, avg(price) AS price FROM won GROUP BY ALL",
    "q5": """FROM (
            SELECT auction, (ts // 2000 - back) * 2000 AS window_start, window_start + 10000 AS window_end, count(*) n
            FROM bids, range(5) AS hops(back) GROUP BY ALL)
        QUALIFY n = max(n) OVER (PARTITION BY window_start)""",
    "q6": """SELECT seller, avg(price) AS price FROM (
        FROM won QUALIFY row_number() OVER (PARTITION BY seller ORDER BY expires DESC, id DESC) <= 10) GROUP BY ALL""",
    "q7": "SELECT auction, bidder, price, ts, extra FROM timed QUALIFY price = max(price) OVER (PARTITION BY ten)",
    "q8": """SELECT DISTINCT p.id, name, p.ts // 10000 * 10000 AS window_start
        FROM persons p JOIN auctions a ON seller = p.id AND a.ts // 10000 = p.ts // 10000""",
    "q9": f"""SELECT {", ".join(f"a.{field}" for field in AUCTION)}, a.ts, auction AS bid_auction, bidder AS bid_bidder,
            price AS bid_price, channel AS bid_channel, url AS bid_url, b.ts AS bid_at, b.extra AS bid_extra
        FROM auctions a JOIN bids b ON auction = id AND b.ts BETWEEN a.ts AND expires
        QUALIFY row_number() OVER (PARTITION BY id ORDER BY price DESC, b.ts) = 1""",
    "q10": "SELECT auction, bidder, price, ts, extra, day, minute, 'q10-' || day AS topic, minute AS key FROM timed",
    "q11": """SELECT bidder, min(ts) AS window_start, max(ts) + 10000 AS window_end, count(*) AS n FROM (
            SELECT *, sum(is_first) OVER (PARTITION BY bidder ORDER BY ts) AS visit FROM (
                SELECT *, coalesce(ts - lag(ts) OVER (PARTITION BY bidder ORDER BY ts) >= 10000, true)::INT AS is_first
                FROM bids))
        GROUP BY bidder, visit""",
    "q12": """SELECT bidder, arrived // 10000 * 10000 AS window_start, window_start + 10000 AS window_end, count(*) AS n
        FROM bids GROUP BY ALL""",
    "q13": f"""SELECT auction, bidder, price, ts, 'label ' || auction % {LABELS} AS label FROM bids
        WHERE auction >= {FIRST_LABEL}""",
    "q14": """SELECT auction, bidder, price * 0.908 AS price, ts, extra,
            len(extra) - len(replace(extra, 'c', '')) AS letters,
            CASE WHEN hour IN (7, 19) THEN 'other' WHEN hour > 7 AND hour < 19 THEN 'day' ELSE 'night' END AS period
        FROM timed WHERE timed.price * 0.908 > 1e6 AND timed.price * 0.908 < 5e7""",
    "q15": f"SELECT day, {COUNTS}, {DISTINCT} FROM timed GROUP BY ALL",
    "q16": f"SELECT channel, day, max(minute) AS minute, {COUNTS}, {DISTINCT} FROM timed GROUP BY ALL",
    "q17": f"""SELECT auction, day, {COUNTS}, min(price) AS lowest, max(price) AS highest, avg(price) AS average,
        sum(price) AS total FROM timed GROUP BY ALL""",
    "q18": f"SELECT bidder, auction, arg_max({BID}, ts) AS bid FROM bids GROUP BY ALL",
    "q19": f"SELECT auction, list({BID} ORDER BY price DESC, ts)[:10] AS bids FROM bids GROUP BY ALL",
    "q20": f"""SELECT b.* EXCLUDE (arrived), {", ".join(f"a.{field} AS auction_{field}" for field in AUCTION)},
        a.ts AS auction_at FROM bids b JOIN auctions a ON auction = id WHERE category = 10""",
    "q21": """SELECT auction, bidder, price, channel, coalesce(
            (list_position(['apple', 'google', 'facebook', 'baidu'], lower(channel)) - 1)::TEXT,
            nullif(split_part(url, '&channel_id=', 2), '')) AS channel_id
        FROM bids WHERE channel_id IS NOT NULL""",
    "q22": """SELECT auction, bidder, price, channel, split_part(url, '/', 4) AS dir1, split_part(url, '/', 5) AS dir2,
        split_part(url, '/', 6) AS dir3 FROM bids""",
}
# A view has one topic, and flat rows where the programs have nested ones.
VIEW_SQL = SQL | {
    "q10": "SELECT auction, bidder, price, ts, extra, day, minute FROM timed",
    "q18": f"SELECT bid.* FROM ({SQL['q18']})",
    "q19": f"SELECT unnest(bids, recursive := true) FROM ({SQL['q19']})",
}
UPDATING = {"q4", "q6", "q9", "q15", "q16", "q17", "q18", "q19"}  # the last record of each key counts
WINDOWED = {"q5", "q7", "q8", "q11"}


def run(app, query, topics, rng, **options):
    """Send the events in random batches. Returns the driver, and the clock at the arrival of each bid."""
    partitions = rng.randint(2, 3)
    driver = TestDriver(app, partitions=partitions, now_ms=CLOCK_MS, strict_clock=True, **options)
    if query == "q13":
        for key in range(FIRST_LABEL, topics["bids"]["auction"].max() + 1):
            driver.put("labels", Label(f"label {key % LABELS}"), key=str(key % LABELS))
    values = {topic: json_values(frame) for topic, frame in topics.items()}
    batches = amount("nexmark_batches", test=4, prove=12)
    cuts = {
        topic: [0, *sorted(rng.choices(range(len(each)), k=batches - 1)), len(each)] for topic, each in values.items()
    }
    saved, restarted = sorted(rng.choices(range(batches - 1), k=2))
    arrived = []
    for batch in range(batches):
        for topic, each in values.items():
            for value in each[cuts[topic][batch] : cuts[topic][batch + 1]]:
                driver.put(topic, value, partition=rng.randrange(partitions))
        arrived += [driver.now_ms] * (cuts["bids"][batch + 1] - len(arrived))
        driver.advance(timedelta(seconds=rng.randint(4, 9)))
        assert driver.dropped.keys() <= {"unmatched"}
        if batch == saved:
            driver.save()
        if batch == restarted:
            driver.restart()
    if query in WINDOWED:
        for topic, frame in topics.items():
            (closing,) = json_values(frame.head(1).with_columns(at=END_MS))
            for partition in range(partitions):
                driver.put(topic, closing, partition=partition)
    driver.advance(timedelta(seconds=10))
    return driver, arrived


def results(query, driver):
    if query == "q10":
        topics = ("q10-2023-11-14", "q10-2023-11-15")
        return [{**each.json(), "topic": t, "key": each.key.decode()} for t in topics for each in driver.read(t)]
    records = driver.read(query)
    if query in UPDATING:
        records = [each for each in {each.key: each for each in records}.values() if each.value is not None]
    assert not any(name == "moldau.retraction" for each in records for name, _ in each.headers)
    return [each.json() for each in records]


def database_of(topics, arrived):
    database = duckdb.connect(config={"threads": 1})
    for topic, frame in {**topics, "bids": topics["bids"].with_columns(arrived=pl.Series(arrived))}.items():
        database.register(topic, frame.rename({"at": "ts"}))
    return database.execute(VIEWS)


def expected(query, topics, arrived):
    with database_of(topics, arrived) as database:
        found = database.execute(SQL[query])
        names = ["at" if name == "ts" else name for name, *_ in found.description]
        return [dict(zip(names, row, strict=True)) for row in found.fetchall()]


def comparable(row):
    def plain(value):
        if isinstance(value, Decimal):
            return format(value.normalize(), "f")
        return f"{value:.12g}" if isinstance(value, float) else value

    return msgspec.json.encode({name: plain(value) for name, value in row.items()}, order="sorted")


def seeded_run(app, query, seed):
    events = max(EVENTS, Q2_EVENTS_MIN) if query == "q2" else EVENTS
    topics = generate(
        events,
        seed=seed,
        per_second=events / SECONDS,
        disorder_ms=GRACE // timedelta(milliseconds=1),
        begin_ms=MIDNIGHT_MS - SECONDS * 500,
    )
    options = {"memory_bytes": 0} if seed % 2 else {}  # odd seeds spill all state
    return topics, *run(app, query, topics, random.Random(f"{query} {seed}"), **options)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("query", QUERIES)
def test_a_query_equals_duckdb(query, seed):
    topics, driver, arrived = seeded_run(build(query), query, seed)
    wanted = Counter(map(comparable, expected(query, topics, arrived)))
    found = Counter(map(comparable, results(query, driver)))
    assert wanted
    assert (list(found - wanted)[:3], list(wanted - found)[:3]) == ([], [])


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("query", QUERIES)
def test_a_query_in_sql_equals_duckdb(query, seed):
    app = App("nexmark")
    SQL_QUERIES[query](app)
    topics, driver, arrived = seeded_run(app, query, seed)
    records = driver.read(query)
    if query in UPDATING or query == "q13":
        records = [each for each in {each.key: each for each in records}.values() if each.value is not None]
    with database_of(topics, arrived) as database:
        answer = f"""SELECT * RENAME (ts AS "at") FROM ({VIEW_SQL[query]})"""
        answer = answer if "ts" in database.sql(VIEW_SQL[query]).columns else VIEW_SQL[query]
        assert assert_same_rows(database, answer, [each.value.decode() for each in records])
