"""Runs a continuous query over changing tables, and compares its topic with DuckDB's answer on the same rows."""

import json
import math
import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cache

import duckdb

from moldau.streams import App, TestDriver
from tests.support.scale import proving

START = datetime(2024, 3, 31, 0, 58, tzinfo=UTC)  # Europe changes its clocks two minutes later
COLUMNS = {
    "bids": "seq BIGINT, item TEXT, price BIGINT, rate DOUBLE, fee DECIMAL(10, 2), tags TEXT[], placed TIMESTAMPTZ",
    "asks": "seq BIGINT, item TEXT, amount INTEGER, placed TIMESTAMPTZ",
    "items": "id TEXT PRIMARY KEY, seller TEXT, stock INTEGER, cost DECIMAL(10, 2)",
    "sellers": "name TEXT PRIMARY KEY, country TEXT, rating BIGINT",
}
KEYS = {"items": "id", "sellers": "name"}
_TIMED = " WITH (timestamp = 'placed', grace = '10 seconds')"
_DECLARED = {name: f"CREATE TABLE {name} ({each}){'' if name in KEYS else _TIMED};" for name, each in COLUMNS.items()}
TABLES = "".join(f"{declaration}\n" for declaration in _DECLARED.values())

_ITEMS = ["a", "b", "c", "d", "null", "É"]
_SELLERS = ["ann", "bob", "cy", ""]


def changes(seed, count, prices=(-7, -1, 0, 1, 2, 5, 5, 10, 25)):
    """Yield table, key, row and time. A row of None deletes its key. Streams are up to 8 seconds out of order."""
    rng = random.Random(seed)

    def some(values):
        return None if rng.random() < 0.15 else rng.choice(values)

    for seq in range(count):
        table = rng.choice(["bids", "bids", "bids", "asks", "asks", "items", "items", "sellers"])
        now = START + timedelta(seconds=4 * seq)
        event = {
            "seq": seq,
            "item": some(_ITEMS),
            "placed": (now - timedelta(seconds=rng.randrange(0, 9, 4))).isoformat(),
        }
        money = some([-2.5, 0, 0.05, 1.25, 2.5, 99.99])
        tags = some([[], ["x"], ["x", "y", "x"], ["y", None]])
        row = {
            "bids": {**event, "price": some(prices), "rate": some([-1.5, 0.0, 0.25, 2.5]), "fee": money, "tags": tags},
            "asks": {**event, "amount": some([-1, 0, 1, 2, 5])},
            "items": {"id": rng.choice(_ITEMS), "seller": some(_SELLERS), "stock": some(range(4)), "cost": money},
            "sellers": {"name": rng.choice(_SELLERS), "country": some(["CZ", "DE"]), "rating": some(range(3))},
        }[table]
        key = row[KEYS[table]] if table in KEYS else None
        yield table, key, None if table in KEYS and rng.random() < 0.2 else row, now


def named_tables(text):
    return [name for name in COLUMNS if name in text.lower()]


def view_app(query, setup="", *, computes_time=False):
    """Return the program that writes `query` to the topic `v`. The query starts in line 5 of its script."""
    named = named_tables(f"{setup};{query}")  # declaring all tables takes longer than compiling most queries
    tables = "".join(f"{_DECLARED[name]}\n" if name in named else "\n" for name in COLUMNS)
    if computes_time:
        tables = tables.replace("placed TIMESTAMPTZ", "raw TEXT, placed AS raw::TIMESTAMPTZ")
    zone, views = (setup, "") if setup.startswith("SET") else ("", setup)
    app = App("shop")
    app.sql(f"{zone};{tables}{views};CREATE MATERIALIZED VIEW v AS {query}")
    return app


def current_rows(records):
    """The newest value of each key. A record without a key is a row of its own."""
    rows = {}
    for number, record in enumerate(records):
        value = record.value
        is_removed = value is None or "moldau.retraction" in dict(record.headers)
        if record.key is None and is_removed:
            del rows[next(key for key, each in rows.items() if each == value)]
        else:
            rows[number if record.key is None else record.key] = None if is_removed else value
    return [each.decode() for each in rows.values() if each is not None]


# Commits take most of the time. With 30 of 60 events, one comes before the restart and one after it.
COMMIT_EVERY = 9 if proving() else 30


