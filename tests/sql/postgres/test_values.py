"""Compares the port's parameters and results with those of a real PostgreSQL, and runs psycopg against topics."""

from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

import psycopg
import pytest
from psycopg import errors

from moldau.testing import ThreadedBroker
from tests.support.apps.postgresql import PostgreSQL
from tests.support.postgres_port import postgres_port
from tests.support.stored_topics import Topics
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TIMES = ["2026-07-01 12:00:00.5", "1969-12-31 23:59:59.999999", "12345-01-01", "infinity", "-infinity"]
VALUES = {
    "bool": ["t", "f"],
    "int2": ["-32768", "7"],
    "int4": ["-1", "2147483647"],
    "int8": ["-9223372036854775808"],
    "float4": ["0.1", "-Infinity"],
    "float8": ["100", "-0", "1e300", "1.5e-7", "NaN", "Infinity"],
    "numeric": ["0", "0.00", "-0.5", "10000", "0.00001", "-123456789012345678901234567890.12345678"],
    "text": ["", "null", 'ř "{a,b}" \\', " \n"],
    "bytea": ["", r"\x00ff5c"],
    "uuid": ["f81d4fae-7dec-11d0-a765-00a0c91e6bf6"],
    "json": ['{"a": [1, null]}'],
    "date": ["1999-12-31", "0044-03-15 BC", "12345-01-01", "infinity", "-infinity"],
    "time": ["00:00:00.000001", "24:00:00"],
    "timestamp": [*TIMES, "0044-03-15 10:00:00 BC"],
    "timestamptz": [*TIMES, "1800-01-01"],
    "interval": ["0", "1 year 2 mons 3 days 04:05:06.7", "-2 mons -3 days -100:00:00.5"],
}


@pytest.fixture(scope="module")
def topics():
    with ThreadedBroker() as broker:
        yield Topics(broker.bootstrap_servers)


@pytest.fixture(scope="module")
def url(topics):
    with postgres_port(topics.bootstrap) as url:
        yield url


@pytest.fixture
def client(url):
    with psycopg.connect(url, autocommit=True, options="-c TimeZone=Asia/Kolkata") as client:
        yield client


@pytest.fixture(scope="module")
def postgresql():
    server = PostgreSQL()
    with psycopg.connect(server.emptied(), autocommit=True, options="-c TimeZone=Asia/Kolkata") as connection:
        yield connection
    server.stop()


def echo(connection, fields, sent_format, received_format):
    """Send pairs of a type and a value as parameters, and return the same pairs from the result."""
    oids, values = zip(*fields, strict=True)
    query = "SELECT " + ", ".join(f"${index + 1}" for index in range(len(fields)))
    result = connection.pgconn.exec_params(query.encode(), values, oids, [sent_format] * len(oids), received_format)
    assert not result.error_message
    return [(result.ftype(index), result.get_value(0, index)) for index in range(len(fields))]


@pytest.mark.parametrize("name", VALUES)
def test_values_and_arrays_are_encoded_as_by_postgresql(client, postgresql, name):
    kind = psycopg.postgres.types[name]
    fields = [(kind.oid, text.encode()) for text in VALUES[name]]
    if name != "json":
        items = ["1.50", "-0.25"] if name == "numeric" else VALUES[name]  # DuckDB's elements have a common scale
        [array] = postgresql.execute("SELECT %s::text[]::text", [[*items, None]]).fetchone()
        fields += [(kind.array_oid, array.encode()), (kind.array_oid, b"{}")]
    text = echo(postgresql, fields, 0, 0)
    binary = echo(postgresql, fields, 0, 1)

    assert echo(client, text, 0, 0) == text
    assert echo(client, binary, 1, 0) == text
    ours = echo(client, text, 0, 1)
    # A numeric may have zeros before and after its digits, which PostgreSQL removes.
    assert (echo(postgresql, ours, 1, 1) if name == "numeric" else ours) == binary


@pytest.mark.parametrize("binary", [False, True])
def test_nulls_of_all_types(client, binary):
    nulls = [f"NULL::{name}{suffix}" for name in VALUES for suffix in ("", "[]")]
    assert set(client.execute(f"SELECT NULL, {', '.join(nulls)}", binary=binary).fetchone()) == {None}


