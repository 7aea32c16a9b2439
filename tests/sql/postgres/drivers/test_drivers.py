"""Unmodified drivers and tools read the catalog and run queries with parameters."""

import asyncio
import json
import subprocess
import sys
from contextlib import closing
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support import foreign
from tests.support.requirements import unavailable

pytestmark = pytest.mark.external

NORTH = ("north", date(2026, 5, 4), Decimal("3.75"))
FIRST_SALE = datetime(2026, 5, 4, 12, 0, 5, tzinfo=UTC)


def test_asyncpg(url):
    import asyncpg

    async def story():
        async with asyncpg.create_pool(url, min_size=1, max_size=1) as pool, pool.acquire() as connection:
            query = "SELECT * FROM totals WHERE total < $1 AND day = ANY($2)"
            assert await connection.fetch(query, Decimal("3.751"), [date(2026, 5, 4)]) == [NORTH]
            query = "SELECT sold + $1 * interval '1 day', sold + $2, left(shop, $3), items FROM sales ORDER BY sold"
            async with connection.transaction():
                rows = [row async for row in connection.cursor(query, 2, timedelta(hours=1), 3, prefetch=2)]
            assert len(rows) == 3
            assert rows[0] == (FIRST_SALE + timedelta(days=2), FIRST_SALE + timedelta(hours=1), "nor", [1, 2])

    asyncio.run(story())


def test_asyncpg_can_pass_strings_where_the_dialect_of_duckdb_casts_them(url):
    import asyncpg

    async def story():
        connection = await asyncpg.connect(url, server_settings={"moldau.dialect": "duckdb"})
        query = "SELECT time_bucket($1, day), left(shop, $2) FROM totals WHERE shop IN (SELECT unnest($3))"
        try:
            return await connection.fetch(query, "1 day", "3", ["north"])
        finally:
            await connection.close()

    assert asyncio.run(story()) == [(date(2026, 5, 4), "nor")]


def test_django(url):
    program = [sys.executable, Path(__file__).with_name("django_shop.py"), str(urlsplit(url).port)]
    results = json.loads(subprocess.check_output(program))
    assert "Unable to inspect" not in results["models"], results["models"]
    assert "pk = models.CompositePrimaryKey('shop', 'day')" in results["models"]
    assert "shop = models.TextField(blank=True, null=True)" in results["models"]  # a view's key can be NULL
    assert "total = models.DecimalField(max_digits=12, decimal_places=2," in results["models"]
    assert results["days"] == [["2026-05-05", 7.75]]
    assert results["past"] == 3
    assert results["details"] == {"color": "red", "size": {"cm": 30}}
    assert results["lookups"] == {name: [1] for name in results["lookups"]}


def test_node_postgres(url):
    assert json.loads(foreign.run("node-postgres", url)) == {
        "decimals": [["3.75"], ["4.00"]],
        "large": [],
        "list": [["south"]],
        "days": [["2026-05-06T00:00:05.000Z", ["1", "2"]]],
        "bytes": [[2]],
        "error": "42P01",
    }


def test_pgx(url):
    *rows, copied = foreign.run("pgx", url).splitlines()
    assert rows == ["north 3.75 2026-05-06T12:00:05Z [1 2]"] * 5
    assert copied == "south,2026-05-05,4.00"


def test_psqlodbc(url):
    driver = next(Path("/usr/lib").glob("*/odbc/psqlodbcw.so"), None) or unavailable("psqlODBC (odbc-postgresql)")
    import pyodbc

    pyodbc.pooling = False
    address = f"Driver={driver};Server=127.0.0.1;Port={urlsplit(url).port};Database=moldau;UID=ada"
    with closing(pyodbc.connect(address)) as connection:
        cursor = connection.cursor()
        assert [row.table_name for row in cursor.tables(schema="public", table="%al%")] == ["sales", "totals"]
        assert [row.type_name for row in cursor.columns("totals")] == ["text", "date", "numeric"]
        assert [row.column_name for row in cursor.primaryKeys("totals")] == ["shop", "day"]
        assert [row.column_name for row in cursor.statistics("totals")] == ["shop", "day"]
        assert cursor.foreignKeys("totals").fetchall() == []
        assert cursor.procedures().fetchall() == []
        query = "SELECT * FROM totals WHERE shop = ? AND day = ? AND total > ?"
        assert tuple(cursor.execute(query, "north", date(2026, 5, 4), Decimal("3.749")).fetchone()) == NORTH


@pytest.mark.parametrize("engine", ["connectorx", "adbc"])
def test_polars(url, engine):
    import polars as pl

    query = "SELECT shop, day, total, price, sold, items FROM sales JOIN totals USING (shop) ORDER BY sold"
    frame = pl.read_database_uri(query, url, engine=engine)
    total = "3.75" if engine == "adbc" else Decimal("3.75")  # ADBC reads every numeric as text
    assert frame.row(0) == ("north", date(2026, 5, 4), total, 1.5, FIRST_SALE, [1, 2])
    assert frame["items"].to_list() == [[1, 2], [3], []]


def test_adbc_reads_the_catalog(url):
    from adbc_driver_postgresql import dbapi

    with dbapi.connect(url) as connection:
        assert connection.adbc_get_table_schema("totals").names == ["shop", "day", "total"]
        objects = connection.adbc_get_objects(db_schema_filter="public", table_name_filter="totals")
        [catalog] = objects.read_all().to_pylist()
    [table] = catalog["catalog_db_schemas"][0]["db_schema_tables"]
    assert table["table_constraints"][0]["constraint_column_names"] == ["shop", "day"]


def test_pgcli_loads_its_completions(url):
    from pgcli.pgexecute import PGExecute

    pgcli = PGExecute(dsn=url)
    with closing(pgcli.conn):
        assert pgcli.search_path() == ["pg_catalog", "public"]
        assert pgcli.databases() == ["moldau"]
        assert "public" in pgcli.schemata()
        assert ("public", "totals") in list(pgcli.tables())
        assert ("public", "totals", "total", "numeric", False, None) in list(pgcli.table_columns())
        for objects in (pgcli.functions, pgcli.views, pgcli.foreignkeys, pgcli.datatypes):
            assert list(objects()) == []


def test_postgres_fdw_imports_tables_and_pushes_conditions_down(url, local):
    local.execute(f"""
        CREATE EXTENSION postgres_fdw;
        CREATE SERVER moldau FOREIGN DATA WRAPPER postgres_fdw OPTIONS (
            host '127.0.0.1', port '{urlsplit(url).port}', dbname 'moldau', options '-c moldau.dialect=postgres');
        CREATE USER MAPPING FOR CURRENT_USER SERVER moldau OPTIONS (user 'ada');
        IMPORT FOREIGN SCHEMA public FROM SERVER moldau INTO public""")
    assert local.execute("SELECT * FROM totals WHERE total < (SELECT 3.751)").fetchall() == [NORTH]
    assert local.execute("SELECT count(*), sum(id) FROM products WHERE slots / 2 = 1").fetchall() == [(2, 3)]
    assert local.execute(r"SELECT id FROM products WHERE name LIKE 'desk\_%'").fetchall() == [(1,)]
