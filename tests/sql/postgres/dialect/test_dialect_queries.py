"""The postgres dialect over topics: inferred types, parameters, the cache, and what only DuckDB has."""

import subprocess
import sys
from datetime import date
from decimal import Decimal
from unittest.mock import patch

import duckdb
import pytest

from moldau import sql
from moldau.client.config import Connection
from moldau.client.views.captured_tables import SourceType
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.postgres.dialect import queries as dialect_queries
from moldau.sql.postgres.dialect.parsing import parse, tokenize
from moldau.sql.postgres.dialect.translator import translate
from moldau.sql.postgres.protocol.settings import DEFAULTS
from moldau.sql.postgres.types import postgres_type
from moldau.sql.tables import Origin
from moldau.streams import App
from moldau.streams.runtime.worker import StreamWorker
from moldau.testing import ThreadedBroker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.stored_topics import Sent, Topics

pytestmark = pytest.mark.essential

SETTINGS = DEFAULTS | {"moldau.dialect": "postgres"}
SALE = {"shopId": 7, "price": 2.25, "day": "2026-05-04", "buyer": {"Age": 31}, "lines": [{"n": 3}], "user": "ann"}


@pytest.fixture(scope="module")
def broker():
    with ThreadedBroker() as broker:
        yield broker


@pytest.fixture(scope="module")
def topics(broker):
    return Topics(broker.bootstrap_servers)


@pytest.fixture(scope="module")
def queries(broker, topics):
    topics.new([SALE], name="Sales")
    topics.new([SALE], name="web.json")
    connection = Connection.build(broker.bootstrap_servers, "", "", {})
    with sql.Database(connection, limits=sql.Limits(is_locked=True, threads=1), views_as_tables=True) as database:
        yield PostgresQueries(database, "ada")


@pytest.fixture
def run(queries):
    return lambda text, *parameters: queries.query(text, parameters, SETTINGS)


@pytest.mark.parametrize(
    ("text", "row"),
    [
        ('SELECT shopId / 2, "shopId", buyer.age / 2, user FROM sales', (3, 7, 15, "ann")),
        ("SELECT s.shopid / 2 FROM topic('Sales') s JOIN moldau.public.\"web.json\" USING (day)", (3,)),
        ("SELECT lines[1].n, buyer.* FROM sales", (3, 31)),
        ("SELECT line.n / 2 FROM unnest([{'n': 3}]) line", (1,)),
        (
            "SELECT list_transform(lines, lambda x: x.n / 2), [x.n // 2 FOR x IN lines] FROM (SELECT [{'n': 3}] lines)",
            ([1], [1]),
        ),
        ("SELECT arg_max(shopId, day) / 2, round(price + count(*), 1) FROM sales GROUP BY price", (3, 3.3)),
        ("SELECT day, count(*) AS n FROM sales GROUP BY ALL HAVING n > 0 ORDER BY ALL", (date(2026, 5, 4), 1)),
        ("SELECT * EXCLUDE (a) REPLACE (b / 2 AS b) FROM (SELECT 1 a, 5 b)", (2,)),
        ("SELECT count(s.*), count(*) FROM range(7, 9) r (n) LEFT JOIN sales s ON shopid = n", (1, 2)),
        (r"SELECT regexp_extract('an Acme', '(?i)\bacme\b') <> ''", (True,)),
        ("SELECT count(*) FROM sales ANTI JOIN range(7, 9) r (n) ON shopid = n", (0,)),
        ("SELECT count(*) FROM sales SEMI JOIN range(7, 9) r (n) ON shopid <= n", (1,)),
        ("SELECT n FROM sales ASOF JOIN range(4) r (n) ON shopid >= n", (3,)),
        ("SELECT shopid FROM sales QUALIFY row_number() OVER () = 1", (7,)),
        ("FROM range(3) r QUALIFY row_number() OVER (ORDER BY r DESC) = 1", (2,)),
        ("SELECT 'public.\"Sales\"'::regclass IS NOT NULL, current_user, 7 / 2", (True, "ada", 3)),
    ],
)
def test_names_and_functions_of_moldau_and_duckdb_stay_available(run, text, row):
    assert run(text).rows() == [row]


