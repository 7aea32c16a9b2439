"""A program that keeps running while its node goes back to an earlier state."""

from __future__ import annotations

import json
import shutil
import threading
from pathlib import Path

import msgspec
import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.console.forms import produce_form
from moldau.streams import App, count
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.support.apps.connect_cluster import committed_values
from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.group_members import wait_until

pytestmark = pytest.mark.slow


class Visit(msgspec.Struct):
    page: str


def test_a_running_program_drops_state_that_includes_lost_records(tmp_path: Path) -> None:
    app = App("counts")
    app.stream("in", value=Visit).group_by("page").aggregate("visits", n=count()).to("out")
    settings = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}
    stopping = ShutdownFlag()

    def visit(times: int) -> None:
        for _ in range(times):
            produce_form.send(connection, "in", None, b'{"page": "a"}', [])

    def counts() -> list[int]:
        return [json.loads(value)["n"] for value in committed_values(connection, "out")]

    with InProcessBroker(tmp_path / "data", settings) as broker:
        settings["listeners"] = f"PLAINTEXT://127.0.0.1:{broker.port}"
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        for topic in ("in", "out"):
            Admin(connection).create_topic(topic, 1, 1, {})
        worker = StreamWorker(app.plan(), connection, stopping, once=False)
        running = threading.Thread(target=worker.run, daemon=True)
        running.start()
        wait_until("it runs", lambda: worker.session is not None and worker.session.has_run)
        shutil.copytree(tmp_path / "data", tmp_path / "backup")
        visit(3)
        wait_until("they are counted", lambda: 3 in counts())
        first_session = worker.session
    with InProcessBroker(tmp_path / "backup", settings):
        try:
            wait_until("it notices", lambda: worker.session is not first_session)
            visit(1)
            wait_until("it is counted", counts)
            assert counts() == [1]
        finally:
            stopping.request()
            running.join()
