"""A worker whose `config.storage.topic` used to be ignored keeps running the connectors of its files."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect.cluster.admission import reason_to_stay_alone
from moldau.connect.cluster.config_state import TaskId, assignment_record, connector_record
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError
from tests.connect.cluster.test_herder import member, write
from tests.support.apps.connect_cluster import CLUSTER, WorkerProcess
from tests.support.apps.connect_rig import ConnectRig
from tests.support.registry.memory_registry import joined_as
from tests.support.security.limited_user import advised, team_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SETTINGS = WorkerSettings(CLUSTER)


def test_a_worker_without_the_rights_of_a_cluster_stays_alone_until_it_has_them(tmp_path: Path) -> None:
    with team_in(tmp_path / "data") as team:
        assert reason_to_stay_alone(SETTINGS, team.bob, []) == "", "without connectors, only a cluster is of use"
        rights = advised(reason_to_stay_alone(SETTINGS, team.bob, ["lines"]))
        assert "read on group team" in rights
        team.allow(*rights)
        assert reason_to_stay_alone(SETTINGS, team.bob, ["lines"]) == ""


def test_a_connector_left_by_kafka_connect_keeps_it_alone_but_one_of_our_clusters_does_not(rig: ConnectRig) -> None:
    Admin(rig.connection).create_topic("team-configs", 1, 1, {"cleanup.policy": "compact"})
    write(rig, "team-configs", *connector_record("lines", {"connector.class": "org.example.Source"}))
    assert reason_to_stay_alone(SETTINGS, rig.connection, ["other"]) == ""
    assert "another connector named lines" in reason_to_stay_alone(SETTINGS, rig.connection, ["lines"])
    write(rig, "team-configs", *assignment_record({TaskId("lines", 0): "a worker"}, "team"))
    assert reason_to_stay_alone(SETTINGS, rig.connection, ["lines"]) == ""


def test_a_running_kafka_connect_keeps_it_out_of_the_cluster(rig: ConnectRig) -> None:
    running = "Kafka Connect is running in group team"
    with joined_as(rig.connection, "team", "connect"):
        assert running in reason_to_stay_alone(SETTINGS, rig.connection, ["lines"])
        write(rig, "team-configs", *connector_record("lines", {"connector.class": "org.example.Source"}))
        assert reason_to_stay_alone(SETTINGS, rig.connection, ["lines"]) == "", "alone, it would duplicate records"
        with pytest.raises(ConfigError, match=running), member(rig.connection):
            pass


def test_a_config_topic_that_cannot_be_created_keeps_it_alone(rig: ConnectRig) -> None:
    settings = WorkerSettings(CLUSTER | {"config.storage.replication.factor": "3"})
    assert "replication" in reason_to_stay_alone(settings, rig.connection, ["lines"]).lower()


def test_a_worker_whose_config_topic_cannot_be_created_runs_its_connectors_and_warns(
    rig: ConnectRig, tmp_path: Path
) -> None:
    rig.grow(2)
    settings = CLUSTER | {"config.storage.replication.factor": "3", "moldau.connectors.file": "none"}
    with WorkerProcess(tmp_path, rig.connection.bootstrap, settings, [rig.source()]) as worker:
        worker.await_ready()
        wait_until(lambda: len(rig.values()) == 2, "the lines arrive")
        worker.stop()
    assert "this worker runs alone" in worker.log.read_text()
