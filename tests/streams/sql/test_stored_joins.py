"""A query for which version 0.4 has stored a cross product continues with that state."""

import json
import subprocess
import sys

import pytest

from moldau.client.config import Connection
from moldau.streams import App, TestDriver
from moldau.streams.editing.editor import ProgramEditor
from moldau.streams.sql import program
from tests.support.apps.connect_cluster import committed_records
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import clean_environment
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.wire.topic_admin import make_topics

TABLES = """
CREATE TABLE items (id TEXT PRIMARY KEY);
CREATE TABLE shops (name TEXT PRIMARY KEY);
CREATE TABLE sales (item TEXT, shop TEXT);
"""
QUERY = "SELECT count(*) AS n FROM items, shops, sales WHERE id = item AND name = shop"
SALE = {"item": "lamp", "shop": "east"}


def mixed_app():
    app = App("shop")
    counts = app.sql(TABLES + QUERY, name="counts").filter(lambda row: row.n > 0)
    counts.to("counts")
    app.sql("CREATE MATERIALIZED VIEW doubled AS SELECT 2 * n AS n FROM counts", tables={"counts": counts})
    return app


@pytest.mark.external
def test_python_steps_follow_a_query_that_returns_to_the_order_of_from(monkeypatch):
    app = mixed_app()
    restored = ProgramEditor(app.plan().with_written_order(["counts"])).manifest
    monkeypatch.setattr(program, "with_fewer_cross_products", lambda node: node)
    assert restored == ProgramEditor(mixed_app().plan()).manifest
    driver = TestDriver(app)
    driver.put("items", {}, key="lamp")
    driver.put("shops", {}, key="east")
    driver.send("sales", SALE)
    assert [driver.read(topic)[-1].json()["n"] for topic in ("counts", "doubled")] == [1, 2]


@pytest.mark.parametrize(
    "starts",
    [
        pytest.param([("", True)], marks=pytest.mark.external),
        pytest.param(
            [("", True), ("--processes=2", True), ("--rebuild-all", False), ("", False)], marks=pytest.mark.prove
        ),
    ],
)
@pytest.mark.old_defaults
def test_a_view_of_version_0_4_keeps_its_cross_product_until_everything_is_rebuilt(tmp_path, starts):
    (tmp_path / "shop.sql").write_text(f"{TABLES}CREATE MATERIALIZED VIEW v AS {QUERY}")

    def sell(flags, **environment):
        produce(connection, "sales", [json.dumps(SALE)])
        arguments = f"-m moldau streams run shop.sql --once -b {connection.bootstrap} -X state.dir=state {flags}"
        command = [sys.executable, *arguments.split()]
        environment = clean_environment() | environment
        result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        return json.loads(committed_records(connection, "v")[-1][1])["n"], "keeps a cross product" in result.stderr

    with InProcessBroker(tmp_path / "data", SMALL_INTERNAL_TOPICS) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topics(connection.bootstrap, ["items", "shops", "sales"])
        produce(connection, "items", [ProducerRecord("{}", key="lamp")])
        produce(connection, "shops", [ProducerRecord("{}", key="east")])
        assert sell("", PYTHONPATH=str(source_of("02a73a0ec", tmp_path))) == (1, False)
        for count, (flags, is_kept) in enumerate(starts, 2):
            assert sell(flags) == (count, is_kept)