def view_rows(app, events, *, partitions=2, commit_every=COMMIT_EVERY, edited=None):
    """Run a program with one restart, let all windows close, and return the rows of `v` as JSON texts.

    The restart rebuilds for the program `edited`, if there is one.
    """
    driver = TestDriver(app, partitions=partitions, now_ms=int(max(event[3] for event in events).timestamp() * 1000))
    topics = {topic for topic, _, _ in app.plan().formats}
    for number, (table, key, row, now) in enumerate(events, 1):
        if table in topics:
            partition = number % partitions if key is None else -1
            driver.put(table, row, key=key, at=int(now.timestamp() * 1000), partition=partition)
        if number % commit_every == 0:
            driver.run()
        if number == len(events) // 2:
            driver.restart(edited, rebuild=edited is not None)
    for _ in range(3):
        driver.advance(timedelta(hours=1))
    records = driver.read("v")
    updates = any(step.is_updating for step in app.plan().steps if str(step.what) == "write v")
    return current_rows(records) if updates else [record.value.decode() for record in records]


@cache
def _reference():
    db = duckdb.connect(config={"threads": 1})
    return db.execute("""
        CREATE MACRO hopped(name, slide, size) AS TABLE
            SELECT t.*, to_timestamp(s) AS window_start, to_timestamp(s + epoch(size)) AS window_end
            FROM query_table(name) t, range(20) r(i),
                (SELECT (floor(epoch(placed) / epoch(slide)) - i) * epoch(slide) s)
            WHERE s + epoch(size) > epoch(placed);
        CREATE MACRO tumbled(name, size) AS TABLE FROM hopped(name, size, size);
    """)


def reference_connection():
    """Return a new connection to a database that all tests share. Create only temporary tables in it."""
    return _reference().cursor().execute("SET TimeZone = 'UTC'")


def database(events, query, setup=""):
    """Return DuckDB with the final rows of the tables that `query` or `setup` names.

    `tumbled('bids', size)` and `hopped('bids', slide, size)` add window bounds.
    """
    db = reference_connection()
    for name in named_tables(f"{setup};{query}"):
        db.execute(f"CREATE TEMP TABLE {name} ({COLUMNS[name].replace(' PRIMARY KEY', '')})")
        own = [(key, row) for table, key, row, _ in events if table == name]
        rows = filter(None, dict(own).values()) if name in KEYS else [row for _, row in own]
        typed(db, db.table(name), map(json.dumps, rows)).insert_into(name)
    if setup:
        db.execute(setup.replace("MATERIALIZED ", "").replace("CREATE VIEW", "CREATE TEMP VIEW"))
    return db


def typed(db, like, texts):
    """JSON objects as a relation with the columns of `like`. Numbers go as text, which keeps their digits."""
    rows = [json.loads(text, parse_float=str) for text in texts]
    assert all(set(row) == set(like.columns) for row in rows), (rows[0], like.columns)
    structure = json.dumps([dict(zip(like.columns, map(str, like.types), strict=True))]).replace("'", "''")
    return db.sql(f"SELECT r.* FROM (SELECT unnest(from_json_strict(?, '{structure}')) r)", params=[json.dumps(rows)])


def counted(relation):
    return Counter(map(_comparable, relation.to_arrow_table().to_pylist()))


def _comparable(value):
    if isinstance(value, dict | list):
        return tuple(map(_comparable, value.values() if isinstance(value, dict) else value))
    if isinstance(value, float):  # DuckDB's sums depend on the order
        return "nan" if math.isnan(value) else float(f"{round(value, 9):.11g}")
    return str(value) if isinstance(value, datetime | Decimal) else value


def assert_same_rows(db, query, texts):
    """Return the number of rows."""
    db.execute(f"CREATE OR REPLACE TEMP TABLE expected AS {query}")
    answer = db.table("expected")
    expected = counted(answer)
    found = counted(typed(db, answer, texts))
    missing = list((expected - found).elements())
    surplus = list((found - expected).elements())
    assert not missing + surplus, f"{query}\n{answer.columns}\nmissing {missing[:5]}\nsurplus {surplus[:5]}"
    return expected.total()


def check_query(query, expected=None, *, setup="", seed=1, count=60, partitions=2, commit_every=COMMIT_EVERY):
    """Return the number of rows. `expected` is DuckDB's query if it differs; `setup` has views, or SET TimeZone."""
    events = list(changes(seed, count))
    rows = view_rows(view_app(query, setup), events, partitions=partitions, commit_every=commit_every)
    with database(events, query, setup) as db:
        return assert_same_rows(db, expected or query, rows)
