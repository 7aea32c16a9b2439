"""Outputs with `create=True`."""

from datetime import timedelta

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.streams import App
from moldau.streams.runtime.internal_topics import require_inputs
from moldau.streams.runtime.output_topics import prepare_outputs
from tests.support.brokers.in_process import InProcessBroker
from tests.support.wire.topic_admin import make_topic


def plan(table_topic, stream_topic, retention=None):
    app = App("shop")
    app.table("items").to(table_topic, create=True)
    app.stream(table_topic).to(stream_topic, create=True, partitions=2, retention=retention)
    return app.plan()


@pytest.mark.slow
def test_outputs_are_created_and_a_policy_that_loses_results_is_rejected(tmp_path, caplog):
    with InProcessBroker(tmp_path) as broker:
        address = f"127.0.0.1:{broker.port}"
        make_topic(address, "items", 3)
        cluster = Admin(Connection.build(address, ""))
        for _ in range(2):
            require_inputs(cluster, plan("rows", "events"))
            prepare_outputs(cluster, plan("rows", "events"))
        assert cluster.partition_counts(["rows", "events"]) == {"rows": 3, "events": 2}
        assert "retention.ms" not in caplog.text
        prepare_outputs(cluster, plan("rows", "events", timedelta(seconds=5)))
        assert "topic events has retention.ms=-1" in caplog.text
        with pytest.raises(ConfigError, match=r"topic alter events --set cleanup\.policy=compact"):
            prepare_outputs(cluster, plan("events", "other"))
        with pytest.raises(ConfigError, match=r"topic alter rows --set cleanup\.policy=delete"):
            prepare_outputs(cluster, plan("other", "rows"))
