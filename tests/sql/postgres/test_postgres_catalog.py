"""PostgreSQL's spellings and catalog in a locked database, without the protocol."""

from decimal import Decimal

import duckdb
import pytest

from moldau import sql
from moldau.client.config import Connection
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.sql.postgres.catalog.contents import table_oids
from moldau.sql.postgres.catalog.queries import PostgresQueries
from moldau.sql.postgres.protocol.settings import DEFAULTS, POSTGRES_DEFAULTS
from moldau.sql.postgres.types import postgres_type
from moldau.testing import ThreadedBroker
from tests.support.stored_topics import Topics

pytestmark = pytest.mark.essential

TOPICS = ["broken", "sales", "web.json"]


class Session:
    """Runs queries, and records which topics they open. Opening the topic `broken` fails."""

    def __init__(self, bootstrap):
        self.topics = Topics(bootstrap)
        self.opened = []
        limits = sql.Limits(is_locked=True, threads=1)
        connection = Connection.build(bootstrap, "", "", {})
        self.database = sql.Database(connection, limits=limits, masks=self._open, views_as_tables=True)
        self.queries = PostgresQueries(self.database, "o'neil")

    def _open(self, topic):
        self.opened.append(topic)
        if topic == "broken":
            raise sql.ClusterError("access denied")

    def query(self, text, *parameters, **settings):
        self.opened.clear()
        return self.queries.query(text, parameters, DEFAULTS | settings)


@pytest.fixture(scope="module")
def session():
    with ThreadedBroker() as broker, (session := Session(broker.bootstrap_servers)).database:
        for name in TOPICS:
            session.topics.new([{"shop": "north", "n": 2, "day": "2026-05-04"}], name=name)
        yield session


@pytest.mark.parametrize(
    ("text", "row"),
    [
        ("SELECT 'é public.x', public.sales.n FROM moldau.public.sales", ("é public.x", 2)),
        ('SELECT n FROM "public"."web.json"', (2,)),
        ("WITH sales AS (SELECT 1 AS n) SELECT n FROM public.sales", (2,)),
        ("SELECT 1.23456::numeric, 1.26::numeric(3, 1), 0.1::float", (Decimal("1.23456"), Decimal("1.3"), 0.1)),
        ("""SELECT 7 / 2, 'abc' ~ 'b', '{"a,b",NULL}'::text[]""", (3.5, True, ["a,b", None])),
        ("SELECT current_user, current_schema(), pg_catalog.version()[:13]", ("o'neil", "public", "PostgreSQL 16")),
        ("SELECT 'public.sales'::regclass::text, to_regclass('missing')", ("sales", None)),
    ],
)
def test_spellings(session, text, row):
    assert session.query(text).rows() == [row]


def test_columns_have_the_names_of_postgresql(session):
    text = "SELECT count(*), sum(n)::int, n::text, (max(n)), min(n) low FROM range(1) t(n) GROUP BY n ORDER BY count"
    assert session.query(text).columns == ["count", "sum", "n", "max(n)", "low"]


def test_each_query_has_the_settings_of_its_session(session):
    text = "SELECT hour(to_timestamp(0)), current_setting('TimeZone')"
    assert session.query(text, timezone="Asia/Tokyo").rows() == [(9, "Asia/Tokyo")]
    assert session.query(text).rows() == [(0, "UTC")]


def test_a_repeated_query_is_not_parsed_again(session, monkeypatch):
    session.query("SELECT count(*)")
    monkeypatch.delattr("moldau.sql.postgres.catalog.queries.respell")
    assert session.query("SELECT count(*)").columns == ["count"]


@pytest.mark.parametrize("text", ["SET TimeZone = 'UTC'", "DROP MACRO version", "SELECT 1 FROM pg_class; SELECT 2"])
def test_the_database_stays_locked(session, text):
    with pytest.raises(sql.QueryError, match="only a single query"):
        session.query(text)
    with pytest.raises(sql.QueryError, match="only a single query"):
        session.queries.describe(text, [], DEFAULTS)


def test_describe_infers_types_without_running_the_query(session):
    text = """SELECT n * $1 AS a, concat(shop, $2) AS b, error('ran')::INT AS c FROM sales
        WHERE day > $3 AND shop = ANY($4) LIMIT $5"""
    assert session.queries.describe(text, ["DOUBLE"], DEFAULTS) == (
        ["a", "b", "c"],
        ["DOUBLE", "VARCHAR", "INTEGER"],
        ["DOUBLE", "VARCHAR", "DATE", "VARCHAR[]", "BIGINT"],
    )


