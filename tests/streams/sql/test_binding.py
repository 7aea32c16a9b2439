"""Names, subqueries and set operations mean what they mean in DuckDB."""

import pytest

from tests.support.sql_views import check_query, view_app

pytestmark = pytest.mark.slow

NAMES = [
    "SELECT bids.item.upper() a, tags[price].upper() b, list_transform(tags, lambda x: (x || item).upper()) c, "
    "(1, INTERVAL 1 DAY)::STRUCT(a INT, interval INTERVAL)::TEXT d FROM bids",
    "SELECT tag, i.sku FROM bids, unnest(tags) AS tag, unnest([{sku: item}]) AS i",
    "SELECT interval - 1 AS a, map[1] AS b, sum(t.fee).round(1).abs()::FLOAT(30) AS c, (map || 'x').upper()[2] AS d "
    "FROM (SELECT price AS interval, item AS map, fee FROM bids) t GROUP BY interval, map",
    "SELECT s, to_json(s)::TEXT AS text FROM sellers s",
    "SELECT ITEM, Bids.Price, price+1, upper( item ), item, item.lower() AS low, seq * 2 AS d, -d AS e FROM bids",
    "SELECT * EXCLUDE (tags) REPLACE (price * 2 AS price) RENAME (item AS thing) FROM bids WHERE price > 2",
    "SELECT s.*, s.a + 1 AS c, t.s.b AS d FROM (SELECT {a: price, b: item} AS s FROM bids) t",
    "SELECT [x || item FOR x IN tags IF x <> 'y'] AS a, list_transform(tags, lambda X: x.upper()) AS b FROM bids",
    "SELECT struct_insert(struct_pack(w), n := n) AS s FROM (SELECT item AS w, seq AS n FROM bids)",
    "SELECT seq, 10 // price AS n FROM bids WHERE price <> 0 AND n > 1",
    "SELECT item, sum(price) AS price, count(*) FROM bids GROUP BY 1 HAVING price > 5 AND max(price) > 0",
    "SELECT price % 2 AS price, count(*) AS n FROM bids GROUP BY price HAVING price > 1",
    "SELECT (price % 2) + 1 AS k, 7 AS c, count(*) AS n, n + 1 AS m FROM bids GROUP BY (price) % 2",
    "SELECT *, items.id AS a, s.id AS b FROM items FULL JOIN sellers s(id) USING (id)",
    "FROM (SELECT seq, item AS id FROM asks) NATURAL RIGHT JOIN items",
    "SELECT seq, country FROM bids, items, sellers WHERE item = id AND seller = name AND price > 0",
    "SELECT id, name FROM items LEFT JOIN sellers ON seller = name AND stock > 0 AND rating > 0 WHERE name IS NULL",
    "WITH bids(a) AS (SELECT seq FROM bids), b AS (FROM bids WHERE a > 9) FROM b JOIN bids c ON b.a = c.a + 1",
    "SELECT seq, sum(price) OVER (w ORDER BY seq) AS s FROM bids WINDOW w AS (PARTITION BY item)",
    "SELECT -seq AS seq FROM bids ORDER BY seq LIMIT 3 OFFSET 2",
    "SELECT DISTINCT ON (item) item, seq FROM bids ORDER BY price DESC, 2",
    "SELECT DISTINCT price % 3 AS k FROM bids ORDER BY ALL DESC LIMIT 2",
    "FROM (SELECT seq, price, row_number() OVER (ORDER BY seq) AS n FROM bids) WHERE price > 0 AND n BETWEEN 2 AND 9",
    "SELECT id, unnest([stock, stock]) + 1 AS n FROM items",
]
SUBQUERIES = [
    "SELECT seq FROM bids SEMI JOIN asks ON price = amount WHERE price IN (1, 2, 5)",
    "SELECT seq FROM bids WHERE item IN (SELECT id FROM items) AND NOT EXISTS (FROM asks a WHERE a.seq = bids.seq + 1)",
    "SELECT seq, price NOT IN (SELECT amount FROM asks WHERE asks.item = bids.item) AS a FROM bids",
    "SELECT seq, price > ALL (SELECT stock FROM items) a, price <> ANY (SELECT rating FROM sellers) b FROM bids",
    "SELECT seq FROM bids WHERE price > 5 OR EXISTS (FROM items WHERE id = item AND stock > 0)",
    "SELECT id, (SELECT count(*) + 1 FROM bids WHERE item = id AND price > 9) AS n FROM items",
    "SELECT id, (SELECT price FROM bids WHERE item = id ORDER BY seq DESC LIMIT 1) AS newest FROM items",
    "SELECT item FROM bids GROUP BY item HAVING count(*) > (SELECT count(*) FROM asks WHERE amount > 99) + 2",
]
SETS = [
    "SELECT item, price, NULL AS t FROM bids UNION ALL SELECT item, amount / 2, placed FROM asks",
    "SELECT item FROM bids UNION ALL BY NAME SELECT stock, id AS ITEM FROM items",
    "SELECT item FROM bids UNION SELECT seller FROM items ORDER BY 1 NULLS FIRST LIMIT 4",
    "SELECT price FROM bids INTERSECT SELECT amount FROM asks EXCEPT SELECT rating FROM sellers WHERE rating = 1",
]


@pytest.mark.parametrize("query", NAMES + SUBQUERIES + SETS)
def test_a_view_equals_duckdb(query):
    assert check_query(query, partitions=1, commit_every=60) if query in NAMES else check_query(query)


def test_a_view_reads_another_one():
    setup = "CREATE MATERIALIZED VIEW counts(n) AS SELECT count(*) FROM bids GROUP BY item"
    assert check_query("SELECT a.n FROM counts a JOIN counts b USING (n)", setup=setup)


@pytest.mark.parametrize(("function", "partition"), [("max", "item"), ("min", "price % 2")])
def test_a_comparison_with_the_extreme_stores_only_the_winners(function, partition):
    query = f"SELECT seq, {function}(price) OVER (PARTITION BY {partition}) AS best FROM bids QUALIFY price = best"
    assert "up to rank 1" in view_app(query).plan().describe()
    assert check_query(query)
