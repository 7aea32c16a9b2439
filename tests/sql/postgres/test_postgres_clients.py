"""Unmodified PostgreSQL clients on the real port."""

import subprocess
from datetime import UTC, date, datetime
from decimal import Decimal

import psycopg
import pytest

from tests.support import foreign
from tests.support.apps.postgresql import programs_of
from tests.support.postgres_port import postgres_port
from tests.support.shop_views import shop_cluster

pytestmark = pytest.mark.external

TABLES = ["sales", "totals", "web.json"]
# Grafana tests whether a table is on the search path with these constructs.
PATH = "string_to_array(current_setting('search_path'), ',')"
IS_ON_PATH = f"""quote_ident(table_schema) IN (
    SELECT CASE WHEN trim(entries[place]) <> '"$user"' THEN trim(entries[place]) ELSE user END
    FROM {PATH} entries, generate_series(array_lower({PATH}, 1), array_upper({PATH}, 1)) AS place)"""


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with shop_cluster(tmp_path_factory.mktemp("state")) as topics, postgres_port(topics.bootstrap) as url:
        yield url


@pytest.fixture
def rows(url):
    with psycopg.connect(url, autocommit=True) as client:
        yield lambda *query: client.execute(*query).fetchall()


@pytest.fixture
def engine(url):
    import sqlalchemy

    engine = sqlalchemy.create_engine(url.replace("postgresql:", "postgresql+psycopg:"))
    yield engine
    engine.dispose()


@pytest.mark.parametrize("version", [14, 18])
def test_psql_lists_and_describes(url, version):
    def psql(command):
        done = subprocess.run(
            [programs_of(version) / "psql", "-XA", url, "-c", command], capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    for command in (r"\dt", r"\d"):
        assert psql(command).splitlines()[2:-1] == [f"public|{name}|table|ada" for name in TABLES]
    assert psql(r"\d totals").splitlines()[2:] == [
        "shop|text|||",
        "day|date|||",
        "total|numeric(12,2)|||",
        "Indexes:",
        '    "totals_pkey" PRIMARY KEY, btree (shop, day)',
    ]
    assert "sold|timestamp with time zone|" in psql(r"\d+ public.sal*")
    assert "Page|text|" in psql(r'\d "web.json"')
    assert "view of the program shop" in psql(r"\d+")
    assert "moldau|ada|UTF8" in psql(r"\l")
    assert "public|ada" in psql(r"\dn")
    assert "ada|" in psql(r"\du")
    for command in (r"\dv", r"\df", r"\dx"):
        assert "public" not in psql(command)


@pytest.mark.filterwarnings("error")
def test_sqlalchemy_reflects_tables(engine):
    import sqlalchemy

    metadata = sqlalchemy.MetaData()
    metadata.reflect(engine, views=True)
    assert sorted(metadata.tables) == TABLES
    totals = metadata.tables["totals"]
    sales = metadata.tables["sales"]
    assert [f"{column.name} {column.type}" for column in totals.c] == ["shop TEXT", "day DATE", "total NUMERIC(12, 2)"]
    assert [column.name for column in totals.primary_key] == ["shop", "day"]
    assert sales.c.sold.type.timezone
    assert str(sales.c["items"].type.item_type) == "BIGINT"
    inspector = sqlalchemy.inspect(engine)
    assert [inspector.has_table(name, "public") for name in ("sales", "missing")] == [True, False]
    with engine.connect() as connection:
        query = totals.select().where(totals.c.day > date(2026, 5, 4)).limit(5)
        assert connection.execute(query).all() == [("south", date(2026, 5, 5), Decimal("4.00"))]


def test_pandas_reads_a_query_and_a_table(engine):
    import pandas as pd

    query = "SELECT shop, count(*) FROM sales WHERE shop = ANY(%(shops)s) GROUP BY shop"
    counts = pd.read_sql(query, engine, params={"shops": ["north", "far east"]})
    assert counts.to_dict("records") == [{"shop": "north", "count": 2}]
    assert sorted(pd.read_sql("totals", engine).total) == [3.75, 4.0]
    assert pd.read_sql_table("sales", engine, schema="public").sold.max() == datetime(2026, 5, 5, 9, tzinfo=UTC)


def test_pgjdbc_reads_metadata_and_runs_a_prepared_statement(url):
    lines = foreign.run("pgjdbc", f"jdbc:{url.replace('ada@', '')}?user=ada").splitlines()
    assert {"type int8 -5", "type numeric 2", "type _text 2003"} <= set(lines)
    assert [line for line in lines if not line.startswith("type ")] == [
        "catalog moldau",
        "schema information_schema",
        "schema pg_catalog",
        "schema public",
        *(f"table {name}" for name in TABLES),
        "column shop text 2147483647 0",
        "column day date 13 0",
        "column total numeric 12 2",
        "escaped _offset",
        "key shop 1",
        "key day 2",
        "index shop",
        "index day",
        "parameter date",
        "result shop text",
        "result day date",
        "result total numeric",
        *["row north 2026-05-04 3.75"] * 7,
    ]


def test_grafana_finds_the_version_tables_and_columns(rows):
    assert rows("SELECT current_setting('server_version_num')::int / 100") == [(1600,)]
    assert rows("SELECT e.extversion FROM pg_extension e WHERE e.extname = 'timescaledb'") == []
    assert rows("SELECT schema_name FROM information_schema.schemata WHERE schema_name !~ '_'") == [("public",)]
    assert rows(f"""
        SELECT CASE WHEN {IS_ON_PATH} THEN '' ELSE quote_ident(table_schema) || '.' END || quote_ident(table_name)
        FROM information_schema.tables WHERE quote_ident(table_schema) NOT IN ('pg_catalog', 'other')
        ORDER BY CASE WHEN {IS_ON_PATH} THEN 1 ELSE 2 END, 1""") == [('"web.json"',), ("sales",), ("totals",)]
    for table, first in [('"web.json"', ('"Page"', "text")), ("public.totals", ("shop", "text"))]:
        parts = f"(parse_ident('{table}'))"
        columns = rows(f"""
            SELECT quote_ident(column_name) AS "column", data_type FROM information_schema.columns
            WHERE CASE WHEN array_length({parts}, 1) < 2 THEN {IS_ON_PATH} AND '{table}' = quote_ident(table_name)
                ELSE {parts}[1] = quote_ident(table_schema) AND {parts}[2] = quote_ident(table_name) END""")
        assert columns[0] == first


def test_the_time_macros_of_grafana(rows):
    noon = datetime(2026, 5, 4, 12, tzinfo=UTC)
    seconds = int(noon.timestamp())
    in_range = "sold BETWEEN '2026-05-04T11:59:59.123456789Z' AND '2026-05-04T13:00:00Z'"
    assert rows(f"""SELECT floor(extract(epoch from sold)/300)*300 AS "time", avg(price) FROM sales
        WHERE {in_range} GROUP BY time ORDER BY 1""") == [(seconds, 1.5), (seconds + 300, 2.25)]
    assert rows(f"SELECT min(time_bucket('300.000s',sold)) FROM sales WHERE {in_range}") == [(noon,)]
    assert rows(f'SELECT floor((seconds)/60)*60 AS "time" FROM "web.json" WHERE seconds >= {seconds}') == [(seconds,)]
    days = """SELECT day AS "time" FROM totals WHERE day BETWEEN '2026-05-05T00:00:00Z' AND '2026-05-06T00:00:00Z'"""
    assert rows(days) == [(date(2026, 5, 5),)]
