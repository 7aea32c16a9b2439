"""Sinks of a tiered topic, during an outage and after a restore."""

import json
import sqlite3
from contextlib import closing

import pytest

from moldau.client.config import Connection
from moldau.connect.records import TopicPartition
from moldau.connect.runtime.sink import remote_wait
from moldau.connect.runtime.tasks import TaskState
from tests.support.apps.connect_rig import ConnectRig
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.cli.commands import Commands
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import PATIENCE_S, TIERED, TieredTopic, tiered_settings

pytestmark = pytest.mark.slow

COUNT = 50


@pytest.fixture
def broker(tmp_path):
    """All records of its topic `lines` are remote, and end with a transaction's marker."""
    with ThreadedBroker(tmp_path / "node", tiered_settings(tmp_path / "archive")) as broker:
        make_topic(broker.bootstrap, "lines", configs=TIERED)
        topic = TieredTopic(broker.bootstrap, "lines")
        producer = topic.producer(**{"transactional.id": "writer"})
        producer.init_transactions(PATIENCE_S)
        producer.begin_transaction()
        for number in range(COUNT):
            producer.produce("lines", json.dumps({"number": number}))
        producer.commit_transaction(PATIENCE_S)
        topic.wait_remote(COUNT + 1)
        yield broker


def rig_of(broker, directory):
    return ConnectRig(directory, Connection.build(broker.bootstrap, ""))


def test_a_sink_says_that_it_waits_for_remote_storage(broker, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(remote_wait, "SILENCE_S", 0.2)
    checks = []
    check = remote_wait.RemoteWait._remote
    monkeypatch.setattr(remote_wait.RemoteWait, "_remote", lambda *given: checks.append(check(*given)) or checks[-1])
    rig = rig_of(broker, tmp_path)
    folder = tmp_path / "archive"
    away = folder.rename(tmp_path / "away")
    folder.write_text("not a folder")
    with rig.worker() as worker:
        (task,) = worker.create(rig.sink()).tasks
        wait_until(lambda: "waiting for remote storage: the next records of lines-0" in task.trace)
        assert "waiting for remote storage" in caplog.text
        folder.unlink()
        away.rename(folder)
        wait_until(lambda: task.records == COUNT)
        checks.clear()
        wait_until(lambda: len(checks) >= 3)
        assert (checks[-1], task.trace) == ([], "")


def test_a_silent_partition_whose_remote_records_arrive_is_not_reported(broker):
    wait = remote_wait.RemoteWait(Connection.build(broker.bootstrap, ""), None)
    wait_until(lambda: wait._unreadable({TopicPartition("lines", 0): 0}) == [])


def test_a_sql_sink_stops_for_a_restored_topic_until_its_offsets_are_set(broker, tmp_path, capsys):
    path = tmp_path / "lines.db"
    sink = {"name": "db", "connector.class": "JdbcSink", "topics": "lines", "auto.create": "true"}
    sink["connection.url"] = f"jdbc:sqlite:{path}"

    def numbers():
        with closing(sqlite3.connect(path)) as database:
            return [number for (number,) in database.execute("SELECT number FROM lines ORDER BY 1")]

    rig_of(broker, tmp_path).once(sink)
    broker.stop()
    with ThreadedBroker(tmp_path / "new", tiered_settings(tmp_path / "archive")) as new:
        Commands(new.bootstrap, capsys)(f"remote restore lines -X moldau.remote.storage.url=file://{tmp_path}/archive")
        rig = rig_of(new, tmp_path)
        rig.produce(json.dumps({"number": COUNT}).encode())
        trace = rig.once(sink).trace
        assert f"restored from remote storage, and db has already written partition 0 up to offset {COUNT}" in trace
        assert numbers() == list(range(COUNT))
        with rig.worker() as worker:
            worker.create(sink, TaskState.STOPPED)
            worker.change_offsets("db", [({"kafka_topic": "lines", "kafka_partition": 0}, {"kafka_offset": COUNT})])
        rig.once(sink)
    assert numbers() == list(range(COUNT + 1))
