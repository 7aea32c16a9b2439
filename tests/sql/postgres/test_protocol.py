"""Checks logins, sessions and limits of the PostgreSQL port, with a backend that runs no SQL."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

import psycopg
import pytest
from psycopg import errors
from psycopg.pq import TransactionStatus

from moldau.client.errors import LoginFailed
from moldau.sql.errors import QueryCancelled, QueryError
from moldau.sql.postgres.backend import Rows
from moldau.sql.postgres.protocol.messages import message
from moldau.sql.postgres.protocol.statements import split_statements
from tests.support.postgres_port import serving
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until

STARTUP = message(b"", 3 << 16, "user", "ada", "")
SYNC = message(b"S")


class FakeBackend:
    """Returns the rows 1, 2 and 3 for each query. The queries `fail`, `wait` and `large` do what their names say."""

    def __init__(self):
        self.password = ""
        self.column = ("n", "INTEGER")
        self.warnings = []
        self.logins, self.jobs, self.cancelled = [], [], []

    def needs_password(self):
        return bool(self.password)

    def log_in(self, user, password):
        self.logins.append((user, password))
        if password != self.password:
            raise LoginFailed("wrong password")
        return password

    def tenant_of(self, _login):
        return self.logins[-1][0].rpartition("/")[0]

    def run(self, login, job, is_cancelled, timeout_s):
        self.jobs.append(job)
        self.timeout_s, self.is_cancelled = timeout_s, is_cancelled
        if login != self.password:
            raise LoginFailed("wrong password")
        if job.text == "fail":
            raise QueryError("Parser Error: syntax error")
        if job.text == "wait":
            wait_until(is_cancelled)
            self.cancelled.append(job)
            raise QueryCancelled("cancelled")
        repeats = 500_000 if job.text == "large" else 1
        rows = b"".join(message(b"D", b"\0\1", 1, digit) for digit in (b"1", b"2", b"3")) * repeats
        return Rows([self.column[0]], [self.column[1]], 3 * repeats, memoryview(rows), warnings=self.warnings)


@pytest.fixture
def backend():
    return FakeBackend()


@pytest.fixture
def url(backend):
    with serving(backend, statements_max=3, session_bytes_max=2000, message_bytes_max=5000) as url:
        yield url


@pytest.fixture
def client(url):
    with connect(url) as client:
        yield client


def connect(url, **options):
    return closing(psycopg.connect(url, autocommit=True, **options))


@contextmanager
def raw_client(url, *, logs_in=True):
    with socket.create_connection(("127.0.0.1", urlsplit(url).port), 30) as tcp, tcp.makefile("rwb") as stream:
        if logs_in:
            exchange(stream, STARTUP)
        yield stream


def send(stream, *messages):
    stream.write(b"".join(messages))
    stream.flush()


def exchange(stream, *messages):
    """Send messages, and return the letters of the responses up to ReadyForQuery. An error appears as its SQLSTATE."""
    send(stream, *messages)
    letters = []
    while kind := stream.read(1):
        content = stream.read(int.from_bytes(stream.read(4)) - 4)
        if kind == b"Z":
            break
        letters.append(content.partition(b"\0C")[2][:5] if kind == b"E" else kind)
    return b" ".join(letters).decode()


def parse(text, name=""):
    return message(b"P", name, text, bytes(2))


def bind(portal="", statement=""):
    return message(b"B", portal, statement, bytes(6))


def execute(portal="", rows_max=0):
    return message(b"E", portal, rows_max)


@pytest.mark.parametrize(
    "statement", ["a ';'' --'", 'a ";"', r"a E'\';'", r"a date'\'", "a $$;$$", "a $x$ $$; $x$", "a$x$ $1 - -1"]
)
def test_a_quoted_semicolon_ends_no_statement(statement):
    assert split_statements(f"; -- ';\n{statement}; /* /* ; */ ' */ b/**/c;") == [statement, "b c"]


def test_a_password_is_requested_only_over_tls(backend, tmp_path):
    site, context = Site(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(site.broker)
    backend.password = "secret"
    with serving(backend, context) as url:
        with raw_client(url, logs_in=False) as stream:
            assert exchange(stream, STARTUP) == "28000"
        with pytest.raises(psycopg.OperationalError, match="wrong password"):
            connect(url, password="guess", sslmode="require")
        with connect(url, password="secret", sslmode="verify-full", sslrootcert=site.ca) as client:
            assert client.execute("query").fetchone() == (1,)
            backend.password = "changed"
            with pytest.raises(psycopg.OperationalError, match="wrong password"):
                client.execute("query")
            assert client.closed
    assert backend.logins == [("ada", "guess"), ("ada", "secret")]


def test_a_client_continues_without_encryption_and_with_version_3_0(url):
    with raw_client(url, logs_in=False) as stream:
        for request in (80877104, 80877103):
            send(stream, message(b"", request))
            assert stream.read(1) == b"N"
        assert exchange(stream, message(b"", 3 << 16, "user", "ada", "_pq_.new", "on", "")).startswith("v R")
    with connect(url, max_protocol_version="3.2") as client:
        assert client.info.full_protocol_version == 30000


def test_the_startup_message_names_the_database_and_the_initial_settings(url, backend):
    with pytest.raises(psycopg.OperationalError, match='connect to "moldau"'):
        connect(url, dbname="other")
    with connect(url, options=r"-c TimeZone=asia/tokyo --statement-timeout=2\ min") as client:
        client.execute("SET TIME ZONE 'UTC'; SET statement_timeout = 1; RESET ALL; query")
        assert (client.info.parameter_status("TimeZone"), backend.timeout_s) == ("Asia/Tokyo", 120)


@pytest.mark.parametrize(
    ("statements", "zone"),
    [
        ("SET SESSION timezone TO 'GMT-02:00'", "Etc/GMT-2"),
        ("SET timezone = CET; SET timezone TO DEFAULT", "UTC"),
        ("SET timezone = CET; DISCARD ALL", "UTC"),
        ("BEGIN; SET timezone = CET; ROLLBACK", "UTC"),
        ("BEGIN; SET LOCAL timezone = CET", "CET"),
        ("BEGIN; SET timezone = CET; SET LOCAL timezone = EET; COMMIT", "CET"),
        ("BEGIN; SET timezone = CET; SAVEPOINT a; SET timezone = EET; ROLLBACK TO a; RELEASE a; END", "CET"),
    ],
)
def test_settings_follow_transactions(client, backend, statements, zone):
    client.execute(statements)
    client.execute("query")
    assert client.info.parameter_status("TimeZone") == backend.jobs[-1].settings["timezone"] == zone


@pytest.mark.parametrize(
    ("text", "responses"),
    [
        ("-- nothing", "I"),
        ("query; BEGIN; fail; query", "T D D D C C 42601"),
        ("/* why */ INSERT INTO t VALUES (1)", "25006"),
        ("COPY t TO STDOUT", "0A000"),
        ("SET ROLE admin", "42704"),
        ("SET", "42704"),
        ("SET DateStyle = German", "22023"),
        ("SET TIME ZONE 'Mars'", "22023"),
        ("SAVEPOINT a", "25P01"),
        ("DEALLOCATE a", "26000"),
        ("FETCH a", "34000"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", "N C"),
        ("BEGIN; DECLARE a CURSOR FOR query; FETCH PRIOR a", "C C 0A000"),
        ("BEGIN; DECLARE a CURSOR FOR query; COMMIT; FETCH a", "C C C 34000"),
        ("DECLARE a CURSOR WITH HOLD FOR query; COMMIT; FETCH 2 FROM a", "C C T D D C"),
    ],
)
def test_simple_queries(url, text, responses):
    with raw_client(url) as stream:
        assert exchange(stream, message(b"Q", text)) == responses


def test_a_failed_transaction_waits_for_its_rollback(client):
    with client.transaction():
        with pytest.raises(errors.SyntaxError), client.transaction():
            client.execute("fail")
        assert client.info.transaction_status == TransactionStatus.INTRANS
    with pytest.raises(errors.SyntaxError):
        client.execute("BEGIN; fail")
    with pytest.raises(errors.InFailedSqlTransaction):
        client.execute("query")
    assert client.execute("COMMIT").statusmessage == "ROLLBACK"
    assert client.info.transaction_status == TransactionStatus.IDLE


def test_warnings_are_notices(client, backend):
    backend.warnings, notices = ["the program is stopped"], []
    client.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    client.execute("query; SET client_min_messages = error; query")
    assert notices == backend.warnings


def test_a_portal_runs_once_and_is_read_in_parts(url, backend):
    with raw_client(url) as stream:
        opening = parse("query"), bind("a"), message(b"D", "Pa")
        assert exchange(stream, *opening, execute("a", 2) * 3, SYNC) == "1 2 T D D s D C C"
        assert exchange(stream, execute("a"), SYNC) == "34000"
    assert len(backend.jobs) == 1


def test_a_server_side_cursor(client):
    with client.transaction(), client.cursor("for") as cursor:
        assert cursor.execute("query").fetchmany(1) == [(1,)]
        cursor.scroll(1)
        assert cursor.fetchall() == [(3,)]


@pytest.mark.parametrize(
    ("faulty", "state"),
    [(parse("a; b"), "42601"), (parse(b"\xff\0"), "22000"), (bind("", "a"), "26000"), (message(b"E", ""), "08P01")],
)
def test_messages_after_an_error_are_skipped_until_sync(url, faulty, state):
    with raw_client(url) as stream:
        query = parse("query"), bind(), execute(), SYNC
        assert exchange(stream, faulty, *query) == state
        assert exchange(stream, *query) == "1 2 D D D C"


@pytest.mark.parametrize("column", [("n", "DOUBLE"), ("m", "INTEGER")])
def test_rows_are_sent_only_with_the_columns_that_were_described(url, backend, column):
    with raw_client(url) as stream:
        assert exchange(stream, parse("query", "a"), message(b"D", "Sa"), SYNC) == "1 t T"
        backend.column = column
        assert exchange(stream, bind("", "a"), execute(), SYNC) == "2 0A000"
        assert exchange(stream, bind("", "a"), message(b"D", "P"), execute(), SYNC) == "2 T D D D C"


def test_only_the_right_key_cancels_a_query_even_on_a_full_server(backend):
    with serving(backend, connections_max=2) as url, connect(url), connect(url) as client, ThreadPoolExecutor() as pool:
        query = pool.submit(client.execute, "wait")
        wait_until(lambda: hasattr(backend, "is_cancelled"))
        with raw_client(url, logs_in=False) as stream:
            assert exchange(stream, message(b"", 80877102, client.info.backend_pid, 0)) == ""
        assert not backend.is_cancelled()
        client.cancel_safe()
        assert isinstance(query.exception(), errors.QueryCanceled)
        client.execute("query")
        assert not backend.is_cancelled()


def test_a_disconnect_cancels_the_query(url, backend):
    with raw_client(url) as stream:
        send(stream, message(b"Q", "wait"), message(b"X"))
    wait_until(lambda: backend.cancelled)


def test_a_client_that_does_not_read_blocks_only_itself(url, client):
    with raw_client(url) as stream:
        send(stream, message(b"Q", "large"))
        assert stream.read(1) == b"T"
        assert client.execute("query").fetchone() == (1,)


def test_connections_are_limited_for_each_user_and_in_total(backend):
    with serving(backend, connections_max=3, user_connections_max=2) as url, connect(url), connect(url):
        with pytest.raises(psycopg.OperationalError, match="user has reached the limit of 2"):
            connect(url)
        with connect(url, user="bob"), pytest.raises(psycopg.OperationalError, match="server has reached the limit"):
            connect(url, user="eve")


def test_the_users_of_a_tenant_share_one_limit_of_connections(backend):
    with (
        serving(backend, user_connections_max=1) as url,
        connect(url, user="red/ada"),
        connect(url, user="blue/ada"),
        pytest.raises(psycopg.OperationalError, match="tenant has reached the limit of 1"),
    ):
        connect(url, user="red/bob")


def test_logins_are_limited_in_number_and_time(backend):
    with (
        serving(backend, connections_max=1, login_timeout_s=600) as url,
        raw_client(url, logs_in=False),
        raw_client(url, logs_in=False) as second,
    ):
        assert exchange(second) == "53300"
    with serving(backend, login_timeout_s=0.01) as url, raw_client(url, logs_in=False) as silent:
        assert silent.read() == b""


def test_a_large_message_is_rejected_before_it_is_read(url):
    with raw_client(url) as stream:
        assert exchange(stream, b"Q", (5001).to_bytes(4)) == "08P01"
    with raw_client(url, logs_in=False) as stream:
        assert exchange(stream, b"GET ") == "08P01"


def test_statements_and_portals_are_limited_in_number_and_size(url):
    with raw_client(url) as stream:
        assert exchange(stream, *(parse("query", name) for name in "abcd"), SYNC) == "1 1 1 54000"
        assert exchange(stream, message(b"Q", "DEALLOCATE ALL")) == "C"
        assert exchange(stream, parse("q" * 3000, "a"), parse("query", "b"), SYNC) == "1 54000"
        portals = bind("a"), bind("b"), execute("a", 1), execute("b", 1)
        assert exchange(stream, parse("large"), *portals, SYNC) == "1 2 2 D s 54000"


def test_the_error_for_copy_names_an_alternative(client):
    with pytest.raises(errors.FeatureNotSupported, match="psql --csv"):
        client.execute("COPY t TO STDOUT")
