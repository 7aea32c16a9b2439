"""Real connectors are blocked by causes outside of the worker, and recover when the cause has gone."""

from __future__ import annotations

from contextlib import closing, contextmanager

import pytest

from moldau.client.admin import tenants
from moldau.client.config import Connection
from moldau.client.pipeline.model import Health
from moldau.client.pipeline.monitor import PipelineMonitor
from moldau.connect.runtime import tasks, views
from moldau.connect.runtime.api.rest import RestApi
from moldau.worker.rest_server import RestServer
from tests.support.apps.connect_rig import ConnectRig
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.tenants import tenant_broker
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads.tiered_topic import TIERED, TieredTopic, tiered_settings

pytestmark = pytest.mark.slow


@contextmanager
def watched(rig, config):
    """Run a connector, and yield a function that waits until it has a health and meets a condition."""

    def node():
        return next(node for node in monitor.sample().nodes if node.health)

    def becomes(state, condition):
        wait_until(lambda: (seen := node()).health.state is state and condition(seen), state, state=node)

    with rig.worker() as worker, closing(RestServer("127.0.0.1", 0, RestApi(worker, lambda: "").routes())) as server:
        server.start()
        worker.create(config)
        with closing(PipelineMonitor(rig.connection, server.address, health_timeout_ms=500, timeout_s=30)) as monitor:
            yield becomes


def test_a_source_is_blocked_while_its_tenants_storage_is_full(tmp_path, monkeypatch):
    monkeypatch.setattr(views, "_STALLED_S", 0)
    with tenant_broker(tmp_path / "node", names=("red",)) as site:
        rig = ConnectRig(tmp_path, site.connection("red/admin"))
        rig.grow(1)
        with watched(rig, rig.source()) as becomes:
            becomes(Health.OK, lambda node: node.records == 1)
            tenants.alter_tenant(site.root, "red", {"max.storage.bytes": "1"}, [])
            wait_until(lambda: int(tenants.describe_tenant(site.root, "red").usage["storage.bytes"]) > 1)
            rig.grow(1)
            becomes(Health.BLOCKED, lambda node: "max.storage.bytes" in str(node.errors))
            tenants.alter_tenant(site.root, "red", {}, ["max.storage.bytes"])
            becomes(Health.OK, lambda node: node.records == 2)


def test_a_sink_is_blocked_while_a_remote_object_is_unreadable(tmp_path):
    archive = tmp_path / "archive"
    with ThreadedBroker(tmp_path / "node", tiered_settings(archive)) as broker:
        make_topic(broker.bootstrap, "lines", configs=TIERED)
        rig = ConnectRig(tmp_path, Connection.build(broker.bootstrap, ""))
        rig.produce(b"1")
        rig.produce(b"2")
        TieredTopic(broker.bootstrap, "lines").wait_remote(2)
        away = archive.rename(tmp_path / "away")
        archive.write_text("not a folder")
        with watched(rig, rig.sink()) as becomes:
            becomes(
                Health.BLOCKED, lambda node: node.state == "running" and "offset 0 of lines-0" in node.health.reason
            )
            archive.unlink()
            away.rename(archive)
            becomes(Health.OK, lambda node: node.records == 2)


def test_a_file_source_is_blocked_while_its_file_is_unreadable(tmp_path, monkeypatch):
    monkeypatch.setattr(tasks, "_UNREADABLE_GRACE_S", 0)
    path = tmp_path / "app.log"
    path.symlink_to(path)  # root could read a file without permissions
    config = {"name": "logs", "connector.class": "FileStreamSource", "file": str(path), "topic": "lines"}
    with (
        ThreadedBroker(tmp_path / "node") as broker,
        watched(ConnectRig(tmp_path, Connection.build(broker.bootstrap, "")), config) as becomes,
    ):
        becomes(Health.BLOCKED, lambda node: "app.log is not read" in str(node.errors))
        path.unlink()
        path.write_text("a line\n")
        becomes(Health.OK, lambda node: node.records == 1)
