"""Which rights a task asks for, and for which login."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from confluent_kafka import KafkaException

from moldau.client.config import Connection
from moldau.connect.runtime import acls
from moldau.connect.runtime.worker import ConnectWorker
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import QUICK, ConnectRig
from tests.support.security.limited_user import advised, team_in
from tests.support.waiting import wait_until


def test_a_connector_with_its_own_login_is_checked_with_that(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def record(connection: Connection, wanted: list[object]) -> None:
        asked.extend(f"{connection.settings['sasl.username']}: {right}" for right in wanted)

    monkeypatch.setattr(acls, "require_permissions", record)
    worker = Connection("localhost:9092", {"sasl.username": "worker"})
    config: Any = SimpleNamespace(given={"topic": "t"}, client={"sasl.username": "red"})
    acls.require_source_rights(worker, config, "offsets", "id")
    acls.require_sink_rights(worker, config, "g", ["t"])
    assert asked == [
        "worker: read,create,describe-configs on topic offsets",
        "red: write on topic offsets",
        "red: write on transactional-id id",
        "red: write on topic t",
        "red: read on group g",
        "red: read on topic t",
    ]


def test_a_source_is_told_about_the_shared_topic_and_needs_only_what_it_uses(tmp_path: Path) -> None:
    config: Any = SimpleNamespace(given={"connector.class": "mqtt:Source", "topic": "sensors"}, client={})
    with team_in(tmp_path) as team:
        with pytest.raises(KafkaException, match=r"If teams share this cluster, set group\.id"):
            acls.require_source_rights(team.bob, config, "connect-offsets", None)
        team.create("connect-offsets")
        team.allow("read,describe-configs on topic connect-offsets")
        acls.require_source_rights(team.bob, config, "connect-offsets", None)
        config.given["connector.class"] = "FileStreamSource"
        with pytest.raises(KafkaException) as denied:
            acls.require_source_rights(team.bob, config, "connect-offsets", None)
        assert advised(denied.value) == ["write on topic connect-offsets", "write on topic sensors"]


def test_a_denied_dead_letter_topic_is_named(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with team_in(tmp_path / "data") as team:
        team.create("lines", "bad")
        team.allow("read on topic lines", "read on group connect-out", "describe on topic bad")
        team.produce("lines", b"no JSON")
        rig = ConnectRig(tmp_path, team.bob)
        with rig.worker() as worker:
            worker.create(rig.sink(**{"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "bad"}))
            wait_until(lambda: "Authorization failed: requires write on topic bad" in caplog.text)
        assert "Starting without write on topic bad" in caplog.text
        assert advised(caplog.text) == ["write on topic bad"]


def test_once_does_not_try_again_without_rights(tmp_path: Path) -> None:
    with team_in(tmp_path / "data") as team:
        worker = ConnectWorker(WorkerSettings(QUICK), team.bob, once=True)
        (task,) = worker.create(ConnectRig(tmp_path, team.bob).source()).tasks
        wait_until(lambda: not task.alive)
        worker.close()
    assert "write on topic lines" in advised(task.failure)
    assert task.restarts == 0
