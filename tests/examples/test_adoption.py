"""A project of 0.6 adopts the newest defaults while it has data, and its results continue."""

import json
import subprocess
import time

import psycopg
import pytest

from moldau.client.config import Connection
from moldau.core.base.defaults import NEWEST
from tests.support.apps.platform_project import BROKER, Project
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.process import clean_environment
from tests.support.cli.projects import MOLDAU

pytestmark = [pytest.mark.external, pytest.mark.old_defaults, pytest.mark.timeout(600)]

PLATFORM = f"""{BROKER}
"log.retention.ms" = -1
[connect]
listener = 0
"offset.storage.partitions" = 1
[sql]
listener = 0
[streams.shop]
sql = "shop.sql"
[connectors.orders]
"connector.class" = "FileStreamSource"
file = "orders.jsonl"
topic = "orders"
"value.converter" = "StringConverter"
[connectors.totals]
"connector.class" = "JdbcSink"
topics = "totals"
"connection.url" = "jdbc:sqlite:totals.db"
"insert.mode" = "upsert"
"pk.mode" = "record_value"
"pk.fields" = "seller"
"auto.create" = true
"""
VIEWS = """
CREATE TABLE orders (seller TEXT, cents INT) WITH (dead_letters = 'rejected');
CREATE MATERIALIZED VIEW totals AS SELECT seller, sum(cents) AS cents FROM orders GROUP BY seller;
"""
OLD_MS = 1_000_000_000_000


def test_results_continue_after_the_upgrade_and_the_adoption(tmp_path):
    project = Project(tmp_path / "shop", PLATFORM)
    (project.directory / "shop.sql").write_text(VIEWS)

    def order(cents):
        with (project.directory / "orders.jsonl").open("a") as file:
            file.write(json.dumps({"seller": "ann", "cents": cents}) + "\n")

    def totals():
        return project.query("totals.db", "SELECT seller, CAST(cents AS INT) FROM totals")

    def moldau(*arguments):
        command = [*MOLDAU, *arguments]
        return subprocess.check_output(command, cwd=project.directory, env=clean_environment(), text=True)

    order(1)
    assert project.run("--once", PYTHONPATH=str(source_of("af202eb6b", tmp_path))) == 0, project.output
    assert totals() == [("ann", 1)]

    order(10)
    assert project.run("--once") == 0, project.output
    assert totals() == [("ann", 11)]
    assert project.output.count("`moldau defaults` shows") == 1
    assert "sql: dialect from duckdb to postgres" in moldau("defaults")

    order(100)
    (project.directory / "platform.toml").write_text(f'defaults = "{NEWEST}"\n{PLATFORM}')
    with project.cleaned_up():
        project.start()
        started_ms = int(time.time() * 1000)
        producer = Connection.build(project.addresses["bootstrap"], "").producer({})
        producer.produce("orders", b"not JSON", timestamp=OLD_MS)
        assert producer.flush(60) == 0
        project.wait_for(lambda: totals() == [("ann", 111)], "the new total")
        with psycopg.connect(f"{project.addresses['sql']}/moldau") as dashboard:
            assert dashboard.execute("SELECT 7 / 2, cents FROM totals").fetchall() == [(3, 111)]
        project.wait_for(lambda: "rejected" in moldau("topic", "list"), "the dead letter's topic")
        letter = json.loads(moldau("consume", "rejected", "-n", "1", "--output", "ndjson"))
        assert letter["timestamp"] >= started_ms
        assert project.stop() == 0
    assert "moldau defaults" not in project.output
    assert "rebuild" not in project.output
