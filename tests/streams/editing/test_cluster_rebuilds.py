"""Rebuilds on a broker: lost history, interruptions, records on their way, and state without a manifest."""

from __future__ import annotations

import json
import logging
import shlex
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from datetime import timedelta

import pytest

from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.streams import App, StateMismatch, TaskFailed, col, sum
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.editing.decision import OnEdit
from moldau.streams.editing.errors import ProgramIsRunning
from moldau.streams.runtime.edits.cluster_storage import ClusterStorage
from moldau.streams.runtime.edits.edit_guard import EditPolicy
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.streams.runtime.internal_topics import planned_partitions
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.streams.editing.test_edits import Account, large, totals
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow


@dataclass
class Cluster:
    connection: Connection
    admin: Admin

    def put(self, **accounts) -> None:
        producer = self.connection.producer({})
        for key, (bank, cents) in accounts.items():
            producer.produce("in", json.dumps({"bank": bank, "cents": cents}), key)
        assert producer.flush(30) == 0

    def run(self, app: App, mode: OnEdit = OnEdit.STOP) -> None:
        StreamWorker(app.plan(), self.connection, ShutdownFlag(), once=True, edits=EditPolicy(mode)).run()

    def output(self, field: str) -> list:
        with BulkReader(self.connection) as reader:
            records = [record for _, record in reader.whole_topic("out", 60)]
        return [(each.key.decode(), each.value and json.loads(each.value)[field]) for each in records]

    def expire_input(self) -> None:
        self.admin.delete_records(self.admin.required_offsets([("in", 0), ("in", 1)], latest=True))


@pytest.fixture
def cluster(tmp_path):
    with small_broker(tmp_path / "broker") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        make_topic(connection.bootstrap, "in", 2)
        make_topic(connection.bootstrap, "out", 1)
        found = Cluster(connection, Admin(connection))
        found.put(a=("x", 10), b=("x", 200), c=("y", 20), d=("z", 300))
        yield found


def test_without_the_history_nothing_changes(cluster) -> None:
    cluster.run(totals())
    cluster.expire_input()
    with pytest.raises(StateMismatch, match=r"in-\d no longer holds the offsets 0 to .*--keep-state.*streams reset"):
        cluster.run(totals(100), OnEdit.REBUILD)
    cluster.put(e=("x", 1000))
    cluster.run(totals(100), OnEdit.WATCH)
    assert cluster.output("n")[-1] == ("x", 3)


def test_state_without_a_manifest_gets_one_unless_it_rejects_the_program(cluster) -> None:
    cluster.run(totals())
    cluster.admin.delete_topic("test-program-manifest")
    with pytest.raises(StateMismatch, match="--rebuild"):
        cluster.run(totals(cents=sum("cents")))
    cluster.run(totals())
    with pytest.raises(StateMismatch, match="step 'totals': column cents is new"):
        cluster.run(totals(cents=sum("cents")))


def test_no_version_starts_after_an_interrupted_rebuild_until_one_finishes(cluster, monkeypatch) -> None:
    def crash(storage, *_) -> None:
        storage._send().commit()
        raise SystemExit

    cluster.run(totals())
    before = cluster.output("n")
    with monkeypatch.context() as patch:
        patch.setattr(ClusterStorage, "finish", crash)
        with pytest.raises(SystemExit):
            cluster.run(totals(100), OnEdit.REBUILD)
    with pytest.raises(StateMismatch, match="its rebuild has not finished"):
        cluster.run(totals(), OnEdit.KEEP_STATE)
    cluster.put(e=("x", 1000))
    cluster.run(totals(100), OnEdit.REBUILD)
    assert cluster.output("n") == [*before, ("y", None), ("x", 1), ("x", 2)]


def test_a_rebuild_runs_beside_the_old_version_and_takes_over_when_that_stops(cluster, caplog) -> None:
    caplog.set_level(logging.INFO, "moldau.streams.progress")
    impatient = replace(cluster.connection, settings={**cluster.connection.settings, "moldau.rebuild.wait.ms": "0"})
    stopping = ShutdownFlag()
    with ThreadPoolExecutor() as pool:
        try:
            old = pool.submit(StreamWorker(totals().plan(), cluster.connection, stopping).run)
            wait_until(lambda: dict(cluster.output("n")) == {"x": 2, "y": 1, "z": 1})
            with pytest.raises(ProgramIsRunning):
                replace(cluster, connection=impatient).run(totals(100), OnEdit.REBUILD)
            caplog.clear()
            new = pool.submit(cluster.run, totals(100), OnEdit.REBUILD)
            wait_until(lambda: "the rebuild waits" in caplog.text)
            cluster.put(e=("x", 1000))
            wait_until(lambda: dict(cluster.output("n")) == {"x": 3, "y": 1, "z": 1})
        finally:
            stopping.request()
        old.result(), new.result()
    assert cluster.output("n")[-3:] == [("x", 3), ("y", None), ("x", 2)]
    assert "continuing from its checkpoint" in caplog.text


