"""A whole platform switches sites and then loses its site, by the steps in docs/operate/disasters.md.

Both sites run the same platform file. PostgreSQL and the log file belong to neither site, and survive.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from moldau.eventstore import SyncStore
from tests.support.apps import two_site_shop
from tests.support.apps.platform_project import BROKER, PATIENCE_S, Project
from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.apps.two_site_shop import Paid
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment

pytestmark = [pytest.mark.prove, pytest.mark.timeout(900)]

SINK = """
"connector.class" = "JdbcSink"
"connection.url" = "jdbc:postgresql://127.0.0.1:${env:PGPORT}/postgres"
"connection.user" = "postgres"
"insert.mode" = "upsert"
"pk.mode" = "record_key"
"delete.enabled" = true
"""
AVRO = """
"key.converter" = "AvroConverter"
"value.converter" = "AvroConverter"
"""
PLATFORM = f"""{BROKER}
[registry]
listener = 0

[connect]
listener = 0
"offset.storage.partitions" = 1

[topics]
parcels.partitions = 2
"shop.public.orders".config."cleanup.policy" = "compact"
"shop.public.customers".config."cleanup.policy" = "compact"
revenue.config."cleanup.policy" = "compact"

[groups.shippers.config]
"share.auto.offset.reset" = "earliest"

[connectors.capture]
"connector.class" = "PostgresConnector"
"database.hostname" = "127.0.0.1"
"database.port" = "${{env:PGPORT}}"
"database.user" = "postgres"
"database.dbname" = "postgres"
"table.include.list" = "public.orders,public.customers"
"publication.autocreate.mode" = "filtered"
"topic.prefix" = "shop"
{AVRO}
[connectors.files]
"connector.class" = "FileStreamSource"
file = "${{env:PARCELS}}"
topic = "parcels"
"value.converter" = "StringConverter"

[connectors.copy]
topics = "shop.public.orders"
"table.name.format" = "orders_copy"
{SINK}{AVRO}
[connectors.report]
topics = "revenue"
"pk.fields" = "country"
{SINK}
[streams.sales]
sql = "sales.sql"

[projections.ledger]
projection = "shop:ledger"
store = "shop:store"
database = "postgresql+psycopg://postgres@127.0.0.1:${{env:PGPORT}}/postgres"

[subscriptions.receipts]
subscription = "shop:receipts"
store = "shop:store"

[services.shipper]
command = ["python", "shop.py"]
"""
REVENUE = """SELECT country, count(*) AS orders, sum(amount) AS amount
FROM orders JOIN customers ON customers.id = customer_id GROUP BY country"""
CAPTURED = "changes = 'debezium', format = 'avro', key_format = 'avro'"
VIEW = f"""
CREATE TABLE customers (id INT PRIMARY KEY, country TEXT) WITH (topic = 'shop.public.customers', {CAPTURED});
CREATE TABLE orders (id INT PRIMARY KEY, customer_id INT, amount INT) WITH (topic = 'shop.public.orders', {CAPTURED});
CREATE MATERIALIZED VIEW revenue AS {REVENUE};
"""
TABLES = """
CREATE TABLE customers (id int PRIMARY KEY, country text);
CREATE TABLE orders (id int PRIMARY KEY, customer_id int, amount int);
CREATE TABLE orders_copy (LIKE orders INCLUDING ALL);
CREATE TABLE revenue (country text PRIMARY KEY, orders bigint, amount bigint);
CREATE TABLE receipts (number int);
CREATE TABLE shipped (number int);
INSERT INTO customers SELECT id, 'country ' || id % 4 FROM generate_series(0, 9) id;
INSERT INTO orders SELECT id, id % 10, id FROM generate_series(0, 99) id;
"""


class Site(Project):
    """One site's copy of the project."""

    def __init__(self, directory: Path, variables: dict[str, str]) -> None:
        super().__init__(directory, PLATFORM, shop=Path(two_site_shop.__file__).read_text())
        (directory / "sales.sql").write_text(VIEW)
        self.address = f"127.0.0.1:{free_port()}"
        self._variables = variables

    def up(self, options: str = "") -> None:
        """Stop `moldau up` if it runs, start it with these options, and wait until it is ready."""
        if self.process is not None:
            assert self.stop() == 0, self.output
            print(self.output)
        self.start(f"--set=broker.listener={self.address}", *options.split(), **self._variables)

    def moldau(self, line: str) -> str:
        """Run a command in the site's folder, where it finds the platform, and return its output."""
        command = [sys.executable, "-m", "moldau", *line.split()]
        done = subprocess.run(
            command, cwd=self.directory, env=clean_environment(), capture_output=True, text=True, timeout=PATIENCE_S
        )
        print(f"$ moldau {line}\n{done.stdout}{done.stderr}")
        assert done.returncode == 0
        return done.stdout

    def follow_advice(self, command: str) -> None:
        """Wait until an error names exactly this command, and run it."""
        self.wait_for(lambda: f"`moldau {command}`" in self.output, command)
        self.moldau(f"{command} --yes")

    def kill(self) -> None:
        for pid in self.processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


