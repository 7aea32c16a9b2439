"""A view over captured tables shows only states that the database had.

Each transaction adds the same amount to three tables, so their sums are equal in every record of the view.
PROVE_PGBENCH_S sets the duration of the run with kills.
"""

from __future__ import annotations

import json
import subprocess
import time
from contextlib import ExitStack, closing
from itertools import cycle
from random import Random

import pytest

from moldau import streams
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from tests.connect.cdc.generated.pipeline import Pipeline
from tests.connect.cdc.mysql.mysql_capture import settings_for
from tests.streams.runtime.test_worker import working
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.mysql import MySQL
from tests.support.apps.postgres_capture import SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.apps.stream_processes import BROKER, Program
from tests.support.brokers.broker_under_test import chosen, chosen_on_thread
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.scale import amount, first_seed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TABLES = {"a": "pgbench_accounts", "t": "pgbench_tellers", "b": "pgbench_branches"}
SETTINGS = {**BROKER, **SMALL_INTERNAL_TOPICS, "num.partitions": "3", "group.initial.rebalance.delay.ms": "0"}


def script(schema):
    tables = [
        f"CREATE TABLE {x} ({x}id INT PRIMARY KEY, {x}balance INT) "
        f"WITH (topic='db.{schema}.{name}', changes='debezium');"
        for x, name in TABLES.items()
    ]
    sums = ", ".join(f"(SELECT sum({x}balance)::BIGINT FROM {x}) AS {name}" for x, name in TABLES.items())
    return "\n".join([*tables, f"CREATE MATERIALIZED VIEW sums WITH (topic='sums') AS SELECT {sums};"])


class View:
    """Checks each committed record of the view."""

    def __init__(self, connection):
        Admin(connection).create_topic("sums", 1, 1, {"cleanup.policy": "compact"})
        self.totals = []
        self._reader = BulkReader(connection)
        self._reader.seek({("sums", 0): 0})

    def close(self):
        self._reader.close()

    def read(self):
        for part in self._reader.read(0.1):
            for record in part.records():
                sums = set(json.loads(record.value).values())
                assert len(sums) == 1, record
                self.totals += sums
        return self.totals

    def await_total(self, total):
        wait_until(lambda: self.read()[-1:] == [total], state=lambda: self.totals[-5:], timeout_s=180)

    def await_commits(self, count):
        goal = len(self.totals) + count
        wait_until(lambda: len(self.read()) >= goal, timeout_s=180)


def postgresql(stack):
    server = PostgreSQL(settings=SERVER_SETTINGS)
    stack.callback(server.stop)
    database = Database(server)
    stack.callback(database.connection.close)
    return server, "public", database.run, {"connector.class": "PostgresConnector", **database.settings}


def mariadb(stack, server_class=MariaDB, connector="MariaDbConnector"):
    server = server_class()
    stack.callback(server.stop)
    server.emptied()
    return server, "shop", server.execute, {"connector.class": connector, **settings_for(server)}


def mysql(stack):
    return mariadb(stack, MySQL, "MySqlConnector")


@pytest.mark.parametrize("start_database", [postgresql, mariadb, pytest.param(mysql, marks=pytest.mark.prove)])
def test_snapshots_and_transactions_that_span_commits_appear_whole(start_database, tmp_path):
    with ExitStack() as stack:
        _, schema, run, settings = start_database(stack)
        for x, name in TABLES.items():
            run(f"CREATE TABLE {name} ({x}id int PRIMARY KEY, {x}balance int)")
            run(f"INSERT INTO {name} VALUES (1, 1), (2, 1), (3, 1), (4, 1)")
        for x in "at":
            run(f"ALTER TABLE {TABLES[x]} ADD FOREIGN KEY ({x}id) REFERENCES pgbench_branches (bid) ON DELETE CASCADE")
        broker = stack.enter_context(chosen_on_thread(tmp_path / "broker", SETTINGS))
        connection = Connection.build(broker.bootstrap, "")
        view = stack.enter_context(closing(View(connection)))
        for name in TABLES.values():
            Admin(connection).create_topic(f"db.{schema}.{name}", 3, 1, {})
        app = streams.App("bank")
        app.sql(script(schema))
        program = connection.with_settings({"commit.interval.ms": "5", "moldau.cuts.await.rereads": "true"})
        stack.enter_context(working(program, lambda: app))
        worker = stack.enter_context(ConnectRig(tmp_path, connection).worker())
        worker.create({"name": "capture", **settings, "max.batch.size": "2", "transaction.boundary": "poll"})
        view.await_total(4)
        for total in range(8, 24, 4):
            run("BEGIN", *(f"UPDATE {name} SET {x}balance = {x}balance + 1" for x, name in TABLES.items()), "COMMIT")
            view.await_total(total)
        run("DELETE FROM pgbench_branches WHERE bid = 1")  # MySQL's binlog may lack the cascade.
        view.await_total(15)
        if start_database is postgresql:
            rewrites = (f"ALTER TABLE {t} ALTER {x}balance TYPE int USING {x}balance * 100" for x, t in TABLES.items())
            run("BEGIN", *rewrites, "COMMIT")
            view.await_total(1500)


@pytest.mark.prove
@pytest.mark.timeout(0)
def test_the_sums_of_pgbench_balance_in_every_commit_through_kills(tmp_path):
    chance = Random(first_seed())
    with ExitStack() as stack:
        server, schema, run, settings = postgresql(stack)
        pgbench = str(server.programs / "pgbench")
        subprocess.run([pgbench, "-i", "-q", server.address], check=True, capture_output=True)
        run("ALTER TABLE pgbench_history REPLICA IDENTITY FULL")
        load = stack.enter_context(subprocess.Popen([pgbench, "-n", "-c2", "-R50", "-T1000000", server.address]))
        stack.callback(load.kill)
        broker = stack.enter_context(chosen(tmp_path / "broker", SETTINGS))
        view = stack.enter_context(closing(View(Connection.build(broker.bootstrap, ""))))
        capture = Pipeline(tmp_path, broker.bootstrap, {"capture": settings})
        stack.callback(capture.kill)
        capture.start()
        (tmp_path / "bank.sql").write_text(script(schema))
        program = Program(str(tmp_path / "bank.sql"), broker.bootstrap, tmp_path / "program.log")
        stack.callback(program.end)
        view.await_commits(10)

        deadline = time.monotonic() + amount("pgbench_s", test=60, prove=600)
        victims = cycle([capture, program, broker])
        kills = 0
        while time.monotonic() < deadline:
            if chance.random() < 0.5:  # this transaction spans several commits, so the kill may fall inside it
                run(
                    "UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid <= 30000;"
                    "UPDATE pgbench_tellers SET tbalance = tbalance + 30000 WHERE tid = 1;"
                    "UPDATE pgbench_branches SET bbalance = bbalance + 30000"
                )
            time.sleep(chance.random())
            victim = next(victims)
            victim.kill()
            victim.start()
            kills += 1
            view.read()
            view.await_commits(20)
        load.kill()
        wait_until(lambda: not run("SELECT FROM pg_stat_activity WHERE application_name = 'pgbench'"))
        view.await_total(run("SELECT sum(bbalance) FROM pgbench_branches")[0][0])
        print(f"{len(view.totals)} commits of the view balanced, through {kills} kills")
