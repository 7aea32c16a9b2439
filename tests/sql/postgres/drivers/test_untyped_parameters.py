"""Parameters that are sent as text without a type get the types and results that PostgreSQL gives them."""

import psycopg
import pytest

from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TEXT_OID = 25
ROWS = """WITH sales AS (SELECT 3 AS id, 14.99::numeric(9, 2) AS price, 0.1::real AS share, '007'::text AS code,
    DATE '2026-03-01' AS day, TIMESTAMPTZ '2026-03-01 10:00Z' AS sold, ARRAY[1, 2] AS items)"""
CASES = {
    "price > $1, $2 < price, price < $3, price = ($4)": ["14.985", "14.98999999999999999999", "1e20", "14.991"],
    "price BETWEEN $1 AND $2, price IN ($3, 1), price IS DISTINCT FROM $4": ["14.991", "15", "14.99", None],
    "price * $1, price + $2": ["1.075", "0.001"],
    "price * $1, price - $2": ["0.3333333333333333", "0.30000000000000004"],
    "id = ANY($1), id <> ALL($2), price = ANY($3), $4 = ANY(items)": ["{2,3}", "{}", "{14.991,NULL,1}", "2"],
    "code = $1, code = ANY($2), code || $3, share = $4": ["7", "{007}", "1.50", "0.1"],
    "items @> $1, items[$2], items || $3, day = ANY($4)": ["{2}", "1", "{5}", "{2026-03-01}"],
    "sold - $1 * interval '1 day', sold + $2, day - $3, sold > $4": ["1.5", "2 hours", "2026-02-01", "2026-03-01"],
    "coalesce($1, price), greatest(price, $2), nullif(price, $3)": ["0.125", "14.995", "14.991"],
    "CASE WHEN $1 THEN $2 ELSE price END, CASE price WHEN $3 THEN 1 ELSE $4 END": ["t", "0.125", "14.991", "2"],
    "substr(code, $1, $2), left(code, $3), round(price, $4), sqrt($5)": ["2", "1", "2", "1", "2.25"],
    "to_timestamp($1), make_interval(days => $2), $3::bytea, $4::int + $5": ["1.5", "2", r"\x00ff", "1", "2"],
    "sum(price) > $1, count(*) = $2": ["14.985", "1"],
    "lag(price, $1, $2) OVER (), count(*) OVER (ROWS $3 PRECEDING)": ["1", "0.25", "1"],
    "(id, price) > ($1, $2), $3 IN (SELECT price FROM sales)": ["3", "14.985", "14.991"],
    "EXISTS (SELECT 1 WHERE sales.price > $1 LIMIT $2)": ["14.985", "1"],
    "(WITH dear AS (SELECT id FROM sales WHERE price > $1) SELECT id + $2 FROM dear)": ["14.985", "1"],
    "(SELECT max(price) FROM (SELECT price FROM sales UNION SELECT $1) AS prices)": ["14.995"],
    "(SELECT count(*) FROM generate_series(1, $1))": ["4"],
}


def parameter_oids(connection, query):
    connection.pgconn.send_prepare(b"", query.encode())
    receive(connection)
    connection.pgconn.send_describe_prepared(b"")
    described = receive(connection)
    return [described.param_type(index) for index in range(described.nparams)]


def receive(connection):
    """Wait for a result. libpq's blocking calls would hold the GIL, which the server needs."""
    wait_until(lambda: connection.pgconn.consume_input() or not connection.pgconn.is_busy())
    result = connection.pgconn.get_result()
    wait_until(lambda: connection.pgconn.consume_input() or not connection.pgconn.is_busy())
    assert connection.pgconn.get_result() is None
    assert not result.error_message
    return result


@pytest.mark.parametrize("columns", CASES)
def test_types_and_results_are_those_of_postgresql(client, local, dialect, columns):
    query = f"{ROWS} SELECT {columns} FROM sales"
    assert client.execute(query, CASES[columns]).fetchall() == local.execute(query, CASES[columns]).fetchall()
    for ours, theirs in zip(parameter_oids(client, query), parameter_oids(local, query), strict=True):
        # DuckDB's dialect asks for text in some places where a string works.
        assert ours == theirs or (dialect, ours) == ("duckdb", TEXT_OID)


def test_a_fraction_is_not_rounded_to_an_integer(client, dialect):
    query = "SELECT id FROM products WHERE slots > $1"
    if dialect == "duckdb":
        assert client.execute(query, ["2.5"]).fetchall() == [(2,)]
    else:
        with pytest.raises(psycopg.DataError):
            client.execute(query, ["2.5"])
    assert b"has a fraction" in client.pgconn.exec_params(query.encode(), [b"2.5"], [20]).error_message


def test_the_type_follows_the_records(client, shop):
    topic = shop.new([{"n": 1}])
    query = f"SELECT max(n) * $1 FROM {topic}"
    assert client.execute(query, ["2"], prepare=True).fetchall() == [(2,)]
    shop.append(topic, [{"n": 2.5}])
    assert client.execute(query, ["0.5"], prepare=True).fetchall() == [(1.25,)]


@pytest.mark.parametrize(
    ("query", "values", "row"),
    [
        ("SELECT $1::int, $1::text", ["007"], (7, "007")),
        ("SELECT $1, 7 = $1", ["007"], ("007", True)),
        ("SELECT day($1::date), hour(coalesce($1, TIMESTAMP 'epoch'))", ["2026-01-02 10:00"], (2, 10)),
        ("SELECT 7 // $1, $2::blob, TRY_CAST($3 AS INT)", ["2", r"\xAA\xBB", "1.2.3"], (3, b"\xaa\xbb", None)),
        ("SELECT sum(total) AS amount FROM totals HAVING amount > $1", ["7.749"], (7.75,)),
        ("SELECT count(*) FROM latest($1) WHERE total > $2", ["totals", "3.749"], (2,)),
    ],
)
def test_queries_in_the_dialect_of_duckdb_keep_the_values(client, query, values, row):
    client.execute("SET moldau.dialect = duckdb")
    assert client.execute(query, values).fetchall() == [row]
