"""Parts of each kind get stuck without an error that Moldau knows. The status, the metrics and the console show it."""

from __future__ import annotations

import json
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from dataclasses import asdict
from urllib.request import urlopen

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.cli.platform.status import _lines, _shown
from moldau.cli.platform.status_report import PartSummary, _with_node
from moldau.cli.services.health_export import HealthExporter
from moldau.client.pipeline.model import Health, NodeKind, PartHealth, PipelineError, PipelineGraph, PipelineNode
from tests.support.apps.platform_project import BROKER, Project
from tests.support.brokers.ports import free_port
from tests.support.waiting import wait_until

HANGING = """
import os, time

def hang(value=None):
    while not os.path.exists("go"):
        time.sleep(0.1)
    return value
"""
JOBS = """
from hanging import hang
from moldau.streams import App

app = App("copy")
app.stream("orders").map(lambda order: hang(order), value=dict).to("copies")
"""
SOURCE = """
import time
from hanging import hang
from moldau.connect import SourceConnector

class Feed(SourceConnector):
    def start(self, positions): ...

    def poll(self, wait_s):
        time.sleep(hang(wait_s))
"""
SHOP = """
import os
import msgspec, sqlalchemy as sa
from hanging import hang
from moldau.eventstore import Projection, Subscription, SyncStore

class Placed(msgspec.Struct, tag="placed"):
    total: int

store = SyncStore("orders", [Placed], bootstrap_servers=os.getenv("MOLDAU_BOOTSTRAP"))
view = Projection("totals", tables=[sa.Table("totals", sa.MetaData(), sa.Column("total", sa.Integer))])
view.on(Placed)(lambda database, recorded: hang())
emails = Subscription("emails")
emails.on(Placed)(lambda recorded: hang())

if __name__ == "__main__":
    from confluent_kafka import Consumer, TopicPartition

    store.append("order-1", [Placed(5)])
    settings = {"bootstrap.servers": os.environ["MOLDAU_BOOTSTRAP"], "auto.offset.reset": "earliest"}
    consumer = Consumer({**settings, "group.id": "billing", "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    while True:
        if record := consumer.poll(1):
            consumer.commit(offsets=[TopicPartition("orders", record.partition(), 0)], asynchronous=False)
            consumer.commit(hang(record))
"""
PLATFORM = f"""{BROKER}
[up]
"health.timeout.ms" = 2000
"metrics.listener" = "127.0.0.1:0"
[console]
listener = 0
[connect]
listener = 0
"offset.storage.partitions" = 1
[connectors.feed]
"connector.class" = "source:Feed"
[connectors.database]
"connector.class" = "JdbcSink"
topics = "orders"
"connection.url" = "jdbc:sqlite:locked.db"
"auto.create" = true
[streams.copy]
app = "jobs:app"
[projections.totals]
projection = "shop:view"
store = "shop:store"
database = "sqlite:///view.db"
[subscriptions.emails]
subscription = "shop:emails"
store = "shop:store"
[services.billing]
command = "python shop.py"
group = "billing"
reads = ["prices"]
writes = ["invoices", "reminders"]
"""
NODES = {"feed", "database", "copy", "totals", "orders.subscription.emails", "services.billing"}


def get(url):
    with urlopen(url) as response:
        return response.read().decode()


