"""The warning about a table's output that has gained partitions."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.streams import App
from moldau.streams.runtime.output_partitions import OutputPartitionWatch
from tests.streams.brokers import small_broker
from tests.streams.runtime.test_start_offsets import Cluster
from tests.support.wire.topic_admin import make_topic


def test_a_topic_that_grows_while_the_program_runs_is_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    counts = iter([1, 3, 3])
    watch = OutputPartitionWatch(["out"], lambda _: {"out": next(counts)}, lambda *_: True)
    for now_s, warnings in ((0, 0), (1, 0), (100, 1), (200, 1)):
        watch.check(now_s)
        assert caplog.text.count("out has gained partitions") == warnings


@pytest.mark.slow
def test_a_start_reports_only_the_table_whose_keys_have_moved(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    app = App("test")
    rows = app.table("in")
    rows.to("grown")
    rows.to("unchanged")
    app.stream("in").to("events")
    with small_broker(tmp_path / "broker") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        cluster = Cluster(connection, Admin(connection))
        cluster.create("in", *range(1, 20))
        for topic in ("grown", "unchanged", "events"):
            make_topic(connection.bootstrap, topic, 2)
        cluster.run_once(app)
        for topic in ("grown", "events"):
            cluster.admin.add_partitions(topic, 3, validate_only=False)
        cluster.run_once(app)
    assert [message.split()[0] for message in caplog.messages if "has gained partitions" in message] == ["grown"]
