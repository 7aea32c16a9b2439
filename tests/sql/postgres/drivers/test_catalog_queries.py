"""The constructs that tools use in catalog queries give PostgreSQL's results for the same tables."""

import json

import psycopg
import pytest

from tests.support.stored_topics import make_topic

pytestmark = pytest.mark.external

TABLES = """
CREATE TABLE totals (shop TEXT, day DATE, total NUMERIC(12, 2), PRIMARY KEY (shop, day));
CREATE TABLE "Depot.totals" ();
CREATE TABLE "Depot.public.totals" ();
CREATE SCHEMA "Depot";
CREATE TABLE "Depot".totals (note TEXT, id INTEGER, year SMALLINT, PRIMARY KEY (year, id))"""
KEYS = "FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid WHERE c.relname = 'totals'"
QUERIES = {
    "subscripts": f"SELECT indkey[0], i.indkey[indnatts - 1], indkey[2], (indkey::int2[])[0], indoption[0] {KEYS}",
    "vectors": f"SELECT indkey, indkey::text, indoption, 3 = ANY(indkey), indkey[0:0], indkey[1:] {KEYS}",
    "bounds": f"SELECT array_lower(indkey, 1), array_upper(indkey, 1), generate_subscripts(indkey, 1) {KEYS}",
    "series": f"SELECT generate_series(1, indnatts) {KEYS}",
    "pairs": "SELECT p.*, 23::regtype FROM unnest(ARRAY[5], ARRAY[6, 7]) WITH ORDINALITY p(a, b, n)",
    "type names": "SELECT ARRAY[25, 23]::regtype[]::text[]",
    "index columns": f"SELECT attname, attnum FROM pg_attribute WHERE attrelid IN (SELECT indexrelid {KEYS})",
    "type functions": "SELECT typreceive::text, typsend::text FROM pg_type WHERE oid IN (16, 114, 1007, 1184, 1700)",
    "schemas": """SELECT nspname, c.oid::regclass, pg_table_is_visible(c.oid)
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE relname LIKE '%totals%'""",
    "names": """SELECT 'totals'::regclass, '"Depot".totals'::regclass, '"Depot.totals"'::regclass""",
    "keys": """SELECT table_schema, column_name, ordinal_position FROM information_schema.key_column_usage
        WHERE table_name = 'totals'""",
    "format": """SELECT format('%L%% %s|%L %I', 'it''s', NULL, NULL, 'order'), 23::regtype""",
    "columns for Metabase": """
        SELECT format('%s', udt_name), format('"%s"."%s"', udt_schema, udt_name), ordinal_position - 1,
            format('%I.%I', table_schema, table_name)::regclass, is_identity, is_generated, column_default,
            col_description(format('%I.%I', table_schema::text, table_name::text)::regclass::oid, ordinal_position)
        FROM information_schema.columns WHERE table_schema !~ '^pg_' AND table_name IN ('totals')""",
    "enums for Metabase": "SELECT typname FROM pg_type WHERE oid IN (SELECT enumtypid FROM pg_enum)",
    "times for Superset": """SELECT to_date('2026-02-01', 'YYYY-MM-DD'), to_date('1.2.2026', 'dd.mm.yyyy'),
        to_timestamp('2026-02-01 13:14:15.000016', 'YYYY-MM-DD HH24:MI:SS.US'), to_timestamp(1.5)""",
}


@pytest.fixture(scope="module", params=["duckdb", pytest.param("postgres", marks=pytest.mark.prove)])
def dialect(request):
    """Both dialects run catalog queries in the same way, so the second is only a further variant."""
    return request.param


@pytest.fixture(scope="module", autouse=True)
def captured_table(shop):
    columns = {"note": "VARCHAR", "id": "INTEGER", "year": "SMALLINT"}
    table = {"prefix": "Depot", "namespace": "public", "table": "totals", "columns": columns, "key": ["year", "id"]}
    make_topic(shop.bootstrap, "Depot.public.totals", 1, {"moldau.view": json.dumps(table)})
    shop.new(name="Depot.totals")


@pytest.mark.parametrize("name", QUERIES)
def test_the_result_is_that_of_postgresql(client, local, name):
    local.execute(TABLES)
    for connection in (client, local):
        connection.execute("SET TimeZone = 'Asia/Tokyo'")
    assert sorted(client.execute(QUERIES[name]), key=str) == sorted(local.execute(QUERIES[name]), key=str)


def test_a_vector_has_the_type_and_the_binary_format_of_postgresql(client, local):
    local.execute(TABLES)
    query = f"SELECT indkey {KEYS} ORDER BY indkey[0]"
    cursor = client.execute(query, binary=True)
    assert cursor.description[0].type_code == 22
    assert cursor.fetchall() == local.execute(query, binary=True).fetchall()


def test_a_list_of_oids_needs_no_type(client):
    assert client.execute("SELECT typname FROM pg_type WHERE oid = ANY($1)", ["{23}"]).fetchall() == [("int4",)]


def test_tools_are_told_that_they_cannot_write(client):
    query = """SELECT has_table_privilege('totals', 'select'), has_table_privilege(current_user, oid, 'INSERT'),
        has_schema_privilege('public', 'USAGE'), has_schema_privilege('public', 'CREATE') FROM pg_class"""
    assert set(client.execute(query)) == {(True, False, True, False)}


@pytest.mark.parametrize("pattern", ["%10s", "%s %s", "%"])
def test_format_rejects_what_it_cannot_fill_in(client, pattern):
    with pytest.raises(psycopg.DataError, match="format supports only"):
        client.execute("SELECT format($1, datname) FROM pg_database", [pattern])