@pytest.mark.slow
def test_stuck_parts_are_blocked_until_they_continue(tmp_path, monkeypatch, capsys):
    def status():
        capsys.readouterr()
        run(["status", "--output", "json"])
        return json.loads(capsys.readouterr().out)

    def reasons():
        return dict(
            re.findall(r'moldau_part_problem{.*part="(.*)",text="(.*(?:offset 0|no progress).*)"}', get(metrics))
        )

    project = Project(tmp_path, PLATFORM, hanging=HANGING, jobs=JOBS, source=SOURCE, shop=SHOP)
    monkeypatch.chdir(tmp_path)
    with project.cleaned_up(), closing(sqlite3.connect("locked.db")) as database:
        database.execute("begin exclusive")
        project.launch()
        project.wait_for(lambda: "services.billing is blocked" in project.output, "the warning")
        metrics = re.search(r"http://\S+/metrics", project.output)[0]
        project.wait_for(lambda: reasons().keys() == NODES, "six blocked parts")
        project.wait_for(lambda: sum(part["health"] == "blocked" for part in status()["parts"]) == 6, "the status")
        overview = f"{project.addresses['console']}/c/{project.addresses['bootstrap']}/overview"
        project.wait_for(lambda: set(re.findall(r"(\S+) is blocked since", get(overview))) == NODES, "the console")
        focused = get(overview.replace("/overview", "/map?focus=service:services.billing"))
        assert {"prices", "invoices", "reminders"} <= set(re.findall(r'data-node="topic:(\w+)"', focused))

        database.rollback()
        project.wait_for(lambda: run(["status"]) == Exit.OK, "the exit code, which ignores health")
        assert run(["status", "--strict"]) == Exit.CHECK_FAILED
        assert re.search(r"streams.copy +blocked", capsys.readouterr().out)

        (tmp_path / "go").touch()
        project.wait_for(lambda: "moldau_part_problem{" not in get(metrics), "the recovery")
        project.wait_for(lambda: {part["health"] for part in status()["parts"]} == {"ok"}, "a healthy status")
        assert project.stop() == Exit.OK


@pytest.mark.parametrize("with_errors", [False, True])
def test_a_change_is_logged_once_and_metrics_quote_errors_only_on_request(with_errors):
    notes = []
    health = PartHealth(Health.BLOCKED, 7000, "it stands still")
    graph = PipelineGraph(
        (PipelineNode(NodeKind.SINK, "db", errors=(PipelineError("ann@example.org"),), dead_letters=3, health=health),)
    )
    exporter = HealthExporter(notes.append, with_errors=with_errors)
    with exporter.serving("0", "--listen"):
        exporter.update(graph)
        exporter.update(graph)
        listening, warning = notes
        metrics = get(listening.split()[-1])
    assert "ann@example.org" in warning
    assert 'moldau_part_dead_letters{kind="sink",part="db"} 3\n' in metrics
    assert ("ann@example.org" in metrics) == with_errors
    assert 'moldau_part_health_since_seconds{kind="sink",part="db"} 7\n' in metrics


@pytest.mark.slow
def test_a_monitor_that_cannot_read_the_cluster_reports_itself():
    options = ["--listen", "0", "--health-timeout", "1", "-b", f"127.0.0.1:{free_port()}", "--timeout", "0.2"]
    with subprocess.Popen(
        [sys.executable, "-m", "moldau", "monitor", *options], stderr=subprocess.PIPE, text=True
    ) as monitor:
        try:
            metrics = monitor.stderr.readline().split()[-1]
            wait_until(lambda: 'part="monitor",state="degraded"} 1' in get(metrics))
        finally:
            monitor.terminate()
    assert monitor.returncode == Exit.OK


@pytest.mark.parametrize(
    ("part", "state", "health", "shown"),
    [
        ("groups.billing", "running", "unknown", "unknown"),
        ("groups.billing", "empty", "idle", "idle"),
        ("services.web", "running", "unknown", "running"),
        ("projections.totals", "starting", "blocked", "blocked"),
        ("connectors.copy", "failed", "blocked", "failed"),
    ],
)
def test_the_table_shows_the_health_where_the_state_would_mislead(part, state, health, shown):
    assert _shown(asdict(PartSummary(part, state, health=health)))["state"] == shown


@pytest.mark.parametrize(("time_ms", "when"), [(7000, " at 1970-01-01T00:00:07Z"), (None, "")])
def test_a_last_error_is_shown_with_its_time_if_it_has_one(time_ms, when):
    node = PipelineNode(NodeKind.SINK, "db", errors=(PipelineError("it broke", time_ms),))
    row = asdict(_with_node(PartSummary("connectors.db", "running"), node))
    assert list(_lines({"parts": [row]}))[-2:] == ["Last errors:", f"  connectors.db{when}: it broke"]


def test_the_status_shows_the_guarantee_of_a_program() -> None:
    node = PipelineNode(NodeKind.PROGRAM, "bank", guarantee="eventual", guarantee_reasons=("several processes",))
    row = asdict(_with_node(PartSummary("streams.bank", "running"), node))
    assert list(_lines({"parts": [row]}))[-3:] == ["Consistency:", "  streams.bank: eventual", "    several processes"]
