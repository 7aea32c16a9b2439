"""A worker without a cluster remembers the topics of its connectors."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from moldau.client.config import Connection
from moldau.connect.runtime.active_topics import ActiveTopicsFile
from moldau.connect.runtime.connector_file import ConnectorFile
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import QUICK
from tests.support.brokers.in_process import InProcessBroker
from tests.support.waiting import wait_until


def test_topics_outlast_a_restart_until_they_are_reset_or_their_connector_is_deleted(tmp_path: Path) -> None:
    (tmp_path / "boats.log").write_text("one\n")
    source = {"connector.class": "FileStreamSource", "file": str(tmp_path / "boats.log"), "topic": "boats"}
    names = ("kept", "reset", "deleted")
    with InProcessBroker(tmp_path / "data") as broker:

        def started(state: TaskState) -> ConnectWorker:
            connection = Connection.build(f"127.0.0.1:{broker.port}", "")
            worker = ConnectWorker(WorkerSettings(QUICK), connection, file=ConnectorFile(tmp_path / "connectors", {}))
            for name in names:
                worker.create({**source, "name": name}, state)
            return worker

        with closing(started(TaskState.RUNNING)) as first:
            wait_until(lambda: all(first.get(name).topics for name in names), "the records")
        with closing(started(TaskState.STOPPED)) as second:
            assert [second.get(name).topics for name in names] == [{"boats"}] * 3
            second.forget_topics("reset")
            second.delete("deleted")
        with closing(started(TaskState.STOPPED)) as third:
            assert [third.get(name).topics for name in names] == [{"boats"}, set(), set()]


def test_the_stored_format_opens_and_a_damaged_file_is_empty(tmp_path: Path) -> None:
    (tmp_path / "whole.topics").write_text('{"version":1,"topics":{"lines":["boats"]}}')
    (tmp_path / "damaged.topics").write_text('{"version":1,"topi')
    assert ActiveTopicsFile(tmp_path / "whole").of("lines") == {"boats"}
    assert ActiveTopicsFile(tmp_path / "damaged").of("lines") == set()