def test_described_types_are_those_of_the_result(session):
    text = "SELECT $1, length($1), date_trunc($1, now()), round(1.5::DOUBLE, $2), 1.5 * $2, sum(1.5 + $2), 1 + $3"
    described = session.queries.describe(text, [None, "INTEGER"], DEFAULTS)
    assert described.parameter_types == ["VARCHAR", "INTEGER", "INTEGER"]
    result = session.query(text, "day", *[duckdb.IntegerValue(1)] * 2)
    assert list(map(postgres_type, described.types)) == list(map(postgres_type, result.types))


@pytest.mark.parametrize(
    ("text", "sampled"),
    [
        ("FROM information_schema.tables", []),
        ("FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0", ["sales"]),
        ("FROM pg_class c JOIN pg_attribute ON c.oid = attrelid WHERE c.relname LIKE $1", ["sales"]),
        ("FROM pg_attribute JOIN pg_index ON indrelid = attrelid", []),
        ("FROM information_schema.columns WHERE table_name <> $1", ["broken", "web.json"]),
        ("FROM information_schema.columns WHERE table_name = $1 OR column_name = 'n'", TOPICS),
        ("FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE t.oid = 25", TOPICS),
    ],
)
def test_only_the_topics_that_a_query_asks_about_are_sampled(session, text, sampled):
    session.query(text, "sales")
    assert [topic for topic in TOPICS if topic in session.opened] == sampled


def test_an_unreadable_topic_only_lacks_its_columns(session):
    result = session.query("SELECT table_name FROM information_schema.columns WHERE column_name = 'n' ORDER BY 1")
    assert result.rows() == [("sales",), ("web.json",)]
    assert result.warnings == ["broken is shown without columns, because it cannot be read: access denied"]


def test_a_declared_key_without_a_column_is_ignored(session, monkeypatch):
    view = ViewDeclaration("shop", "sales", "sales", "", ViewKind.UPDATING, {"n": "INTEGER"}, key=("missing",))
    monkeypatch.setattr(session.database, "views", lambda: {"sales": view})
    assert session.query("FROM pg_index").rows() == []


def test_a_new_topic_appears_at_once_and_changes_no_oid(session):
    before = set(session.query("SELECT relname, oid FROM pg_class").rows())
    session.topics.new(name="added")
    assert set(session.query("SELECT relname, oid FROM pg_class").rows()) == {*before, *table_oids(["added"]).items()}


def test_names_with_the_same_checksum_get_different_oids():
    assert len(set(table_oids(["plumless", "buckeroo"]).values())) == 2


def test_division_and_null_order_do_not_leak_into_another_session(session):
    text = "SELECT n / 2 FROM (VALUES (7), (NULL)) t(n), pg_database ORDER BY n DESC"
    assert session.query(text, **POSTGRES_DEFAULTS).rows() == [(None,), (3,)]
    assert session.query(text).rows() == [(3.5,), (None,)]


def test_the_parameter_of_an_integer_division_has_a_type(session):
    assert session.queries.describe("SELECT 7 / $1", [], POSTGRES_DEFAULTS).parameter_types == ["INTEGER"]


def test_array_operators_accept_arrays_as_text(session):
    text = "SELECT tags @> $1, $1 <@ tags, tags && '{c}' FROM (SELECT ['a', 'b'] AS tags)"
    assert session.query(text, "{a}").rows() == [(True, True, False)]
    assert session.queries.describe(text, [], DEFAULTS).parameter_types == ["VARCHAR[]"]


@pytest.mark.parametrize(
    "call",
    [
        *(f"to_char(now(), '{pattern}')" for pattern in ("SSSS", "DDDD", "DDth", "Mm", "TZ", "FMMM", 'DD"', "DDTHH24")),
        *(f"to_char({value}, '99')" for value in ("1.5", "INTERVAL 1 DAY", "DATE '12345-01-01'")),
        *(f"date_bin('{stride}', now(), now())" for stride in ("1 month", "1 year", "0 seconds")),
        "width_bucket(1, 2, 2, 3)",
        "to_timestamp('05-04', 'MM-DD')",
        "to_timestamp('2026 124', 'YYYY DDD')",
    ],
)
def test_functions_reject_what_they_cannot_compute(session, call):
    with pytest.raises(sql.QueryError, match=f"Invalid Input Error: {call.partition('(')[0]} "):
        session.query(f"SELECT {call}")


def test_the_advice_for_an_empty_topic_works_without_create_table(session):
    session.topics.new(name="empty")
    with pytest.raises(sql.QueryError, match="query a materialized view"):
        session.query("SELECT n FROM empty")