@pytest.mark.parametrize("is_recorded", [True, False])
def test_only_the_keys_of_the_programs_own_producers_are_deleted(cluster, is_recorded, monkeypatch) -> None:
    monkeypatch.setattr(ManifestTopic, "listed_producers", lambda _: set())
    cluster.run(totals())
    cluster.admin.delete_topic("test-totals-changelog" if is_recorded else "test-program-manifest")
    cluster.admin.delete_topic("test-totals-repartition")
    producer = cluster.connection.producer({"transactional.id": "other"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce("out", '{"n": 7}', "other")
    producer.commit_transaction(30)
    cluster.run(totals(100), OnEdit.REBUILD)
    assert dict(cluster.output("n")) == {"x": 1, "y": None, "z": 1, "other": 7}


def test_records_on_their_way_get_their_results_once(cluster) -> None:
    def unique(hours: int, broken: int) -> App:
        app = App("test")
        first = app.stream("in", value=Account).deduplicate(within=timedelta(hours=hours))
        first.filter(lambda account: 1 / (account.cents - broken)).to("out")
        return app

    cluster.run(unique(1, 7))
    cluster.put(e=("x", 7), a=("x", 8))
    with pytest.raises(TaskFailed):
        cluster.run(unique(1, 7))
    cluster.run(unique(2, 0), OnEdit.REBUILD)
    assert sorted(cluster.output("cents")) == [("a", 10), ("b", 200), ("c", 20), ("d", 300), ("e", 7)]


def test_the_advised_command_works_also_after_a_kill(cluster, tmp_path, monkeypatch, capsys) -> None:
    for tuning in ("keep_freed_memory", "reduce_gc_frequency"):  # they would outlast the test
        monkeypatch.setattr(f"moldau.streams.runtime.process.{tuning}", lambda: None)
    monkeypatch.syspath_prepend(tmp_path)
    cluster.run(large(0))
    (tmp_path / "edited_job.py").write_text(
        "import msgspec\nfrom moldau.streams import App, col, sum\n"
        "class Row(msgspec.Struct):\n    bank: str\n    cents: int\n"
        "app = App('test')\nrows = app.table('in', value=Row).filter(col('cents') > 100)\n"
        "rows.group_by('bank').aggregate('large', cents=sum('cents')).to('out')\n"
    )
    target = ["edited_job:app", "-b", cluster.connection.bootstrap]
    run(["streams", "diff", *target])
    rows = [line.split()[:2] for line in capsys.readouterr().out.splitlines()]
    assert rows[1:3] == [["in-table", "keep"], ["large", "rebuild"]]
    assert run(["streams", "run", *target, "--once", "--http", ""]) != 0
    advised = shlex.split(capsys.readouterr().err.split("`")[1])
    with subprocess.Popen([sys.executable, "-m", *advised], stderr=subprocess.PIPE, cwd=tmp_path) as process:
        assert any(b"storing the new state" in line for line in process.stderr)
        process.kill()
    assert run(advised[1:]) == 0
    assert dict(cluster.output("cents")) == {"x": 200, "y": None, "z": 300}


def test_a_recreated_input_or_lost_offsets_stop_the_program(cluster, caplog, monkeypatch) -> None:
    monkeypatch.setattr("moldau.streams.engine.handover.Handover.local", lambda *_: set())
    cluster.run(large(0))
    cluster.admin.delete_group("test")
    with pytest.raises(StateMismatch, match="group test has lost its offsets"):
        cluster.run(large(0), OnEdit.REBUILD)
    cluster.run(large(0), OnEdit.KEEP_STATE)
    assert "-repartition will be read again" in caplog.text
    cluster.admin.delete_topic("in")
    make_topic(cluster.connection.bootstrap, "in", 2)
    with pytest.raises(StateMismatch, match="topic in, which was deleted and created again"):
        cluster.run(large(0))
    cluster.put(e=("w", 1000))
    cluster.run(large(0), OnEdit.KEEP_STATE)
    assert cluster.output("cents")[-1] == ("w", 1000)


def test_after_a_recreated_input_only_commands_that_work_are_advised(cluster) -> None:
    cluster.run(totals())
    cluster.admin.delete_topic("in")
    make_topic(cluster.connection.bootstrap, "in", 2)
    for mode in OnEdit.KEEP_STATE, OnEdit.REBUILD, OnEdit.STOP:
        with pytest.raises(StateMismatch, match=r"created again.*streams reset") as stop:
            cluster.run(totals(), mode)
        assert "streams run" not in str(stop.value)


@pytest.mark.parametrize("partitions", [2, *only_in_prove(1)])
def test_a_view_keeps_the_partitions_of_its_input_if_it_has_as_many(cluster, partitions) -> None:
    producer = cluster.connection.producer({})
    app = App("test")
    for partition in 0, 1:
        producer.produce("in", "{}", "same", partition)
    assert producer.flush(30) == 0
    app.sql(f"""CREATE TABLE t (cents INT) WITH (topic = 'in');
        CREATE MATERIALIZED VIEW v WITH (partitions = {partitions}) AS FROM t WHERE cents IS NULL""")
    cluster.run(app)
    with BulkReader(cluster.connection) as reader:
        assert sorted(partition for partition, _ in reader.whole_topic("v", 60)) == [0, partitions - 1]


def test_a_rebuild_fills_a_recreated_output(cluster) -> None:
    cluster.run(large(100))
    cluster.admin.delete_topic("out")
    make_topic(cluster.connection.bootstrap, "out", 1)
    cluster.run(large(100), OnEdit.REBUILD)
    assert cluster.output("cents") == [("x", 200), ("z", 300)]


def test_a_step_that_moves_across_a_lookup_applies_once_to_records_on_their_way(cluster) -> None:
    def doubled(*, before: bool) -> App:
        app = App("test")
        moves = app.stream("in", value=Account).select(n=col("cents") * (1 + before))
        joined = moves.join(app.table("in", value=Account)).filter(lambda _: 1 / (1 - before))
        joined.select(n=col("n") * (2 - before)).to("out")
        return app

    with pytest.raises(TaskFailed):
        cluster.run(doubled(before=True))
    cluster.run(doubled(before=False), OnEdit.REBUILD)
    assert sorted(cluster.output("n")) == [("a", 20), ("b", 400), ("c", 40), ("d", 600)]


def test_a_created_output_is_filled_when_it_is_new_or_was_deleted(cluster, caplog) -> None:
    def program(least: int | None) -> App:
        app = App("test")
        accounts = app.stream("in", value=Account)
        accounts.to("copy")
        if least is not None:
            accounts.filter(col("cents") > least).to("out", create=True)
        return app

    cluster.run(program(None))
    with pytest.raises(StateMismatch, match="output 'out': it is new"):
        cluster.run(program(0))
    cluster.run(program(0), OnEdit.WATCH)
    assert len(cluster.output("cents")) == 4
    cluster.admin.delete_topic("out")
    cluster.put(e=("x", 1000))
    cluster.run(program(100))
    assert "--rebuild writes the rows again" in caplog.text
    cluster.run(program(100), OnEdit.REBUILD)
    assert sorted(cluster.output("cents")) == [("b", 200), ("d", 300), ("e", 1000)]


def test_stored_results_of_functions_are_dropped_after_a_release_that_ignores_them(cluster, monkeypatch) -> None:
    app = App("test")
    accounts = app.table("in", value=Account).filter(lambda account: account.cents > 100)
    accounts.group_all().aggregate("large", cents=sum("cents")).to("out")
    cluster.run(app)
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(ExecutionPlan, "_sent_plans", lambda _: {})
        earlier_release.setattr(ClusterStorage, "save", lambda *_: None)
        cluster.put(b=("x", 150))
        cluster.run(app)
    cluster.put(b=("x", 1))
    cluster.run(app)
    assert cluster.output("cents")[-1] == ("all", 300)


def test_a_rebuild_can_be_planned_before_its_new_output_exists(cluster) -> None:
    app = App("test")
    app.sql("""CREATE TABLE t (bank TEXT) WITH (topic = 'in'); CREATE MATERIALIZED VIEW v AS
        SELECT bank, window_start, count(*) AS n FROM tumble(t, _timestamp, INTERVAL '1 minute') GROUP BY ALL""")
    assert planned_partitions(cluster.admin, app.plan(), ()).items() >= {"in": 2, "v": 1}.items()
    assert not cluster.admin.has_topic("v")
