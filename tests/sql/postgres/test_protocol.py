"""Checks logins, sessions and limits of the PostgreSQL port, with a backend that runs no SQL."""

import os
import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from types import SimpleNamespace

import psycopg
import pytest
from psycopg import errors
from psycopg.pq import TransactionStatus

from moldau.client.config import Connection
from moldau.client.errors import LoginFailed
from moldau.sql.errors import QueryCancelled, QueryError
from moldau.sql.postgres.backend import Rows, SessionRequests
from moldau.sql.postgres.protocol.channel import Channel
from moldau.sql.postgres.protocol.messages import message
from moldau.sql.postgres.protocol.statements import split_statements
from tests.support.postgres_messages import STARTUP, SYNC, bind, exchange, execute, parse, raw_client, responses, send
from tests.support.postgres_port import serving
from tests.support.security.certificates import Site
from tests.support.waiting import readable, wait_until


class FakeBackend:
    """Returns the rows 1, 2 and 3 for each query. The queries `fail`, `wait`, `large` and `wide` are special."""

    def __init__(self):
        self.password = ""
        self.column = ("n", "INTEGER")
        self.warnings = []
        self.requests = None
        self.logins = []
        self.jobs = []
        self.cancelled = []

    def needs_password(self):
        return bool(self.password)

    def log_in(self, user, password):
        self.logins.append((user, password))
        if password != self.password:
            raise LoginFailed("wrong password")
        return SimpleNamespace(user=user, password=password, token="", connection=Connection("", {}))

    def tenant_of(self, _login):
        return self.logins[-1][0].rpartition("/")[0]

    def confirm(self, login):
        if login.password != self.password:
            raise LoginFailed("wrong password")

    def run(self, login, job, is_cancelled, timeout_s):
        self.jobs.append(job)
        self.timeout_s = timeout_s
        self.is_cancelled = is_cancelled
        self.confirm(login)
        if job.text == "fail":
            raise QueryError("Parser Error: syntax error")
        if job.text == "wait":
            wait_until(is_cancelled)
            self.cancelled.append(job)
            raise QueryCancelled("cancelled")
        repeats = 500_000 if job.text == "large" else 1
        rows = b"".join(message(b"D", b"\0\1", 1, digit) for digit in (b"1", b"2", b"3")) * repeats
        if job.text == "wide":
            rows = message(b"D", b"\0\1", 100_000, bytes(100_000)) * 300
        return Rows(
            [self.column[0]],
            [self.column[1]],
            3 * repeats,
            memoryview(rows),
            warnings=self.warnings,
            requests=self.requests,
        )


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


@pytest.mark.parametrize(
    "statement", ["a ';'' --'", 'a ";"', r"a E'\';'", r"a date'\'", "a $$;$$", "a $x$ $$; $x$", "a$x$ $1 - -1"]
)
def test_a_quoted_semicolon_ends_no_statement(statement):
    assert split_statements(f"; -- ';\n{statement}; /* /* ; */ ' */ b/**/c;") == [statement, "b c"]


