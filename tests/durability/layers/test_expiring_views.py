"""A view with a condition on now() retracts each row exactly once, although its process is killed."""

import json
import subprocess
import time
from contextlib import contextmanager

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from tests.support.apps.connect_cluster import committed_records
from tests.support.apps.shop_processes import BROKER
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.process import clean_environment
from tests.support.cli.projects import MOLDAU
from tests.support.clients.producing import produce
from tests.support.waiting import wait_until

SCRIPT = """
CREATE TABLE offers (cents INT, ends TIMESTAMPTZ);
CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n, sum(cents) AS cents FROM offers WHERE ends > now();
"""


@pytest.mark.external
def test_rows_expire_once_after_another_process_takes_over(tmp_path):
    @contextmanager
    def running(state):
        options = ["-b", connection.bootstrap, "-X", f"state.dir={state}", "-X", "session.timeout.ms=6000"]
        command = [*MOLDAU, "streams", "run", "shop.sql", *options]
        with subprocess.Popen(command, env=clean_environment(), cwd=tmp_path) as process:
            try:
                yield
            finally:
                process.kill()

    def offer(*offers):
        now_ms = time.time_ns() // 1_000_000
        produce(connection, "offers", [json.dumps({"cents": cents, "ends": now_ms + ms}) for cents, ms in offers])

    def totals():
        return [json.loads(value) for _, value in committed_records(connection, "total") if value]

    (tmp_path / "shop.sql").write_text(SCRIPT)
    with InProcessBroker(tmp_path / "data", BROKER) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        Admin(connection).create_topic("offers", 2, 1, {})
        Admin(connection).create_topic("total", 1, 1, {"cleanup.policy": "compact"})
        with running("first"):
            wait_until(totals)
            offer(*((ms, ms) for ms in range(0, 12_000, 100)), (7, 86_400_000))
            wait_until(lambda: (totals()[-1]["cents"] or 0) % 100 == 7)
        with running("second"):
            offer((5, 86_400_000))
            wait_until(lambda: totals()[-1] == {"n": 2, "cents": 12}, state=totals)
