"""In the postgres dialect, a query of a captured table gives its database's result, or an error with advice."""

import psycopg
import pytest

from moldau import sql
from moldau.client.admin.admin_client import Admin
from tests.sql.captured.shop import SNAPSHOT
from tests.support.postgres_port import postgres_port

pytestmark = pytest.mark.external

TABLE = """
CREATE TYPE st AS ENUM ('new', 'paid', 'it''s, {0}', 'cancelled');
CREATE TABLE t (id int PRIMARY KEY, s st, past st[], code char(4), ip inet, cost numeric, doc json, span int4range);
INSERT INTO t VALUES (1, 'paid', '{paid,new}', 'C1', '10.0.0.10', 1.5, '{"z":1,  "a":2}', '[10,11)'),
    (2, 'cancelled', '{cancelled}', 'C10', '10.0.0.9', 2, '[]', '[9,11)'),
    (3, 'new', '{}', 'C1', '::1', 3, '1', NULL), (4, 'it''s, {0}', NULL, '', '10.0.0.200/8', 4, '1', NULL);
INSERT INTO t (id, s) VALUES (5, NULL), (6, 'new')
"""
COMPARISONS = [
    "SELECT id FROM shop.t ORDER BY {c} DESC, id",
    "SELECT concat({c}), count(*) FROM shop.t GROUP BY {c} ORDER BY {c}",
    "SELECT {c} = {v}, {c} >= {v}, {c} IN ({v}, {v}), {c} IS DISTINCT FROM {v} FROM shop.t ORDER BY id",
    "SELECT {c}::text, {c} || '-', to_json({c}), concat(greatest({c}, {v}), nullif({c}, {v})) FROM shop.t ORDER BY id",
    "SELECT rank() OVER (ORDER BY {c}), {c} > ANY (SELECT {c} FROM shop.t) FROM shop.t ORDER BY id",
    "SELECT concat(min({c}), max({c}), percentile_disc(0.5) WITHIN GROUP (ORDER BY {c})) FROM shop.t",
    "SELECT array_agg(DISTINCT {c})::text, json_agg(DISTINCT {c} ORDER BY {c} DESC) FROM shop.t",
    "SELECT count(*) FROM shop.t a JOIN shop.t b USING ({c})",
]
SAME = [
    "SELECT s, code, count(*) FROM shop.t GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT DISTINCT s FROM shop.t ORDER BY s",
    "SELECT DISTINCT ON (s) s, id FROM shop.t ORDER BY s, id DESC",
    "SELECT s FROM shop.t UNION SELECT 'new' ORDER BY 1",
    "SELECT unnest(past) FROM shop.t ORDER BY 1",
    "SELECT max(s), code FROM shop.t GROUP BY code ORDER BY 1, 2",
    "SELECT s, count(*) FROM shop.t GROUP BY ROLLUP (s) ORDER BY s, 2",
    "WITH w AS (SELECT * FROM shop.t) SELECT s = ANY(past), past @> '{new}' FROM w ORDER BY past, (s, id)",
    """SELECT s < 'paid'::st, s = CAST('new' AS "public"."st"), s = ANY('{new}'::st[]) FROM shop.t ORDER BY id""",
    "SELECT length(code), octet_length(code), code LIKE '%1', coalesce(code, '-'), lower(code) FROM shop.t ORDER BY id",
    "SELECT string_agg(DISTINCT code, ','), count(DISTINCT s) FROM shop.t",
    "SELECT cost, round(cost, 2)::text, doc::text, span::text FROM shop.t ORDER BY id",
    "SELECT id, lower(span) <= 9 AND 9 < upper(span) FROM shop.t ORDER BY lower(span), id",
    "SELECT host(ip) FROM shop.t ORDER BY id",
    "SELECT ip BETWEEN '10.0.0.0' AND '10.0.0.9', code = 'C1 '::varchar FROM shop.t ORDER BY id",
]
REJECTED = {
    "SELECT 'at ' || cost FROM shop.t": "fix them with round",
    "SELECT id FROM shop.t ORDER BY span": "int4range .* use its bounds",
    "SELECT span @> 10 FROM shop.t": "int4range .* use its bounds",
    "SELECT ip << '10.0.0.0/8' FROM shop.t": "inet .* BETWEEN",
}
WRONG_LABELS = {
    "s = 'payed'": None,
    "'payed'::varchar <> s": None,
    "s NOT IN ('new', 'payed')": None,
    "s IN ('new'::varchar, 'payed'::varchar)": None,
    "s IS DISTINCT FROM 'payed'::text": None,
    "s = ANY('{new,payed}')": None,
    "s <> ALL(ARRAY['new', 'payed'])": None,
    "'payed' = ANY(past)": None,
    "past @> '{payed}'": None,
    "past && ARRAY['payed']": None,
    "CASE s WHEN 'payed' THEN 1 END": None,
    "coalesce(s, 'payed')": None,
    "lower('PAYED')::st": None,
    "s = %s": ["payed"],
    "s = ANY(%s)": [["new", "payed"]],
    "s = ANY(%b)": [["new", "payed"]],
    "past && %b": [["payed"]],
}