def test_a_password_is_requested_only_over_tls(backend, tmp_path):
    site = Site(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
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
        ("COPY t FROM STDIN", "25006"),
        ("COPY (DELETE FROM t) TO STDOUT", "25006"),
        ("COPY t TO 'rows.csv'", "42501"),
        ("COPY (query TO STDOUT", "42601"),
        ("COPY t TO STDOUT ENCODING 'latin1'", "0A000"),
        ("PREPARE a AS query", "0A000"),
        ("SET moldau.dialect = mysql", "22023"),
        ("SET moldau.dialekt = postgres", "42704"),
        ("BEGIN; DECLARE a CURSOR FOR FETCH a", "C 42601"),
        ("SET ROLE admin", "42501"),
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
    backend.warnings = ["the program is stopped"]
    notices = []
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


def test_a_large_message_is_skipped_unless_its_length_is_impossible(url):
    with raw_client(url) as stream:
        assert exchange(stream, message(b"Q", "q" * 300_000)) == "54000"
        assert exchange(stream, parse("q" * 5000), bind(), execute(), SYNC) == "54000"
        assert exchange(stream, message(b"Q", "query")) == "T D D D C"
        assert exchange(stream, b"Q", (1 << 31).to_bytes(4)) == "08P01"
    with raw_client(url, logs_in=False) as stream:
        assert exchange(stream, b"GET ") == "08P01"


def test_statements_and_portals_are_limited_in_number_and_size(url):
    with raw_client(url) as stream:
        assert exchange(stream, *(parse("query", name) for name in "abcd"), SYNC) == "1 1 1 54000"
        assert exchange(stream, message(b"Q", "DEALLOCATE ALL")) == "C"
        assert exchange(stream, parse("q" * 3000, "a"), parse("query", "b"), SYNC) == "1 54000"
        portals = bind("a"), bind("b"), execute("a", 1), execute("b", 1)
        assert exchange(stream, parse("large"), *portals, SYNC) == "1 2 2 D s 54000"


def test_copy_of_a_table_selects_its_columns(url, backend):
    with raw_client(url) as stream:
        exchange(stream, message(b"Q", 'COPY BINARY public."a ""b" (c, "D") TO STDOUT'))
    assert backend.jobs[0].text == 'SELECT c, "D" FROM public."a ""b"'
    assert backend.jobs[0].copy.format == "binary"


def test_parse_takes_a_job_only_for_a_new_query_that_is_not_run(url, backend):
    with raw_client(url) as stream:
        assert exchange(stream, parse("first"), bind(), execute(), SYNC) == "1 2 D D D C"
        assert exchange(stream, parse("first"), parse("second"), parse("second"), SYNC) == "1 1 1"
        assert [job.text for job in backend.jobs] == ["first", "second"]
        assert exchange(stream, parse("fail", "a"), SYNC) == "42601"
        assert exchange(stream, bind("", "a"), SYNC) == "26000"


def test_a_cursor_that_has_moved_keeps_its_format(url):
    with raw_client(url) as stream:
        assert exchange(stream, message(b"Q", "BEGIN; DECLARE a CURSOR FOR query; FETCH a")) == "C C T D C"
        assert exchange(stream, parse("FETCH a"), bind(formats=[1]), execute(), SYNC) == "1 2 0A000"


def test_function_calls_and_stray_copy_data_leave_the_connection_open(url):
    with raw_client(url) as stream:
        assert exchange(stream, message(b"F", 1, bytes(6))) == "0A000"
        assert exchange(stream, message(b"d", "1"), message(b"c"), message(b"Q", "query")) == "T D D D C"


def test_only_a_request_for_replication_is_rejected(url):
    with connect(url, replication="false"), pytest.raises(psycopg.OperationalError, match="replication is not"):
        connect(url, replication="database")


def test_custom_settings_are_limited(client):
    client.execute(";".join(f"SET app.n{number} = 1" for number in range(100)))
    with pytest.raises(errors.ProgramLimitExceeded):
        client.execute("SET app.more = 1")


def test_a_cancel_request_stops_the_sending_of_rows(url):
    with raw_client(url, logs_in=False) as stream, raw_client(url, logs_in=False) as canceller:
        key = dict(responses(stream, STARTUP))[b"K"]
        assert next(responses(stream, message(b"Q", "wide")))[0] == b"T"
        exchange(canceller, message(b"", 80877102, key))
        assert exchange(stream).endswith("D 57014")
        assert exchange(stream, message(b"Q", "query")) == "T D D D C"


@pytest.mark.parametrize("options", [{"sslmode": "disable"}, {"sslmode": "require", "sslnegotiation": "direct"}])
def test_a_shutdown_gives_its_reason_with_and_without_direct_tls(backend, tmp_path, options):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(Site(tmp_path).broker)
    with serving(backend, context) as url:
        client = psycopg.connect(url, autocommit=True, **options)
    with closing(client), pytest.raises(errors.AdminShutdown, match="shutting down"):
        client.execute("query")


def test_a_shutdown_does_not_wait_for_a_client_that_does_not_read(backend, monkeypatch):
    monkeypatch.setattr("moldau.sql.postgres.protocol.channel._END_TIMEOUT_S", 0)
    with ExitStack() as clients, serving(backend) as url:
        stream = clients.enter_context(raw_client(url))
        send(stream, message(b"Q", "wide"))
        assert stream.read(1) == b"T"


def test_the_usual_statements_stop_a_query_without_a_query_process(url, backend, client):
    cancel = f"SELECT pg_cancel_backend({client.info.backend_pid})"
    terminate = f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid='{client.info.backend_pid}'"
    with connect(url) as own, connect(url, user="bob") as foreign, ThreadPoolExecutor() as pool:
        query = pool.submit(client.execute, "wait")
        wait_until(lambda: hasattr(backend, "is_cancelled"))
        assert foreign.execute(cancel).fetchall() == [(False,)]
        assert foreign.execute(terminate).fetchall() == []
        assert not backend.is_cancelled()
        assert own.execute(cancel, binary=True).fetchall() == [(True,)]
        assert isinstance(query.exception(), errors.QueryCanceled)
        assert own.execute(terminate).fetchall() == [(True,)]
        with pytest.raises(errors.AdminShutdown):
            client.execute("query")
        backend.password = "changed"
        with pytest.raises(psycopg.OperationalError, match="wrong password"):
            own.execute(cancel)
    assert len(backend.jobs) == 1


def test_a_message_that_arrives_right_after_the_end_of_its_session_is_ignored(monkeypatch):
    def receive_after_end(_size):
        channel.end("terminated")
        return b"Q"

    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
        channel = Channel(listener.accept()[0], timeout_s=30)
        monkeypatch.setattr(channel, "receive", receive_after_end)
        with pytest.raises(ConnectionError, match="terminated"):
            channel.receive_kind()
        channel.close(b"")


def test_a_query_sees_and_ends_only_the_sessions_of_its_user(url, backend, client):
    with connect(url) as own, connect(url, user="bob") as foreign:
        backend.requests = SessionRequests(terminated_pids={own.info.backend_pid, foreign.info.backend_pid})
        client.execute("pg_terminate_backend")
        backend.requests = None
        assert [activity.usename for activity in backend.jobs[0].sessions.activities] == ["ada", "ada"]
        assert foreign.execute("query").fetchone() == (1,)
        # A further query could be answered by a TCP reset, which hides the message from psycopg.
        assert readable([own], 30)
        assert errors.AdminShutdown.sqlstate.encode() in os.read(own.fileno(), 4096)
        own.close()