@pytest.mark.parametrize("binary", [False, True])
def test_types_that_postgresql_lacks(client, binary):
    expected = {
        "255::UTINYINT": 255,
        f"{2**127 - 1}::HUGEINT": Decimal(2**127 - 1),
        f"{2**128 - 1}::UHUGEINT": Decimal(2**128 - 1),
        "'2026-01-02 03:04:05.678'::TIMESTAMP_MS": datetime(2026, 1, 2, 3, 4, 5, 678000),
        "{a: 1, b: '[2]'::JSON}": {"a": 1, "b": [2]},
        "MAP {'k': [1]}": {"k": [1]},
        "[[1], [2, 3]]": [[1], [2, 3]],
        "[1, 2]::INT[2]": [1, 2],
        "[]": [],
        "'b'::ENUM('a', 'b')": "b",
        "INTERVAL '-1 day 2 hours'": timedelta(hours=-22),
    }
    assert client.execute(f"SELECT {', '.join(expected)}", binary=binary).fetchone() == tuple(expected.values())


@pytest.mark.parametrize("placeholder", ["%s", "%t", "%b"])
def test_python_values_come_back_unchanged(client, placeholder):
    values = (None, True, 1, 2**70, 0.5, Decimal("1.50"), Decimal("1E+3"), "it's", b"\0", UUID(int=7), [1, None])
    values += (date.min, time.max, datetime.max, datetime(2026, 1, 1, tzinfo=UTC), timedelta(-1, 5, 6))
    query = "SELECT " + ", ".join([placeholder] * len(values))
    assert client.execute(query, values, binary=placeholder == "%b").fetchone() == values


@pytest.mark.parametrize(
    ("oid", "value", "is_binary"),
    [(23, b"x", 0), (23, b"\1", 1), (1700, b"x", 0), (1700, b"", 1), (1007, b"{{1}}", 0), (1082, b"x", 0), (1, b"", 1)],
)
def test_an_invalid_parameter_is_a_data_error(client, oid, value, is_binary):
    result = client.pgconn.exec_params(b"SELECT $1", [value], [oid], [is_binary])
    assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE).startswith(b"22")


def test_plain_columns_have_the_same_text_without_duckdb(client):
    numbers = [f"'{number}'::DECIMAL(20, {scale})" for number in (0, -0.5, 1e-6, 1e10) for scale in (0, 1, 6)]
    columns = [*numbers, f"'{1 - 2**127}'::HUGEINT", f"{2**64 - 1}::UBIGINT", "''", "NULL::INT", "'[1 ]'::JSON"]
    plain, mixed = (client.execute(f"SELECT {', '.join(columns)}, {last}").pgresult for last in ("1", "true"))
    for index in range(len(columns)):
        assert plain.get_value(0, index) == mixed.get_value(0, index)


def test_spellings_of_pgjdbc_psycopg2_and_asyncpg(client):
    day = "2026-01-02 +09"
    query = "SELECT %s FROM (VALUES (DATE '2026-01-02')) AS days(day) WHERE day = %s"
    assert client.execute(query, [day, day]).fetchall() == [(day,)]
    assert client.execute(r"SELECT '\x006162'::bytea").fetchone() == (b"\0ab",)
    client.execute("SELECT pg_advisory_unlock_all(); CLOSE ALL; UNLISTEN *; RESET ALL")


def test_the_next_query_runs_after_an_internal_error_of_duckdb(client):
    with pytest.raises(psycopg.Error, match="process failed"):  # DuckDB 2.0 cannot print this number from Arrow
        client.execute(f"SELECT '{-(2**127)}'::HUGEINT, true")
    assert client.execute("SELECT true").fetchone() == (True,)


def test_a_prepared_query_follows_the_records_and_their_types(client, topics):
    topic = topics.new([{"n": 1, "city": "Brno"}, {"n": 2, "city": "Linz"}])
    query = f"SELECT max(n) FROM {topic} WHERE city = ANY(%s) AND n > %s"
    assert client.execute(query, [["Brno"], 0], prepare=True, binary=True).fetchall() == [(1,)]
    topics.append(topic, [{"n": 2.5, "city": "Brno"}])
    assert client.execute(query, [["Brno"], 0], prepare=True, binary=True).fetchall() == [(2.5,)]


