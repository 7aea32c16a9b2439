"""VALUES has DuckDB's rows, and emits each of them once."""

import pytest

from moldau.streams import TestDriver
from tests.support.sql_views import assert_same_rows, changes, check_query, database, view_app, view_rows

pytestmark = pytest.mark.slow

UNIQUE = "(VALUES ('a', 1), ('b', 2.5), ('z', NULL)) c(k, n)"
REPEATED = "(VALUES ('a', 1), ('a', 1), ('b', 2), (NULL, 2), ('z', 0)) c(k, n)"
QUERIES = [
    f"SELECT seq, n FROM bids LEFT JOIN {UNIQUE} ON item = k",
    f"SELECT id, n FROM {REPEATED}, items WHERE id = k AND n > 0",
    f"SELECT id, n FROM items FULL JOIN {REPEATED} ON id = k",
    f"SELECT k, count(seq) AS m FROM {UNIQUE} LEFT JOIN bids ON item = k GROUP BY k",
    f"SELECT id, m, o FROM (SELECT k, 4 // n AS m, 1 AS o FROM {REPEATED} WHERE n > 0) RIGHT JOIN items ON id = k",
    f"SELECT seq, (SELECT n FROM {UNIQUE} WHERE k = item) AS n FROM bids",
    f"SELECT seq, k FROM bids ASOF JOIN {UNIQUE} ON price >= n",
    "SELECT seq, price NOT IN (VALUES (1), (NULL)) AS a FROM bids WHERE item IN (VALUES ('a'), ('b'))",
    "SELECT seq, (item, price) IN (VALUES ('a', 5), ('b', 1)) AS a FROM bids WHERE price > ALL (VALUES (0), (-1))",
    "WITH c(k) AS (VALUES ('a'), ('b')) SELECT seq FROM bids WHERE item NOT IN (FROM c) AND seq > (SELECT 3)",
    "SELECT seq, c.* FROM asks, (VALUES (DATE '2024-01-01', [1], NULL, INTERVAL 1 DAY), (NULL, [], NULL, NULL)) c",
]


@pytest.mark.external
@pytest.mark.parametrize("query", QUERIES)
def test_a_view_equals_duckdb(query):
    assert check_query(query)


def test_a_stream_looks_up_a_plain_view_without_state():
    setup = "CREATE VIEW c(k, n) AS VALUES ('a', 1), ('b', 2)"
    query = "SELECT seq, n FROM bids LEFT JOIN c ON item = k WHERE price IN (SELECT n FROM c)"
    assert not view_app(query, setup).plan().stages


def test_each_row_is_written_once_and_needs_no_input():
    driver = TestDriver(view_app("VALUES ('x'), ('x') UNION ALL SELECT id FROM items"), partitions=3)
    driver.run()
    assert len(driver.read("v")) == 2
    driver.restart()
    driver.send("items", {}, key="a")
    assert [record.json()["col0"] for record in driver.read("v")] == ["a"]


@pytest.mark.external
@pytest.mark.parametrize("earlier", [QUERIES[2].replace("'z'", "'c'"), "SELECT id FROM items"])
def test_a_rebuild_applies_edited_or_new_rows(earlier):
    events = list(changes(1, 60))
    rows = view_rows(view_app(earlier), events, edited=view_app(QUERIES[2]))
    with database(events, QUERIES[2]) as db:
        assert assert_same_rows(db, QUERIES[2], rows)
