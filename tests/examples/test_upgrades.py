"""Each example of each release runs with that release. Then its files and its data continue with today's code.

The examples of the last release also run with today's code alone, without stored data.
"""

from __future__ import annotations

import hashlib
import json
import re
import sqlite3
import subprocess
import time
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from copy import copy
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

import duckdb
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.examples.test_orders import ANN, Service
from tests.examples.test_syslog_archive import is_open
from tests.examples.test_two_services import Customers
from tests.interop.commands.test_cli import Shell
from tests.support.apps.connect_cluster import committed_values
from tests.support.apps.fake_s3 import FakeS3
from tests.support.apps.fake_search import FakeSearch
from tests.support.apps.iceberg_lake import Lake, s3_properties
from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.apps.released_examples import Version, examples_of, versions_of
from tests.support.apps.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server, client_for, download
from tests.support.apps.web_server import WebServer
from tests.support.brokers.earlier_releases import RELEASES, REPOSITORY
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.requirements import need, unavailable
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.external, pytest.mark.timeout(900), pytest.mark.old_defaults]

PATIENCE_S = 120


def query(database: Path, statement: str) -> list[tuple[Any, ...]]:
    with closing(sqlite3.connect(database)) as connection:
        return connection.execute(statement).fetchall()


def append(path: Path, text: str) -> None:
    with path.open("a") as file:
        file.write(text)


def announced(log: Path, process: subprocess.Popen[bytes], pattern: str) -> str:
    """Wait until a process has written `pattern`, and return its first group."""

    def is_written() -> bool:
        assert process.poll() is None, log.read_text()
        return re.search(pattern, log.read_text()) is not None

    wait_until(is_written, pattern, timeout_s=PATIENCE_S)
    return re.findall(pattern, log.read_text())[0]


def ask(url: str, body: bytes | None = None, method: str | None = None, **headers: str) -> Any:
    with urlopen(Request(url, body, headers, method=method), timeout=60) as response:
        return json.loads(response.read() or "null")


def secured_broker(old: Version, today: Version, directory: Path) -> None:
    old.run_and_keep_data()
    log = directory / "broker.log"
    files = ["-c", "server.properties", "-c", old.data / "own.properties"]
    with today.process(log, "-m", "moldau", "serve", *files) as broker:
        address = announced(log, broker, r"moldau is ready: SASL_SSL://(\S+)\s")
        red = ["-b", address, "--command-config", old.data / "red.properties"]
        assert today.moldau("consume", "red.orders", "--exit", *red) == "an order of red\n"
        assert today.moldau("topic", "list", "--output", "name", *red).split() == ["red.orders"]
        broker.terminate()
        assert broker.wait(PATIENCE_S) == 0
    today.moldau("audit", "verify", old.data / "audit")
    today.python("run.py")


def secured_tenants(old: Version, today: Version, directory: Path) -> None:
    old.run_and_keep_data()
    admin = dict(line.split("=", 1) for line in (old.data / "admin.properties").read_text().splitlines())
    append(old.folder / "orders" / "red.jsonl", '{"product": "apple", "amount": 100}\n')
    listener = f"--set=broker.listener=SASL_SSL://{admin['bootstrap.servers']}"  # the teams' saved logins name it
    with today.up(listener, "--without=console", ADMIN_PASSWORD=admin["sasl.password"]):
        today.moldau("up", "team.toml", "--once", TEAM="red")
        shared = today.moldau("consume", "red-orders", "--exit", "--command-config", old.data / "blue.properties")
    assert len(shared.splitlines()) == 4
    rows = map(json.loads, (old.data / "red" / "totals.jsonl").read_text().splitlines())
    assert max(row["total"] for row in rows if row["product"] == "apple") == 107


