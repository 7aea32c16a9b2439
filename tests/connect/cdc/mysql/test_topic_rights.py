"""A connector that may not write one of its topics says so, and leaves the database alone until it may."""

import logging

import pytest

from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import QUICK
from tests.support.security.limited_user import advised, team_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external


def test_a_denied_schema_topic_fails_the_task_until_the_right_is_granted(mariadb_capture, tmp_path, caplog):
    caplog.set_level(logging.INFO, "moldau.connect")
    mariadb_capture.sql("CREATE TABLE t (id int PRIMARY KEY) SELECT 1 AS id")
    config = {**mariadb_capture.settings, "connector.class": "MariaDbConnector", "include.schema.changes": "true"}
    with team_in(tmp_path) as team:
        team.allow(*(f"all on topic prefixed {prefix}" for prefix in ("db.", "connect", "__moldau")))
        team.allow("all on transactional-id '*'")
        worker = ConnectWorker(WorkerSettings(QUICK), team.bob)
        try:
            (task,) = worker.create({**config, "name": "shop"}).tasks
            wait_until(lambda: advised(task.trace), state=lambda: task.trace)
            caplog.clear()
            restarts = task.restarts
            wait_until(lambda: task.restarts > restarts + 1)
            assert "snapshot" not in caplog.text
            assert task.state is TaskState.FAILED
            assert task.trace.startswith("Authorization failed: requires write,create on topic db.")
            assert "include.schema.changes=false" in task.trace
            team.allow(*advised(task.trace))
            wait_until(lambda: task.records)
        finally:
            worker.close()