@pytest.mark.parametrize(
    ("text", "has_warning"),
    [
        ("SELECT max(COLUMNS('price')) FROM sales", True),
        ("WITH n AS (FROM pg_namespace) FROM n", False),
        ("DESCRIBE sales", False),
    ],
)
def test_an_untranslated_query_over_topics_gets_a_warning(run, text, has_warning):
    assert any("DuckDB's results" in warning for warning in run(text).warnings) == has_warning


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("SELECT price FROM sales, pg_namespace", "together with a topic"),
        ("SELECT cot(1)", "the function cot is not supported"),
        ("SELECT num_nulls(1)", "the function num_nulls is not supported in the postgres dialect$"),
        ("SELECT json_value(buyer, '$.Age') FROM sales", "JSON_VALUE is not supported.*->>"),
        ("SELECT json_array(1 RETURNING jsonb)", "use jsonb_build_array"),
        ("SELECT json_object('{a}', '{b}')", "use jsonb_build_object"),
        ("SELECT buyer.age FROM sales WHERE buyer ? 'Age'", "write COLUMN ->> 'FIELD'"),
        ("SELECT unnest(lines) FROM sales", "lines is jsonb.*jsonb_array_elements"),
        ("SELECT lines[1] FROM (SELECT [{'n': 3}] lines)", "counts from 0"),
        ("SELECT rank(5) WITHIN GROUP (ORDER BY price) FROM sales", "rank with WITHIN GROUP"),
        ("SELECT 1 / 0", "division by zero$"),
        ("SELECT substring('ab' FROM '(?:a/)?([^/]+)')", "ambiguous regular expression"),
        ("SELECT prize FROM sales", 'Did you mean "price"'),
        ("SELECT lower(shopId) FROM sales", r"lower\(int8\).*cast the arguments to \(text\)"),
        ("SELECT jsonb_array_elements_text(ARRAY['a'])", r"dialect; convert the text\[\] with to_jsonb"),
        ("SELECT ARRAY['a'] ? 'a'", "with to_jsonb"),
        ("SELECT ARRAY['a']::jsonb", "with to_jsonb"),
        ("SELECT cardinality(lines) FROM sales", r"dialect; use jsonb_array_elements.* ARRAY\(SELECT"),
        ("SELECT array_to_string(ARRAY[1], 2)", r"cast the arguments to \(int4\[\], text\)$"),
        ("SELECT sqrt(current_date)", "it takes"),
        ("SELECT jsonb_path_query(lines, '$[*]') FROM sales", "use jsonb_array_elements"),
        ("SELECT to_tsvector('a') @@ plainto_tsquery('a')", "ILIKE"),
        ("SELECT lines @? '$[*]' FROM sales", "use jsonb_array_elements"),
        ("SELECT jsonb_to_recordset(lines) FROM sales", "call it in FROM"),
        ("SELECT 1.5 / (shopId - 7) FROM sales", "^Invalid Input Error: division by zero$"),
        ("SELECT substring('ab' FROM 'a|ab')", "ambiguous regular expression"),
        ("SELECT n::text FROM (VALUES (1), (0.5)) t (n)", "round"),
        ("WITH RECURSIVE t (n) AS (SELECT 1 UNION SELECT n * 0.5 FROM t) FROM t", "cast it to numeric"),
        ("SELECT daterange(day, day) @> day FROM sales", "low <= x AND x < high"),
        ("SELECT unnest(enum_range(NULL::state))", "enum_range .* SELECT DISTINCT"),
        ("SELECT * FROM ROWS FROM (unnest(ARRAY[1])) WITH ORDINALITY x", "Error: ROWS FROM is not .* unnest"),
        ("SELECT width_bucket(1, ARRAY[2, 1])", "sorted"),
        ("SELECT width_bucket(1, ARRAY[1, NULL])", "without NULL"),
        (r"SELECT 'a' ~ '\ma'", r"write \\b in DuckDB's regexp_extract"),
        ("SELECT isempty('[1,2)')", "needs a range column"),
        ("SELECT array_agg(s) FROM sales s", "a row as a result column"),
        ("SELECT jsonb_array_elements('[1]'), count(*) GROUP BY 1", "call the function in FROM"),
        ("SELECT 1 ORDER BY 1 FETCH FIRST ROW WITH TIES", "with_ties"),
        ("SELECT 1; SELECT 2", "only a single query"),
        ("WITH t AS (SELECT 1) DELETE FROM sales", "only a single query"),
        ("EXPLAIN ANALYZE CREATE TABLE t (n INT)", "only a single query"),
        pytest.param("SELECT 1" + " + 1" * 1000, "deeply nested", id="deep"),
    ],
)
def test_errors_name_their_cause(run, text, message):
    with pytest.raises(sql.QueryError, match=message):
        run(text)