@pytest.fixture(scope="module")
def port(cluster):
    with postgres_port(cluster.bootstrap) as url, psycopg.connect(url, autocommit=True) as connection:
        connection.execute("SET moldau.dialect = postgres")
        yield connection


def rows(shop, port, query, parameters=None):
    return port.execute(query.replace("shop", shop.prefix), parameters).fetchall()


def assert_same(shop, port, queries):
    for query in queries:
        assert rows(shop, port, query) == shop.run(query.replace("shop", "public")), query


def test_columns_compare_and_print_by_their_source_types(shop, port):
    shop.capture(TABLE)
    for column, value in {"s": "'paid'", "code": "'C1 '", "ip": "'10.0.0.9/32'"}.items():
        assert_same(shop, port, [query.format(c=column, v=value) for query in COMPARISONS])
    assert_same(shop, port, SAME)
    with_parameters = "SELECT id FROM shop.t WHERE s > %s AND code = %s AND s = ANY(%s)"
    assert rows(shop, port, with_parameters, ["paid", "C10", ["cancelled"]]) == [(2,)]
    for query, advice in REJECTED.items():
        with pytest.raises(psycopg.NotSupportedError, match=advice):
            rows(shop, port, query)


def test_padding_is_ignored_when_columns_of_different_lengths_are_combined(shop, port):
    shop.capture(
        "CREATE TABLE t (id int PRIMARY KEY, short char(2), long char(4))",
        "INSERT INTO t VALUES (1, 'a', 'a'), (2, 'a', 'b'), (3, NULL, 'a'), (4, 'c', NULL)",
    )
    queries = [
        f"SELECT short::text FROM (SELECT short FROM shop.t {operator} SELECT long FROM shop.t) u ORDER BY 1"
        for operator in ("UNION", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL")
    ]
    both = "(SELECT short AS c FROM shop.t UNION ALL SELECT long FROM shop.t) u"
    queries += [
        "SELECT short FROM shop.t EXCEPT SELECT long FROM shop.t",
        "SELECT count(*) FROM (SELECT short FROM shop.t UNION SELECT 'a') u",
        "SELECT count(*) FROM shop.t GROUP BY coalesce(short, long) ORDER BY coalesce(short, long)",
        f"SELECT c::text, count(*), sum(octet_length(c)) FROM {both} GROUP BY c ORDER BY c",
        f"SELECT count(*) OVER (PARTITION BY c) FROM {both} ORDER BY c",
        f"SELECT count(DISTINCT c), cardinality(array_agg(DISTINCT c)) FROM {both}",
        f"SELECT (mode() WITHIN GROUP (ORDER BY c))::text FROM {both}",
        f"SELECT count(*) FROM (SELECT DISTINCT c FROM {both}) d",
    ]
    assert_same(shop, port, queries)


def test_result_columns_have_their_source_types(shop, port):
    addresses = "{1.2.3.4/8, ::, 2001:db8::a:1/64, fe80::, 1:2:3:4:5:6:7:8, ::ffff:1.2.3.4, NULL}"
    shop.capture(TABLE, f"ALTER TABLE t ADD ips inet[] DEFAULT '{addresses}', ADD name varchar(9) DEFAULT 'a'")
    query = "SELECT code, ip, ips, name, code::varchar, s::varchar(3), pg_typeof(ip)::text FROM shop.t ORDER BY id"
    expected = shop.run(query.replace("shop", "public"))
    for binary in (False, True):
        cursor = port.execute(query.replace("shop", shop.prefix), binary=binary)
        names = [psycopg.postgres.types[column.type_code].name for column in cursor.description]
        assert names == ["bpchar", "inet", "inet", "varchar", "varchar", "varchar", "text"]
        assert cursor.fetchall() == expected
    assert rows(shop, port, "SELECT id FROM shop.t WHERE ip = %s", ["::1"]) == [(3,)]
    listed = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'shop.t'::regclass"
    types = ", ".join(name for (name,) in rows(shop, port, f"{listed} AND attname <> 'cost' ORDER BY attnum"))
    assert types == "integer, text, text[], text, inet, json, text, inet[], character varying"


def test_the_bounds_of_ranges_can_be_read(shop, port):
    shop.capture(
        "CREATE TABLE t (id int PRIMARY KEY, n numrange, big int8range, d daterange, ts tsrange, tz tstzrange)",
        """INSERT INTO t VALUES (1, '(-1.5,2]', '[1,5]', '[2024-01-01,infinity)', '[2024-01-01 10:00,)',
            '(,2024-01-01 10:00:00.5+02]'), (2, 'empty', '(,)', 'empty', NULL, '[2024-01-01,2024-02-01)')""",
    )
    reads = "lower({0}), upper({0}) > lower({0}), isempty({0}), "
    reads += "lower_inc({0}), upper_inc({0}), lower_inf({0}), upper_inf({0})"
    queries = [f"SELECT {reads.format(column)} FROM shop.t ORDER BY id" for column in ("n", "big", "d", "ts", "tz")]
    assert_same(shop, port, [*queries, "SELECT upper(n), upper(big), upper(tz) FROM shop.t ORDER BY id"])


def test_a_new_label_has_an_order_after_a_snapshot(shop, port):
    shop.capture(TABLE)
    shop.run("ALTER TYPE st ADD VALUE 'sent' AFTER 'new'")
    assert_same(shop, port, ["SELECT count(*) FROM shop.t WHERE s::text <> 'sent'"])
    queries = [f"SELECT count(*) FROM shop.t WHERE s {symbol} 'sent'" for symbol in (">", "<>")]
    for query in queries:
        with pytest.raises(psycopg.Error, match=r"cast the column to text.*moldau connector snapshot"):
            rows(shop, port, query)
    shop.capture(SNAPSHOT)
    assert_same(shop, port, queries)


def test_a_string_that_is_not_a_label_is_rejected(shop, port):
    shop.capture(TABLE)
    for value, parameters in WRONG_LABELS.items():
        with pytest.raises(psycopg.errors.InvalidTextRepresentation, match='invalid input value for enum st: "payed"'):
            rows(shop, port, f"SELECT {value} FROM shop.t", parameters)
    assert_same(shop, port, ["SELECT s || 'x', s::text IN ('payed', 'new'), s::text::st = s FROM shop.t ORDER BY id"])


def test_only_the_key_is_not_null_in_the_catalog(shop, port):
    shop.capture("CREATE TABLE t (a int, n int NOT NULL, b text, PRIMARY KEY (b, a)); INSERT INTO t VALUES (1, 2, '')")
    attributes = "SELECT attname FROM pg_attribute WHERE attrelid = 'shop.t'::regclass AND attnotnull ORDER BY 1"
    columns = "SELECT column_name FROM information_schema.columns WHERE table_schema = 'shop' AND is_nullable = 'NO'"
    assert rows(shop, port, attributes) == rows(shop, port, f"{columns} ORDER BY 1") == [("a",), ("b",)]


def test_grouping_by_the_key_allows_the_other_columns_of_its_table(shop, port):
    shop.capture(TABLE, "ALTER TABLE t ADD prefs jsonb DEFAULT '[1]'")
    joined = "FROM shop.t a LEFT JOIN shop.t b ON b.id < a.id"
    queries = [
        f"SELECT a.id, a.prefs, sum(b.cost) {joined} GROUP BY 1 HAVING a.cost > 1 ORDER BY a.s",
        f"SELECT b.code, count(*) {joined} GROUP BY b.id, b.prefs ORDER BY b.id",
        f"SELECT to_jsonb(b) -> 'prefs', count(b.*) {joined} GROUP BY b.id ORDER BY b.id",
        f"SELECT s, n FROM (SELECT a.*, count(b.id) AS n {joined} GROUP BY a.id) counts ORDER BY id",
    ]
    assert_same(shop, port, queries)
    with pytest.raises(psycopg.Error, match="GROUP BY clause"):
        rows(shop, port, f"SELECT b.code {joined} GROUP BY a.id")


def test_a_column_that_the_connector_masks_is_plain_text_and_no_key(shop, port):
    shop.config |= {"column.mask.with.3.chars": "public.t.ip", "moldau.masks.strict": "false"}
    shop.capture("CREATE TABLE t (ip inet PRIMARY KEY, n int); INSERT INTO t VALUES ('::1', 1), ('::2', 2)")
    assert rows(shop, port, "SELECT ip, sum(n) FROM shop.t GROUP BY ip ORDER BY ip") == [("***", 3)]


def test_the_search_path_finds_captured_tables(shop, port):
    shop.capture(TABLE)
    port.execute(f'SET search_path = "$user", public, {shop.prefix}')
    queries = [
        """SELECT 'ž', t.s FROM t JOIN "t" b USING (id) ORDER BY 2""",
        "WITH t AS (SELECT id + 10 AS id FROM t), u AS (SELECT id FROM t) SELECT max(t.id + u.id) FROM t, u",
        "SELECT count(*) FROM (TABLE t) whole",
    ]
    assert_same(shop, port, queries)
    assert rows(shop, port, "EXPLAIN SELECT id FROM t")
    assert rows(shop, port, "SELECT current_schemas(false)") == [(["public", shop.prefix],)]
    port.execute(f"SET search_path = missing, {shop.prefix}")
    visible = "SELECT relname, current_schema() FROM pg_class WHERE pg_table_is_visible(oid) AND oid = to_regclass('t')"
    assert rows(shop, port, visible) == [("t", shop.prefix)]
    key = "SELECT attname FROM pg_constraint JOIN pg_attribute ON attrelid = conrelid AND attnum = conkey[1]"
    assert rows(shop, port, f"{key} WHERE conrelid = 't'::regclass") == [("id",)]
    port.execute("SET moldau.dialect = duckdb")
    assert rows(shop, port, "SELECT current_schema(), to_regclass('t')") == [("public", None)]
    port.execute("SET moldau.dialect = postgres")
    port.execute("RESET search_path")
    assert rows(shop, port, visible) == []
    with pytest.raises(psycopg.Error, match="t does not exist"):
        rows(shop, port, queries[0])


def test_hints_name_the_table_instead_of_its_topic(shop, port):
    shop.capture("CREATE TABLE hinted (id int PRIMARY KEY); INSERT INTO hinted VALUES (1)")
    hint = f'Did you mean "{shop.prefix}"."hinted"'
    for name in ("hinted", "public.hinted", '"shop.hinted"', '"shop.public.hintd"', "shop.public.hinted"):
        with pytest.raises(psycopg.Error, match=hint):
            rows(shop, port, f"SELECT * FROM {name}")
        with pytest.raises(sql.QueryError, match=hint):
            shop.query(f"SELECT * FROM {name.removeprefix('public.')}")
    for source in ('"shop.public.hinted" h', "latest('shop.public.hinted') h"):
        for query in (f"SELECT missing FROM {source}", f"SELECT h.missing FROM {source}"):
            with pytest.raises(psycopg.errors.UndefinedColumn, match=f'query "{shop.prefix}"."hinted"'):
                rows(shop, port, query)
            with pytest.raises(sql.QueryError, match=f'query "{shop.prefix}"."hinted"'):
                shop.query(query)
    assert (f"{shop.prefix}.hinted",) in rows(shop, port, "SHOW TABLES")
    assert (f"{shop.prefix}.hinted",) not in rows(shop, port, "SHOW TOPICS") + shop.rows("SHOW TABLES")


def test_a_missing_table_gets_a_similar_name_and_the_hint_about_empty_tables(shop, port, cluster):
    shop.capture(TABLE, "CREATE TABLE accounts (id int PRIMARY KEY); INSERT INTO accounts VALUES (1)")
    Admin(cluster).create_topic("clicks", 1, 1, {})
    hints = {"shop.acounts": f'"{shop.prefix}"."accounts"', "shop.clicks": 'mean "clicks"', "refunds": "SHOW TABLES"}
    for name, hint in hints.items():
        with pytest.raises(psycopg.errors.UndefinedTable, match=f"{hint}.*moldau.empty.topics.enabled"):
            rows(shop, port, f"SELECT * FROM {name}")
