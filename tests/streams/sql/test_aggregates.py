"""GROUP BY and the aggregate functions give DuckDB's results, over streams and over changing tables."""

from itertools import product

import msgspec
import pytest

from moldau.streams import TestDriver
from moldau.streams.errors import TaskFailed
from moldau.streams.sql.steps.grouping.comoments import Comoment
from moldau.streams.sql.syntax.errors import SqlError
from tests.support.scale import prove_after_first
from tests.support.sql_views import check_query, current_rows, view_app

pytestmark = pytest.mark.slow

# `f` has NaN and both infinities, and `u` is unique.
SOURCES = {
    "stream": "SELECT item g, seq u, price i, fee d, rate / price f, item || price s, placed t FROM bids",
    "table": "SELECT seller g, id u, stock i, cost d, cost / stock f, id s, to_timestamp(stock) t FROM items",
}
CALLS = {
    "totals": """count(*); count(i); sum(i); sum(d); sum(f); sum(i > 1); avg(i); avg(d); count_if(i > 1); min(f);
        max(f); min(s); max(t); bool_and(i > 0); bool_or(i > 0); sum(i) FILTER (i > 2); sum(NULL); wavg(d, i)""",
    "picks": """arg_max(d, u); arg_min(u, f ORDER BY u); arg_max_null(i, u); max(i, 2); arg_min(t, u, 2); max([i, d]);
        first(d ORDER BY i DESC NULLS FIRST, u); last(f ORDER BY u); any_value(i ORDER BY u); first(g); any_value(g);
        first(u ORDER BY nullif(i % 2, 0) NULLS FIRST, u); first(u ORDER BY nullif(i % 2, 0) DESC, u)""",
    "lists": """count(DISTINCT f); count(DISTINCT (i, d)); sum(DISTINCT i); list(d ORDER BY u DESC); histogram(i);
        list(DISTINCT i ORDER BY i) FILTER (d > 1); string_agg(s, '-' ORDER BY u); median(i); median(d); bit_or(i);
        quantile_cont(i, [0.1, 0.75]); quantile_disc(f, 0.6)""",
    "statistics": "stddev(i); var_pop(d); covar_samp(i, d); corr(i, d); regr_intercept(i, d); regr_r2(i, d)",
}


@pytest.mark.parametrize(
    ("calls", "source"),
    [
        *product(["totals", "picks"], SOURCES),
        *prove_after_first([("lists", "table"), ("lists", "stream")]),
        *prove_after_first([("statistics", "table"), ("statistics", "stream")]),
    ],
)
def test_functions_equal_duckdb(calls, source):
    columns = ", ".join(f"{call} AS c{number}" for number, call in enumerate(CALLS[calls].split(";")))
    assert check_query(f"SELECT g, {columns} FROM ({SOURCES[source]}) GROUP BY g", partitions=1)


@pytest.mark.parametrize(
    "query",
    [
        'SELECT count(*) AS "group", sum(fee) AS s, list(item) AS l FROM bids WHERE seq < 0',
        "SELECT tags, fee AS window_start, price / 0 AS f, count(*) AS n FROM bids GROUP BY ALL",
        "SELECT to_days(stock * 40) AS days, count(*) AS n FROM items GROUP BY ALL",
        "SELECT n, count(*) AS items FROM (SELECT item, sum(price) AS n FROM bids GROUP BY item) GROUP BY n",
    ],
)
def test_groups_equal_duckdb(query):
    assert check_query(query)


def test_estimates_are_close_and_fit_their_type():
    query = "SELECT approx_count_distinct(price) n, approx_quantile(price::TINYINT, [0.5, 1]) q FROM bids"
    driver = TestDriver(view_app(query), now_ms=0)
    for price in range(128):
        driver.put("bids", {"price": price, "placed": 0})
    driver.run()
    (row,) = map(msgspec.json.decode, current_rows(driver.read("v")))
    assert [row["n"], *row["q"]] == pytest.approx([128, 63, 127], abs=1)


def test_a_retracted_outlier_leaves_no_error_in_the_stored_sums():
    comoment = Comoment()
    state = comoment.create()
    for value in 1.5, 1e150, 2.5:
        state = comoment.add(state, value)
    state = comoment.retract(state, 1e150)
    assert (msgspec.json.encode(state), comoment.result(state)) == (b"[2,0,1,8,8,34]", 0.5)


def test_an_unsupported_function_is_rejected_at_its_place():
    with pytest.raises(SqlError, match=r"column 3: .* approx_top_k"):
        view_app("SELECT\n  approx_top_k(item, 3) AS top FROM bids")


@pytest.mark.parametrize("total", ["sum({})", "sum(DISTINCT {})", "sum({}) OVER ()"])
def test_a_sum_beyond_64_bits_fails_with_advice_that_works(total):
    def result(value):
        driver = TestDriver(view_app(f"SELECT {total.format(value)} AS s FROM bids"))
        for price in 1 << 62, (1 << 62) + 1:
            driver.send("bids", {"price": price, "placed": driver.now_ms})
        return [record.json()["s"] for record in driver.read("v") if record.value][-1]

    with pytest.raises(TaskFailed, match=r"64 bits.*DECIMAL\(38, 0\)"):
        result("price")
    assert result("price::DECIMAL(38, 0)") == (1 << 63) + 1


def test_a_correlated_aggregate_without_rows_has_its_empty_value():
    assert check_query(
        "SELECT (SELECT regr_count(price, seq) + entropy(price) FROM bids WHERE item = id AND price > 99) n FROM items"
    )