@pytest.mark.parametrize("table", ['"{}"', "topic('{}')", "latest('{}')"])
def test_objects_without_a_schema_are_the_records_own_json(run, topics, table):
    objects = ['{"at": "2026-01-05T10:00:00Z", "price": 1.50}', '{"note": "a\\"b", "price": 20}', "{}"]
    values = [f'{{"id": {index}, "meta": {text}, "lines": [{text}]}}' for index, text in enumerate(objects)]
    source = table.format(topics.new([Sent(value.encode(), value.encode()) for value in values]))
    rows = run(f"SELECT meta::text, meta ? 'price', meta ->> 'price' FROM {source} ORDER BY id").rows()
    assert rows == list(zip(objects, [True, True, False], ["1.50", "20", None], strict=True))
    assert run(f"SELECT (lines -> 0)::text FROM {source} ORDER BY id").rows() == [(text,) for text in objects]


def test_lists_without_elements_are_jsonb(run, topics):
    topic = topics.new([{"lines": []}])
    assert run(f'SELECT lines::text, jsonb_array_length(lines) FROM "{topic}"').rows() == [("[]", 0)]
    column = "SELECT data_type FROM information_schema.columns WHERE table_name = $1 AND column_name = 'lines'"
    assert run(column, topic).rows() == [("jsonb",)]


@pytest.mark.slow
def test_an_element_outside_the_sample_gives_a_list_its_type(run, topics):
    empty = [{"lines": [], "tags": []}] * 6000
    topic = topics.new([*empty, {"lines": [{"sku": "A"}], "tags": ["a"]}, *empty])
    conditions = ["""lines @> '[{"sku": "A"}]'""", "tags @> '{a}'", "'a' = ANY(tags)", "tags[1] = 'a'"]
    for condition in [*conditions, "tags::text[] = '{a}'", "tags::text = '{a}'"]:
        assert run(f'SELECT count(*) FROM "{topic}" WHERE {condition}').rows() == [(1,)], condition


def test_masks_apply_to_the_members_of_objects(broker, queries):
    def mask(record):
        return record._replace(value=record.value and record.value | {"buyer": {"Age": "***"}})

    with sql.Database(Connection.build(broker.bootstrap_servers, "", "", {}), masks=lambda _topic: mask) as database:
        result = PostgresQueries(database, "ada").query("SELECT buyer::text FROM sales", (), SETTINGS)
        assert result.rows() == [('{"Age": "***"}',)]


@pytest.mark.parametrize("value", ["{'a': 'x'}", "map(['a'], ['x'])"])
def test_operators_take_a_struct_or_map_as_jsonb(run, value):
    columns = """s::text, (s || '{"b": 1}')::text, (s - 'a')::text, s['a']::text, s = '{}'"""
    assert run(f"SELECT {columns} FROM (SELECT {value} s)").rows() == [
        ('{"a": "x"}', '{"a": "x", "b": 1}', "{}", '"x"', False)
    ]


def test_a_translation_is_cached_until_a_column_changes_its_type(run, topics):
    topic = topics.new([{"n": 7}])
    text = f'SELECT max(n / 2) FROM "{topic}"'
    assert run(text).rows() == [(3,)]
    with patch.object(dialect_queries, "translate", side_effect=AssertionError):
        assert run(text).rows() == [(3,)]
    topics.append(topic, [{"n": 0.5}])
    assert run(text).rows() == [(3.5,)]


@pytest.mark.slow
def test_records_outside_the_sample_change_the_translation(run, topics):
    topic = topics.new([{"n": 7}] * 20_000 + [{"n": 0.5, "rare": 5}] + [{"n": 7}] * 20_000)
    assert run(f'SELECT max(n / 2) FROM "{topic}"').rows() == [(3.5,)]
    assert run(f'SELECT max(rare / 2) FROM "{topic}"').rows() == [(2,)]
    assert "rare" in run(f'SELECT * FROM "{topic}"').columns