class Shop:
    """Writes the platform's input, and checks its results."""

    def __init__(self, database: Database, parcels: Path) -> None:
        self.database = database
        self.parcels = parcels
        self.sales = 0
        database.run(TABLES)
        parcels.touch()

    def sell(self, site: Site) -> list[int]:
        """Write ten sales to the database, the log file and the event store, and return their numbers."""
        numbers = list(range(self.sales, self.sales + 10))
        self.sales += len(numbers)
        with SyncStore("payments", [Paid], bootstrap_servers=site.address) as store, self.parcels.open("a") as file:
            for number in numbers:
                self.database.run(
                    f"INSERT INTO orders VALUES ({number + 100}, {number % 10}, {number})",
                    f"DELETE FROM orders WHERE id = {number}",
                    f"UPDATE orders SET amount = amount + 1 WHERE id = {number + 50}",
                    f"UPDATE customers SET country = 'country {number}' WHERE id = 0",
                )
                store.append(f"account-{number % 5}", [Paid(number)])
                file.write(f"{number}\n")
        return numbers

    @contextmanager
    def under_load(self) -> Iterator[None]:
        """Keep updating orders during the block."""
        stopping = threading.Event()

        def update() -> None:
            while not stopping.wait(0.05):
                self.database.run("UPDATE orders SET amount = amount + 1 WHERE id BETWEEN 100 AND 101")

        with ThreadPoolExecutor(1) as pool:
            updates = pool.submit(update)
            try:
                yield
            finally:
                stopping.set()
            updates.result()

    def rows(self, query: str) -> list[tuple]:
        try:
            return sorted(self.database.run(query))
        except psycopg.errors.UndefinedTable:  # The projection creates its own table.
            return []

    def numbers(self, table: str) -> list[int]:
        return [number for (number,) in self.rows(f"TABLE {table}")]

    def wait_for_results(self, site: Site, payments: list[int]) -> None:
        """Wait until every result matches its input. `payments` are the events that the store should have."""
        site.wait_for(lambda: self.rows("TABLE orders_copy") == self.rows("TABLE orders"), "an equal copy")
        site.wait_for(lambda: self.rows("TABLE revenue") == self.rows(REVENUE), "an equal view")
        site.wait_for(lambda: self.numbers("ledger") == payments, "an equal projection")
        site.wait_for(lambda: set(self.numbers("receipts")) >= set(payments), "all receipts")
        site.wait_for(lambda: set(self.numbers("shipped")) == set(range(self.sales)), "all parcels")


def test_a_platform_switches_sites_and_then_survives_the_loss_of_its_site(tmp_path: Path) -> None:
    with ExitStack() as stack:
        server = PostgreSQL(settings=SERVER_SETTINGS)
        stack.callback(server.stop)
        shop = Shop(Database(server), tmp_path / "parcels.log")
        stack.enter_context(shop.database.connection)
        variables = {"PGHOST": "127.0.0.1", "PGPORT": str(server.port), "PGUSER": "postgres", "PGDATABASE": "postgres"}
        east, west = (Site(tmp_path / name, {**variables, "PARCELS": str(shop.parcels)}) for name in ("east", "west"))
        for site in east, west:
            stack.enter_context(site.cleaned_up())
            stack.callback(site.kill)
        payments = switch_as_planned(shop, east, west)
        lose_site(shop, west, east, payments)
        continue_after_disaster(shop, east)


def switch_as_planned(shop: Shop, east: Site, west: Site) -> list[int]:
    """Start the platform at `east`, move it to `west`, and return the payments so far."""
    east.up("--only broker")
    east.moldau("eventstore create payments --partitions 2")
    east.up()
    west.up("--only broker --set registry.listener=0")
    assert west.addresses.keys() == {"bootstrap", "broker"}
    west.moldau(f"mirror create east --from {east.address}")
    payments = shop.sell(east)
    shop.wait_for_results(east, payments)
    with shop.under_load():
        east.up("--only broker")
        west.moldau("mirror promote east --yes")
        west.up()
    payments += shop.sell(west)
    shop.wait_for_results(west, payments)
    assert shop.numbers("receipts") == shop.numbers("shipped") == payments  # Nothing was repeated.
    assert "has ended" not in west.output
    return payments


def lose_site(shop: Shop, west: Site, east: Site, payments: list[int]) -> None:
    """Mirror `west` back to `east`, and kill `west` under load while the mirror lags."""
    east.moldau(f"mirror create west --from {west.address}")
    east.wait_for(lambda: stored_payments(east) == payments, "the copied events")
    mirror = east.pid_of("broker")
    with shop.under_load():
        payments = payments + shop.sell(west)
        os.kill(mirror, signal.SIGSTOP)
    # The response to the mirror's pending fetch can still deliver the first round. The second round is certainly lost.
    for _ in range(2):
        payments += shop.sell(west)
        shop.wait_for_results(west, payments)
    with shop.under_load():
        shop.sell(west)
        west.kill()
    os.kill(mirror, signal.SIGCONT)


def continue_after_disaster(shop: Shop, site: Site) -> None:
    """Promote the mirror by force, repair the platform, and check its results before and after new input."""
    site.moldau("mirror promote west --force --yes")
    site.moldau("eventstore recover payments --yes")
    payments = stored_payments(site)
    assert set(shop.numbers("ledger")) > set(payments)
    site.up(
        "--set streams.sales.rebuild=true --set projections.ledger.rebuild-if-lost=true "
        "--set subscriptions.receipts.skip-deleted=true"
    )
    for connector in "capture", "files", "copy", "report --rebuild":
        site.follow_advice(f"connector repair {connector}")
    shop.wait_for_results(site, payments)
    payments += shop.sell(site)
    shop.wait_for_results(site, payments)
    assert stored_payments(site) == payments
    assert site.stop() == 0


def stored_payments(site: Site) -> list[int]:
    with SyncStore("payments", [Paid], bootstrap_servers=site.address) as store:
        return sorted(recorded.event.number for recorded in store.read_all())