def test_a_statement_is_described_with_its_parameters(client):
    client.pgconn.prepare(b"a", b"SELECT 1.5::DECIMAL(9, 2) FROM range(3) WHERE $1 = 'a' AND range > $2", [1043])
    client.pgconn.send_describe_prepared(b"a")  # describe_prepared would hold the GIL, which the server needs
    wait_until(lambda: client.pgconn.consume_input() or not client.pgconn.is_busy())
    described = client.pgconn.get_result()
    client.close()
    assert (described.param_type(0), described.param_type(1)) == (1043, 20)
    assert (described.ftype(0), described.fmod(0)) == (1700, (9 << 16) + 2 + 4)


def test_a_result_of_several_batches_keeps_its_order(client):
    rows = client.execute("SELECT range, repeat('x', range % 50) FROM range(50000)").fetchall()
    assert rows == [(number, "x" * (number % 50)) for number in range(50_000)]


def test_show_returns_the_settings_of_the_session(client):
    assert client.execute("SHOW TIME ZONE").fetchall() == [("Asia/Kolkata",)]
    assert ("timezone", "Asia/Kolkata") in client.execute("SHOW ALL").fetchall()


@pytest.mark.parametrize(
    ("query", "error"),
    [
        ("SELECT 1 +", errors.SyntaxError),
        ("SELECT * FROM missing", errors.UndefinedTable),
        ("SELECT missing", errors.UndefinedColumn),
        ("SELECT missing()", errors.UndefinedFunction),
        ("SELECT 'x'::INT", errors.InvalidTextRepresentation),
        ("WITH a AS (SELECT 1) INSERT INTO b FROM a", errors.ReadOnlySqlTransaction),
        ("SET statement_timeout = 1; SELECT sum(range) FROM range(10_000_000_000_000)", errors.QueryCanceled),
    ],
)
def test_errors_have_the_codes_of_postgresql(client, query, error):
    with pytest.raises(error):
        client.execute(query)


def test_psycopg_cancels_a_query(client):
    with ThreadPoolExecutor() as pool:
        query = pool.submit(client.execute, "SELECT sum(range) FROM range(10_000_000_000_000)")
        wait_until(lambda: client.cancel_safe() or query.done())  # a cancel before the query's start has no effect
    assert "was cancelled" in str(query.exception())
    assert client.execute("SELECT 1").fetchone() == (1,)


MOMENTS = """(VALUES (1, '2027-01-01 00:04:05.678901'::timestamptz), (2, '1969-09-30 23:59:59.9996'),
    (3, '2026-03-29 12:00'), (4, NULL)) AS moments(n, moment)"""


@pytest.mark.parametrize(
    "columns",
    [
        """to_char(moment, 'YYYY-MM-DD"T"HH24:MI:SS.MS US % ř'), to_char(moment::date, 'yyyymmdd hh24miss')""",
        "to_char(moment::timestamp, 'IYYY-IW YY Q HH HH12 AM Mon MON Month FMMonth Dy Day FMDay FMDD')",
        "to_char(max(moment), 'DD'), to_char((SELECT DATE '0099-01-02'), 'YYYY'), to_char(moment, '')",
        "date_bin('7 minutes', moment, '2020-01-01'), date_bin(interval '1 day', moment::timestamp, '2020-01-01 3:00')",
        "date_bin('1 day', max(moment), timestamptz '2020-01-01')",
        "width_bucket(n, 2, 4, 5), width_bucket(n, 3, 1, 4), width_bucket(n * 0.01, 0, 0.1, 10)",
        "width_bucket(n::float8 / 10, 0, 1, 10), width_bucket(nullif(n, 1), 0, 2000000000, 2000000000)",
        "make_interval(days => '2', secs => 1.000001), width_bucket(n::numeric, 0, 10, 5)",
        "make_interval(days => n), make_interval(1, 2, 3, 4, 5, 6, 7.5), make_interval(mins => -n, secs => 0.1)",
        "json_build_object('n', n, 'more', json_build_object('a', NULL, 'b', 'x'))",
        "extract(epoch FROM moment)::bigint / 3600 * 3600 AS start, -7 / n AS whole, n / 2.0 AS half",
    ],
)
def test_functions_and_settings_give_the_results_of_postgresql(client, postgresql, columns):
    client.execute("SET integer_division = true; SET default_null_order = postgres")
    text = f"SELECT {columns} FROM {MOMENTS} GROUP BY n, moment ORDER BY moment DESC"
    actual = client.execute(text)
    expected = postgresql.execute(text)
    assert actual.fetchall() == expected.fetchall()
    assert [column.name for column in actual.description] == [column.name for column in expected.description]
