"""Compares the port's COPY, session functions and messages with a real PostgreSQL's, in both dialects."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest
from psycopg import errors

from moldau.sql.postgres.protocol.messages import message
from moldau.testing import ThreadedBroker
from tests.support.apps.postgresql import PostgreSQL
from tests.support.postgres_messages import SYNC, bind, exchange, execute, parse, raw_client, responses
from tests.support.postgres_port import postgres_port
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TEXTS = ["", " ", "plain", "a,b|c;", 'a "b"', "it''s", "\\", "\\.", "\\N", "nil", "\b\f\t\v\x01", "a\nb", "\r", "ř€"]
TEXT_ROWS = "(VALUES (NULL), " + ", ".join(f"('{text}')" for text in TEXTS) + ") AS t(a)"
SOURCES = [
    f"(SELECT a FROM {TEXT_ROWS})",
    f'(SELECT a, a AS "B,\t)" FROM {TEXT_ROWS})',
    "(SELECT 1 AS a WHERE false)",
    "(SELECT a::int FROM generate_series(1, 17000) AS t(a))",
    r"""(SELECT true AS a, -1.50::numeric(9, 2) AS b, 0.1::float8 AS c, '\x005c'::bytea AS d, DATE '2026-05-04' AS e,
        TIMESTAMPTZ '2026-05-04 12:00:00.5Z' AS f, ARRAY['a b', NULL] AS g, INTERVAL '3 days' AS h)""",
]


@pytest.fixture(scope="module")
def port():
    with ThreadedBroker() as broker, postgres_port(broker.bootstrap_servers) as url:
        yield url


@pytest.fixture(scope="module")
def postgresql():
    server = PostgreSQL(version=17, settings="timezone = UTC")
    with psycopg.connect(server.address, autocommit=True) as admin:
        admin.execute("CREATE USER ada")
        admin.execute("CREATE DATABASE ada")
    yield server.address
    server.stop()


@pytest.fixture(params=["duckdb", "postgres"])
def dialect(request):
    return request.param


@pytest.fixture
def connect(port, dialect):
    return lambda: closing(psycopg.connect(port, autocommit=True, options=f"-c moldau.dialect={dialect}"))


@pytest.fixture
def compare(port, postgresql, dialect):
    """A function that sends messages to both servers, checks that they respond alike, and returns the responses."""

    def comparable(stream, messages):
        ignored = (b"T", b"N")  # these have table OIDs and wording
        return [(kind, b"" if kind in ignored else content) for kind, content in responses(stream, *messages)]

    def compare(*messages):
        expected = comparable(theirs, messages)
        assert comparable(ours, messages) == expected, messages
        return expected

    with raw_client(port) as ours, raw_client(postgresql) as theirs:
        assert exchange(ours, query(f"SET moldau.dialect = {dialect}")) == "C"
        yield compare


def query(text):
    return message(b"Q", text)


@pytest.mark.parametrize(
    "options",
    [
        "",
        "(HEADER, DELIMITER '|', NULL 'nil')",
        r"WITH DELIMITER AS E'\x01' NULL AS E'\\N'",
        "CSV HEADER",
        r"WITH CSV DELIMITER E'\t' QUOTE AS '''' ESCAPE '\' FORCE QUOTE a",
        "WITH (FORMAT 'csv', HEADER off, NULL 'nil', DELIMITER $$;$$, ENCODING 'UTF8')",
        "(format CSV, force_quote *, header true)",
        r"""(FORMAT csv, FORCE_QUOTE ("a"), ESCAPE '\')""",
        "BINARY",
        '(FORMAT "binary")',
    ],
)
def test_copy_sends_the_same_bytes(compare, options):
    for source in SOURCES:
        assert compare(query(f"COPY {source} TO STDOUT {options}"))[0][0] == b"H"
    statement = parse(f"COPY {SOURCES[1]} TO STDOUT {options}")
    compare(statement, message(b"D", "S"), bind(), message(b"D", "P"), execute("", 1), SYNC)


def test_copy_rejects_the_same_options(compare):
    for options in (
        "(FORMAT xml)",
        "(FORMAT)",
        "()",
        "(HEADER",
        "(HEADER) CSV",
        "(HEADER maybe)",
        "(COLOUR red)",
        "CSV BINARY",
        "BINARY HEADER",
        "QUOTE 'x'",
        "DELIMITER 'ab'",
        "DELIMITER 'n'",
        "DELIMITER ',",
        "CSV QUOTE ','",
        "CSV NULL ','",
        "CSV FORCE QUOTE b",
    ):
        assert compare(query(f"COPY (SELECT 1 AS a) TO STDOUT {options}"))[0][0] == b"E"