@pytest.mark.parametrize(
    ("condition", "parameters"),
    [
        ("_offset BETWEEN 5 AND 10 / 2", []),
        ("_partition = ANY ($1)", ["{3,4}"]),
        ("_offset > $1", [duckdb.Value(5, duckdb.sqltype("SMALLINT"))]),
        ("_timestamp > date_trunc('hour', now()) + $1::interval", ["1 month"]),
        ("_timestamp > current_date + 2", []),
        ("_timestamp >= to_timestamp('2200-01-01', 'YYYY-MM-DD')", []),
        ("_timestamp BETWEEN '2200-01-01T00:00:00Z' AND to_timestamp(9e9)", []),
    ],
)
def test_conditions_reach_the_scan(run, condition, parameters):
    assert run("SELECT count(*) FROM records('Sales')").records_read == 1
    assert run(f"SELECT count(*) FROM records('Sales') WHERE {condition}", *parameters).records_read == 0


@pytest.mark.slow
def test_a_view_has_its_key_and_json_members_that_are_compared_by_value(run, topics, tmp_path):
    topics.new([{"id": number, "info": {"size": number, "city": "Brno"}} for number in (9, 10)], name="raw_shops")
    app = App("shops")
    app.sql("CREATE TABLE raw_shops (id INT, info JSON)")
    app.sql("CREATE MATERIALIZED VIEW shops AS SELECT * FROM raw_shops")
    app.sql("CREATE MATERIALIZED VIEW counts AS SELECT id, count(*) AS n FROM raw_shops GROUP BY id")
    connection = Connection.build(topics.bootstrap, "", "", {"state.dir": str(tmp_path)})
    StreamWorker(app.plan(), connection, ShutdownFlag(), once=True).run()
    text = "SELECT id / 2, info.city::text FROM latest('shops') WHERE info.city = 'Brno' ORDER BY info.size"
    assert run(text).rows() == [(4, "Brno"), (5, "Brno")]
    assert run("SELECT sum(info.size), count(*) FROM shops WHERE info.size > 9").rows() == [(10, 1)]
    assert run("SELECT id, n FROM counts GROUP BY id ORDER BY id").rows() == [(9, 1), (10, 1)]


def test_parameters_keep_their_values(run):
    text = "SELECT $1 / 2, $2 + 0.5, $3, $4 * 2, $5"
    texts = ["a'b", None, "{0}"]
    assert run(text, "7", "0.125", "'; --", Decimal("1.5"), texts).rows() == [(3, Decimal("0.625"), "'; --", 3, texts)]
    assert run(text, "9", None, "", 1, b"\0'").rows() == [(4, None, "", 2, b"\0'")]


def test_a_description_has_the_types_of_postgresql(queries):
    text = "SELECT avg(shopId), $1::jsonb, date_trunc($2, max(day)) AS Start FROM sales WHERE day = ANY ($3) LIMIT $4"
    columns, types, parameter_types = queries.describe(text, [], SETTINGS)
    assert columns == ["avg", "jsonb", "start"]
    assert [postgres_type(kind).name for kind in types] == ["numeric", "jsonb", "timestamptz"]
    assert [postgres_type(kind).name for kind in parameter_types] == ["jsonb", "text", "_date", "int8"]


def test_a_captured_varchar_column_keeps_its_type():
    text = "SELECT name, coalesce(name, ''), upper(name), names FROM shop.t"
    origin = Origin(types=(("name", SourceType("varchar")), ("names", SourceType("varchar"))))
    columns = [("name", "VARCHAR"), ("names", "VARCHAR[]")]
    translation = translate(parse(text, tokenize(text)), {}, "UTC", lambda _: columns, {("shop", "t"): origin})
    assert [postgres_type(kind).name for kind in translation.types] == ["varchar", "varchar", "text", "_varchar"]


def test_sessions_of_both_dialects_share_a_process(queries):
    assert [queries.query("SELECT 7 / 2", (), settings).rows() for settings in (SETTINGS, DEFAULTS)] == [
        [(3,)],
        [(3.5,)],
    ]
    assert queries.query("SELECT buyer FROM sales", (), DEFAULTS).rows() == [({"Age": 31},)]


@pytest.mark.slow
def test_a_query_process_starts_without_sqlglot():
    program = "import sys, moldau.sql.postgres.query_child; sys.exit('sqlglot' in sys.modules)"
    subprocess.run([sys.executable, "-c", program], check=True)