def clickstream(old: Version, today: Version, directory: Path) -> None:
    """The broker is upgraded in an open window. Then today's process starts beside the old one, which is stopped."""
    minute_ms = int(time.time()) // 60 * 60_000 - 600_000
    broker = MoldauBroker(directory / "broker")
    connection = Connection.build(broker.bootstrap, "")
    users = [f"visitor-{number}" for number in range(20)]

    def write_for_each_user(topic: str, value: Callable[[str], dict[str, Any]]) -> None:
        records = [ProducerRecord(json.dumps(value(user)), key=user) for user in users]
        produce(connection, topic, records, settings={"partitioner": "murmur2_random"})

    def view(second: int) -> None:
        write_for_each_user("views", lambda user: {"user": user, "page": "/", "at": minute_ms + second * 1000})

    def counts() -> dict[int, int]:
        rows = map(json.loads, committed_values(connection, "views-per-minute"))
        return {(row["window_start"] - minute_ms) // 60_000: row["n"] for row in rows}  # a revision counts more

    @contextmanager
    def program(version: Version, name: str) -> Iterator[subprocess.Popen[bytes]]:
        flags = ["-b", broker.bootstrap, "--http", f"127.0.0.1:{free_port()}", "-X", f"state.dir={directory / name}"]
        with version.process(directory / f"{name}.log", "-m", "moldau", "streams", "run", "pages:app", *flags) as run:
            announced(directory / f"{name}.log", run, "clickstream")
            yield run
            run.terminate()
            assert run.wait(PATIENCE_S) == 0

    broker.source = old.source
    with broker:
        for topic in ("views", "users", "views-per-minute"):
            Admin(connection).create_topic(topic, 4, 1, {})
        write_for_each_user("users", lambda _: {"country": "cz"})
        view(1)
        view(70)
        old.moldau(
            "streams", "run", "pages:app", "--once", "-b", broker.bootstrap, "--http", f"127.0.0.1:{free_port()}"
        )
    broker.source = None
    with broker, ExitStack() as todays:
        with program(old, "old"):
            wait_until(lambda: counts().get(0) == 20, "the first minute", timeout_s=PATIENCE_S)
            todays.enter_context(program(today, "today"))
        view(71)
        view(130)
        wait_until(lambda: counts().get(1, 0) >= 40, "the second minute", timeout_s=PATIENCE_S)
        assert (counts()[0], counts()[1]) == (20, 40)
    assert "views of a page" in today.python("run.py", "--once", "--http", f"127.0.0.1:{free_port()}")


def log_pipeline(old: Version, today: Version, directory: Path) -> None:
    log = directory / "app.log"
    lines = '2026-11-01 10:00:00,000 [main] ERROR a.Cart - failed\n{"level": "info", "msg": "without a time"}\n'
    todays_example = REPOSITORY / "examples" / "log_pipeline" / "run.py"
    for runs, (version, script) in enumerate([(old, "run.py"), (today, "run.py"), (today, todays_example)], 1):
        append(log, lines)
        version.python(script, "--once", "--data-dir", old.data, "--http", f"127.0.0.1:{free_port()}", log)
        for statement in ("count(*) FROM log_events", "sum(n) FROM log_counts"):
            totals = query(old.data / "logs.db", f"SELECT severity, {statement} GROUP BY 1")
            assert dict(totals) == {"error": runs, "info": runs}


def orders_service(old: Version, today: Version, directory: Path) -> None:
    log = directory / "service.log"
    payment = {"Idempotency-Key": "p-1"}
    for number, version in enumerate((old, today)):
        with version.process(log, "run.py", "--port", 0, "--data-dir", old.data) as service:
            orders = announced(log, service, r"orders at (\S+),")
            assert ask(f"{orders}/{number}", b'{"customer": "Ann", "cents": 500}')["version"] == 1
            assert ask(f"{orders}/0/payments", b'{"cents": 200}', **payment)["version"] == 2
            wait_until(
                lambda orders=orders: [row["due"] for row in ask(orders)][:1] == [300], "the view", timeout_s=PATIENCE_S
            )
    rows = map(json.loads, today.python("run.py", "--once", "--data-dir", old.data).splitlines())
    assert [(row["id"], row["due"]) for row in rows] == [("0", 300), ("1", 500)]


def orders_platform(old: Version, today: Version, directory: Path) -> None:
    key = str(uuid.uuid4())
    for number, version in enumerate((old, today), 1):
        service = Service()
        with version.up("--without=console", ORDERS_PORT=str(service.port)):
            wait_until(service.is_up, "the service responds", timeout_s=PATIENCE_S)
            assert service("POST", "/stock/tea", {"quantity": 3})[0] == 200
            assert service("POST", "/orders/1", ANN, key)[0] == 200  # repeated after the upgrade, without effect
            assert version is old or service("POST", "/orders/2", ANN)[0] == 200
            position = service("POST", f"/orders/{number}/payment", {"reference": "p"})[1]["position"]
            rows = service("GET", f"/customers/c1/orders?after={position}")[1]
            assert [(row["status"], row["email"]) for row in rows] == [("paid", ANN["email"])] * number
            assert service.available() == number
            wait_until((old.data / "outbox" / f"c1.order-{number}@1.txt").exists, "the mail", timeout_s=PATIENCE_S)


def flask_accounts(old: Version, today: Version, directory: Path) -> None:
    for number, version in enumerate((old, today), 1):
        port = free_port()
        with version.up(ACCOUNTS_PORT=str(port)):
            wait_until(lambda port=port: is_open(port), "the service listens", timeout_s=PATIENCE_S)
            for transfer in ("first", f"run-{number}"):
                ask(f"http://127.0.0.1:{port}/transfers/{transfer}", b"from=bank&to=ann&cents=100", "PUT")
            assert ask(f"http://127.0.0.1:{port}/accounts/ann")["balance"] == 100 + 100 * number


def nginx_alerts(old: Version, today: Version, directory: Path) -> None:
    log = directory / "access.log"
    lines = old.python("sample.py").splitlines(keepends=True)
    with WebServer() as webhook:
        for version, part in ((old, lines[:130]), (today, lines[130:])):  # the upgrade is within the bad minute
            append(log, "".join(part))
            version.up_once(ACCESS_LOG=str(log), WEBHOOK_URL=webhook.url)
    alert = json.loads(webhook.accepted[-1].body)
    assert (alert["requests"], alert["errors"]) == (60, 15)


def container_search(old: Version, today: Version, directory: Path) -> None:
    pods = directory / "pods"
    with FakeSearch() as search:
        for version in (old, today):
            version.python("sample.py", pods)
            version.up_once(POD_LOGS=str(pods), OPENSEARCH_URL=search.url, NODE_NAME="worker-3")
        days = {line[:10].replace("-", ".") for log in pods.rglob("*.log") for line in log.read_text().splitlines()}
        documents = [document for day in days for document in search.documents(f"containers-{day}").values()]
    assert list(Counter(document["message"] for document in documents).values()) == [2] * 22


def syslog_archive(old: Version, today: Version, directory: Path) -> None:
    with FakeS3() as store:
        variables = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        variables |= {"S3_URL": store.url, "S3_BUCKET": BUCKET}
        for version in (old, today):
            port = free_port()
            with version.up("--set=up.drain.timeout.ms=40000", SYSLOG_ADDRESS=f"127.0.0.1:{port}", **variables):
                wait_until(lambda port=port: is_open(port), "the listener", timeout_s=PATIENCE_S)
                logger = [need("logger"), "--tcp", "--server", "127.0.0.1", "--port", str(port), "--prio-prefix"]
                subprocess.run(logger, input=old.python("sample.py"), text=True, check=True)
        files = [str(path) for path in download(client_for(store.url), "topics/syslog", directory / "files")]
    with duckdb.connect() as database:
        statement = "SELECT count(*) FROM read_parquet(?, union_by_name = true) GROUP BY split_part(message, ' ', 2)"
        assert database.execute(statement, [files]).fetchall() == [(2,)] * 100


def otel_lake(old: Version, today: Version, directory: Path) -> None:
    """The table has the records of both runs once."""
    with S3Server(directory / "store") as store:
        variables = {
            "AWS_ACCESS_KEY_ID": ACCESS_KEY,
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_EC2_METADATA_DISABLED": "true",
            "S3_URL": store.url,
            "S3_BUCKET": BUCKET,
        }
        for first, version in ((0, old), (100, today)):
            port = free_port()
            with version.up("--set=up.drain.timeout.ms=40000", OTLP_ADDRESS=f"127.0.0.1:{port}", **variables):
                wait_until(lambda port=port: is_open(port), "the listener", timeout_s=PATIENCE_S)
                version.python("sample.py", first, OTEL_EXPORTER_OTLP_ENDPOINT=f"http://127.0.0.1:{port}")
        with Lake(old.data, s3_properties(store.url)) as lake:
            assert sorted(row["order"] for row in lake.rows()) == list(range(200))


@contextmanager
def captured_database() -> Iterator[tuple[Database, dict[str, str]]]:
    """Run a PostgreSQL server, and yield its database with the variables by which an example finds it."""
    server = PostgreSQL(settings=SERVER_SETTINGS)
    variables = {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "postgres", "PGDATABASE": "postgres"}
    try:
        database = Database(server)
        with database.connection:
            yield database, variables
    finally:
        server.stop()


def database_replica(old: Version, today: Version, directory: Path) -> None:
    replica = directory / "replica.db"
    with captured_database() as (source, variables):
        source.run("CREATE TABLE t (id int PRIMARY KEY, total numeric(8, 2))", "INSERT INTO t VALUES (1, 1), (2, 2)")
        old.up_once(REPLICA_URL=f"jdbc:sqlite:{replica}", **variables)
        assert query(replica, "SELECT * FROM t") == [(1, 1), (2, 2)]
        source.run("DELETE FROM t WHERE id = 1", "UPDATE t SET total = 2.5", "INSERT INTO t VALUES (3, 3)")
        today.up_once(REPLICA_URL=f"jdbc:sqlite:{replica}", **variables)
        assert query(replica, "SELECT * FROM t ORDER BY id") == [(2, 2.5), (3, 3)]


def revenue(old: Version, today: Version, directory: Path) -> None:
    """The changes after the upgrade need the rows and sums that the release has stored."""
    report = "SELECT country, orders, amount::text FROM revenue ORDER BY country"
    with captured_database() as (shop, variables):
        shop.run((old.folder / "shop.sql").read_text())
        old.up_once(**variables)
        assert shop.run(report) == [("CZ", 2, "25.15"), ("DE", 2, "100.10")]
        shop.run("UPDATE customers SET country = 'AT' WHERE id = 3", "DELETE FROM orders WHERE id = 1")
        today.up_once(**variables)
        assert shop.run(report) == [("AT", 2, "100.10"), ("CZ", 1, "5.25")]


def worker_pool(old: Version, today: Version, directory: Path) -> None:
    """Jobs that were accepted or rejected before the upgrade are not delivered again."""
    jobs = ("workers.py", "platform.toml")
    output = old.data.with_name("up.out")
    checksums = {hashlib.sha256((old.folder / job).read_bytes()).hexdigest(): job for job in jobs}

    def work(version: Version, job: str, folder: str) -> list[bytes]:
        """Queue a file and a folder, which is rejected. Return all dead letters."""
        with version.up() as addresses:
            moldau = Shell(addresses["bootstrap"])
            connection = Connection.build(addresses["bootstrap"], "")
            moldau("produce", "files", stdin=f"{job}\n{folder}\n".encode())
            wait_until(lambda: folder.encode() in committed_values(connection, "dlq.files"), timeout_s=PATIENCE_S)
            wait_until(lambda: moldau.json("group", "describe", "hashers")["lag"] == 0, timeout_s=PATIENCE_S)
            dead_letters = committed_values(connection, "dlq.files")
        assert [name for checksum, name in checksums.items() if checksum in output.read_text()] == [job]
        return dead_letters

    assert work(old, jobs[0], ".") == [b"."]
    assert work(today, jobs[1], "..") == [b".", b".."]


def two_services(old: Version, today: Version, directory: Path) -> None:
    """The second order is placed before the upgrade, and paid after it."""
    old.data = today.data = old.folder / ".moldau"  # this example keeps the default state directory
    customers = Customers()
    customers.use_free_ports(old.folder / "platform.toml")

    def confirm(order: str) -> None:
        wait_until(lambda: customers.try_to_pay(order), "the bill is open", timeout_s=PATIENCE_S)
        wait_until(lambda: customers.list_orders().get(order, {}).get("status") == "confirmed", timeout_s=PATIENCE_S)

    with old.up():
        customers.place()
        customers.place()
        confirm("0")
    with today.up():
        confirm("1")
    assert customers.listed == {order: {"status": "confirmed", "cents": 100 + int(order)} for order in "01"}


Scenario = Callable[[Version, Version, Path], None]
SCENARIOS: dict[str, Scenario] = {
    "clickstream": clickstream,
    "container_search": container_search,
    "database_replica": database_replica,
    "flask_accounts": flask_accounts,
    "log_pipeline": log_pipeline,
    "nginx_alerts": nginx_alerts,
    "orders": orders_platform,
    "otel_lake": otel_lake,
    "revenue": revenue,
    "secured": secured_tenants,
    "syslog_archive": syslog_archive,
    "two_services": two_services,
    "worker_pool": worker_pool,
}
# These releases had a different program under the same name.
EARLIER_SCENARIOS: dict[tuple[str, str], Scenario] = {
    ("e63c651", "secured"): secured_broker,
    ("e7dcdba1", "orders"): orders_service,
    ("e7dcdba1", "secured"): secured_broker,
}
RELEASED_EXAMPLES = [(release, example) for release in RELEASES for example in examples_of(release)]
# It continues a platform's state, an event store, its keys, a view, a subscription and a process manager.
IN_TEST_ALL = (RELEASES[-1], "orders")


def scenario_of(release: str, example: str) -> Scenario:
    return EARLIER_SCENARIOS.get((release, example)) or SCENARIOS[example]


@pytest.mark.parametrize(
    ("release", "example"),
    [pytest.param(*case, marks=() if case == IN_TEST_ALL else pytest.mark.prove) for case in RELEASED_EXAMPLES],
)
def test_a_released_example_continues_with_todays_code(tmp_path: Path, release: str, example: str) -> None:
    scenario_of(release, example)(*versions_of(release, example, tmp_path), tmp_path)


# With the old defaults, these cover capture, a stream program, the SQL and S3 sinks, and a queue.
FROM_SCRATCH_IN_TEST_ALL = ("revenue", "syslog_archive", "worker_pool")


@pytest.mark.parametrize(
    "example",
    [
        pytest.param(example, marks=() if example in FROM_SCRATCH_IN_TEST_ALL else pytest.mark.prove)
        for example in examples_of(RELEASES[-1])
    ],
)
def test_an_example_of_the_last_release_runs_from_scratch(tmp_path: Path, example: str) -> None:
    """Today's package takes both parts of the scenario. The example's own test covers only the newest defaults."""
    _, today = versions_of(RELEASES[-1], example, tmp_path)
    scenario_of(RELEASES[-1], example)(copy(today), today, tmp_path)


def test_each_of_todays_examples_has_a_scenario_and_a_test_in_test_all() -> None:
    for platform_file in (REPOSITORY / "examples").glob("*/platform.toml"):
        example = platform_file.parent.name
        assert example in SCENARIOS
        assert "pytest.mark.external" in Path(__file__).with_name(f"test_{example}.py").read_text()


@pytest.mark.parametrize("release", RELEASES)
def test_the_examples_of_each_release_are_found(release: str) -> None:
    if not examples_of(release):
        unavailable(f"the examples of commit {release}, which `git fetch --unshallow` adds to a shallow clone")


@pytest.mark.parametrize("release", [RELEASES[1], *only_in_prove(*RELEASES[2:])])  # the first had no connectors
@pytest.mark.parametrize("evolve", [*only_in_prove({}), {"auto.evolve": "false"}], ids=["default", "never"])
def test_a_table_of_parsed_lines_takes_todays_records(tmp_path: Path, release: str, evolve: dict[str, str]) -> None:
    log = tmp_path / "app.log"
    database = tmp_path / "logs.db"
    broker = MoldauBroker(tmp_path / "broker")
    source = {"connector.class": "FileStreamSource", "file": str(log), "topic": "logs", "parser": "json"}
    sink = {"connector.class": "JdbcSink", "topics": "logs", "connection.url": f"jdbc:sqlite:{database}"}
    (tmp_path / "worker.properties").write_text("listeners=http://127.0.0.1:0\n")
    for name, settings in (("source", source), ("sink", sink | {"auto.create": "true"} | evolve)):
        (tmp_path / f"{name}.json").write_text(json.dumps({"name": name, "config": settings}))
    for number, version in enumerate(versions_of(release, "log_pipeline", tmp_path)):
        append(log, f'{{"level": "error", "msg": "failed", "order": {number}}}\n')
        broker.source = version.source
        with broker:
            for name in ("source", "sink"):
                files = [tmp_path / "worker.properties", tmp_path / f"{name}.json"]
                version.moldau("connect", "run", *files, "--once", "-b", broker.bootstrap)
    assert query(database, 'SELECT "order", severity FROM logs') == [(0, "error"), (1, "error")]
