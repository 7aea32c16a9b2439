"""Window functions, top-N and deduplication give DuckDB's answers."""

import random

import pytest

from moldau.streams.sql.syntax.errors import SqlError
from tests.support.scale import seed_range
from tests.support.sql_views import check_query, view_app

MINUTES = "tumble(bids, placed, INTERVAL '1 minute')"
HOPS = "hop(bids, placed, INTERVAL '20 seconds', INTERVAL '1 minute')"
COUNTS = "(SELECT item, window_start, count(*) AS n FROM {} GROUP BY ALL)"

QUERIES = [
    "SELECT *, row_number() OVER (PARTITION BY item ORDER BY price DESC NULLS FIRST, seq) r FROM bids QUALIFY r <= 2",
    "SELECT item, fee FROM bids QUALIFY dense_rank() OVER (PARTITION BY price % 2 ORDER BY fee) < 3",
    "SELECT seller, rank() OVER (ORDER BY stock DESC) r FROM items QUALIFY r <= 2 AND r NOT IN (0, 3)",
    "SELECT id FROM items ORDER BY cost, id DESC LIMIT 2 OFFSET 1",
    "SELECT DISTINCT ON (item) item, seq FROM bids ORDER BY placed DESC, seq",
    "SELECT item, seq FROM bids QUALIFY row_number() OVER (PARTITION BY item ORDER BY placed, seq) = 1",
    "SELECT seq, sum(price) OVER (ORDER BY tags) s FROM bids QUALIFY rank() OVER (ORDER BY tags) <= 9",
    "SELECT seq, lag(fee, 2, price) OVER w a, lag(tags IGNORE NULLS) OVER w b, stddev(rate) OVER w c, "
    "list(price) OVER w d FROM bids WINDOW w AS (PARTITION BY item ORDER BY placed, seq)",
    "SELECT seq, lead(placed) OVER w a, ntile(4) OVER w b, percent_rank() OVER w c, cume_dist() OVER w d, "
    "lead(item, 2, '-' IGNORE NULLS) OVER w e FROM bids WINDOW w AS (ORDER BY seq)",
    "SELECT id, stock / sum(stock) OVER () a, count(*) OVER (PARTITION BY seller) b FROM items",
    f"SELECT *, row_number() OVER (PARTITION BY window_start ORDER BY n DESC, item) r FROM {COUNTS.format(HOPS)} "
    "QUALIFY r <= 2",
    f"SELECT *, n - lag(n) OVER (PARTITION BY item ORDER BY window_start) d FROM {COUNTS.format(MINUTES)}",
    "SELECT window_start, sum(r) s "
    f"FROM (SELECT *, rank() OVER (PARTITION BY window_end ORDER BY fee) r FROM {MINUTES}) GROUP BY ALL",
]


@pytest.mark.slow
@pytest.mark.parametrize("query", QUERIES)
def test_a_query_equals_duckdb(query):
    expected = query.replace("tumble(bids, placed", "tumbled('bids'").replace("hop(bids, placed", "hopped('bids'")
    assert check_query(query, expected, partitions=2 if "PARTITION BY price" in query or "lag(" in query else 1)


AGGREGATES = ["count(*)", "sum(price)", "sum(fee)", "avg(rate)", "min(item)", "max(placed)", "count(DISTINCT price)"]
AGGREGATES += ["sum(rate) FILTER (price > 0)", "median(price)", "arg_max(item, seq)", "var_pop(price)"]
AGGREGATES += ["bool_or(price > 5)", "string_agg(item, '/' ORDER BY seq)", "rank()", "dense_rank()"]
ORDERED = ["first_value(item)", "last_value(price IGNORE NULLS)", "nth_value(fee, 2)", "lag(seq, 3)", "row_number()"]
DISTANCES = {"placed": "INTERVAL '{}2 seconds'", "price": "{}", "fee": "{}.25", "rate": "{}.25"}
UPDATED = (
    "(SELECT seq % 13 AS seq, max(item) item, sum(price)::BIGINT price, min(fee) fee, sum(rate) rate, "
    "max(placed) placed FROM bids GROUP BY 1 HAVING count(*) <> 3)"
)


def random_query(rng):
    is_timed = rng.random() < 0.4
    unit = rng.choice(["ROWS", "RANGE", "GROUPS"])
    key = "placed" if is_timed else rng.choice(list(DISTANCES))
    order = key + ("" if is_timed else rng.choice(["", " DESC", " NULLS FIRST", " DESC NULLS FIRST"]))
    order += ", seq" if unit == "ROWS" else ""
    window = f"{rng.choice(['', 'PARTITION BY price > 1'])} ORDER BY {order} {unit}"

    def bound(offset):
        size = DISTANCES[key].format(abs(offset)) if unit == "RANGE" else abs(offset)
        return f"{size} {'PRECEDING' if offset < 0 else 'FOLLOWING'}" if offset else "CURRENT ROW"

    def call():
        start, end = map(bound, sorted(rng.choices(range(-3, 1 if is_timed else 4), k=2)))
        start = "UNBOUNDED PRECEDING" if rng.random() < 0.3 else start
        end = "UNBOUNDED FOLLOWING" if rng.random() < 0.15 and not is_timed else end
        function = rng.choice(AGGREGATES + ORDERED * (unit == "ROWS"))
        exclusion = rng.choice(["CURRENT ROW", "GROUP", "TIES", *["NO OTHERS"] * 6])
        exclusion = "NO OTHERS" if function.endswith("()") or function.startswith("lag") else exclusion
        return f"{function} OVER ({window} BETWEEN {start} AND {end} EXCLUDE {exclusion})"

    columns = ", ".join(f"{call()} AS c{number}" for number in range(rng.randint(1, 3)))
    return f"SELECT seq, {columns} FROM {'bids' if is_timed or rng.random() < 0.4 else UPDATED}"


# The seeds 7 and 9 reach kinds of frames that no other test has.
@pytest.mark.slow
@pytest.mark.parametrize("seed", sorted({*seed_range("sql_frames", test=2, prove=1000), 7, 9}))
def test_random_frames_equal_duckdb(seed):
    check_query(random_query(random.Random(seed)), seed=seed, count=80, commit_every=10)


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        ("lag(price, seq) OVER (ORDER BY seq)", "a constant is needed"),
        ("sum(price) OVER (ORDER BY seq ROWS -1 PRECEDING)", "zero or more"),
        ("sum(price) OVER (ORDER BY placed RANGE INTERVAL '1 month' PRECEDING)", "no fixed length"),
        ("rank(ORDER BY price) OVER ()", "move it into OVER"),
        ("ntile(0) OVER ()", "at least 1"),
    ],
)
def test_an_unsupported_call_is_rejected_with_its_place(call, reason):
    with pytest.raises(SqlError, match=reason) as raised:
        view_app(f"\nSELECT {call} AS x FROM bids")
    assert raised.value.line == 6


@pytest.mark.parametrize(
    ("query", "grows"),
    [
        ("SELECT lead(price) OVER (ORDER BY placed) x FROM bids", True),
        ("SELECT median(price) OVER (ORDER BY placed) x FROM bids", True),
        ("SELECT DISTINCT ON (seq) price FROM bids", True),
        ("SELECT sum(price) OVER (ORDER BY placed) x FROM bids", False),
        ("SELECT price FROM bids ORDER BY price LIMIT 3", False),
        ("SELECT rank() OVER (ORDER BY stock) x FROM items", False),
    ],
)
def test_only_unbounded_state_gets_a_warning(query, grows, recwarn):
    view_app(query)
    assert any("grows without bound" in str(warning.message) for warning in recwarn) == grows