def test_errors_have_the_same_codes(compare, dialect):
    of_dialect = {
        "duckdb": ["SELECT 1::missing", "SELECT missing.a"],
        "postgres": ["SELECT 1 / 0", "SELECT 1 WHERE 1", "SELECT now() AT TIME ZONE 'Mars'"],
    }
    for text in (
        "SELECT 'x'::int",
        "SELECT 70000::smallint",
        "SELECT 'x'::date",
        "SELECT '2026-13-01'::date",
        "SELECT 'a' ~ '('",
        "SELECT 1000::numeric(3, 1)",
        "SELECT missing()",
        "SELECT missing",
        "COPY missing TO STDOUT",
        f"SELECT a, count(*) FROM {TEXT_ROWS}",
        f"SELECT a FROM {TEXT_ROWS}, (SELECT 1 AS a) AS u",
        f"SELECT (SELECT a FROM {TEXT_ROWS})",
        "SELECT current_setting('missing')",
        "SELECT set_config('missing', '1', false)",
        "SELECT set_config('timezone', 'Mars', false)",
        "SELECT set_config('role', 'postgres', false)",
        "SET SESSION AUTHORIZATION postgres",
        *of_dialect[dialect],
    ):
        # A cursor sends no RowDescription, which PostgreSQL would send before some of these errors.
        prefix = "DECLARE c CURSOR WITH HOLD FOR " if text.startswith("SELECT") else ""
        assert compare(query(prefix + text))[-1][0] == b"E"


def test_settings_change_alike(compare):
    for text in (
        "SELECT pg_catalog.set_config('TimeZone', 'asia/tokyo', false)",
        "SELECT set_config('app.shop', 'north', false), set_config('app.shop', 'south', true); SHOW app.shop",
        "SELECT set_config('app.shop', 'never', false) WHERE false; SELECT current_setting('app.shop')",
        "BEGIN; SELECT set_config('app.shop', 'west', false); ROLLBACK; SHOW app.shop",
        r"SET app.shop = E'It\'s'; SHOW app.shop; RESET app.shop; SHOW app.shop",
        "SELECT set_config('timezone', NULL, false)",
        "SET ROLE ada; SHOW role; RESET ROLE; SET SESSION AUTHORIZATION DEFAULT; SHOW SESSION AUTHORIZATION",
        "SET LOCAL TIME ZONE -7; SELECT TIMESTAMPTZ '2026-05-04 12:00:00Z'",
        "SET LOCAL TIME ZONE INTERVAL '+02:00' HOUR TO MINUTE; SELECT TIMESTAMPTZ '2026-05-04 12:00:00Z'",
        "BEGIN; SET SESSION TRANSACTION READ ONLY; SET CONSTRAINTS ALL DEFERRED; SET work_mem = '64MB'; END",
    ):
        assert b"E" not in dict(compare(query(text)))


def test_parse_and_bind_reject_the_same_messages(compare):
    for rest in ([], [message(b"H")], [message(b"D", "Sa")], [bind("", "a"), execute()], [parse("SELECT 1")]):
        assert compare(parse("SELECT 1 FROM WHERE", "a"), *rest, SYNC) == [(b"E", b"42601")]
    for values in ([], [b"1"], [b"1", b"2"]):
        compare(parse("SELECT $1::int, '$2'"), bind(values=values), execute(), SYNC)


@pytest.mark.parametrize("dialect", ["postgres"])
def test_parse_checks_names_in_the_postgres_dialect(compare):
    assert compare(parse("SELECT * FROM missing"), SYNC) == [(b"E", b"42P01")]


def test_cursors_have_the_same_rows_and_formats(compare):
    numbers = "SELECT a::int FROM generate_series(1, 3) AS t(a)"
    compare(query(f"DECLARE a BINARY CURSOR FOR {numbers}; FETCH 2 a"))
    compare(query(f"DECLARE a CURSOR FOR {numbers}"))
    compare(query(f"BEGIN; DECLARE a CURSOR FOR {numbers}; DECLARE b BINARY CURSOR FOR {numbers}"))
    compare(parse("FETCH 2 a"), (bind(formats=[1]) + execute()) * 3, SYNC)
    compare(parse("FETCH 2 b"), bind(), execute(), SYNC)
    compare(parse(numbers), bind("c"), SYNC)
    compare(query("FETCH c"))
    compare(execute("c"), SYNC)


def test_set_config_takes_parameters_and_is_not_run_by_describe(connect, compare):
    compare(parse("SELECT set_config('TimeZone', $1, false)"), message(b"D", "S"), SYNC)
    with connect() as client:
        client.execute("SELECT set_config('TimeZone', %s, false)", ["CET"])
        assert client.info.parameter_status("TimeZone") == "CET"


@pytest.mark.parametrize(
    ("function", "error"), [("pg_cancel_backend", errors.QueryCanceled), ("pg_terminate_backend", errors.AdminShutdown)]
)
def test_another_session_stops_a_query(connect, function, error):
    slow = "SELECT max(md5(n::text)) FROM range(100000000000) AS t(n)"
    with connect() as client, connect() as other, ThreadPoolExecutor() as pool:
        [(pid,)] = client.execute("SELECT pg_backend_pid()")
        assert pid == client.info.backend_pid
        running = pool.submit(client.execute, slow)
        activity = "SELECT state, query FROM pg_catalog.pg_stat_activity WHERE pid = %s"
        wait_until(lambda: other.execute(activity, [pid]).fetchall() == [("active", slow)])
        assert other.execute(f"SELECT {function}(pid) FROM pg_stat_activity WHERE pid = %s", [pid]).fetchall() == [
            (True,)
        ]
        assert isinstance(running.exception(), error)
        assert other.execute(f"SELECT {function}(%s)", [-1]).fetchall() == [(False,)]
