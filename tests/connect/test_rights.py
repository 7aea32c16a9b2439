"""Which rights a task asks for, and for which login."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.connect import rights


def test_a_connector_with_its_own_login_is_checked_with_that(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def record(connection: Connection, wanted: list[object]) -> None:
        asked.extend(f"{connection.settings['sasl.username']}: {right}" for right in wanted)

    monkeypatch.setattr(rights, "require_rights", record)
    worker = Connection("localhost:9092", {"sasl.username": "worker"})
    config: Any = SimpleNamespace(given={"topic": "t"}, client={"sasl.username": "red"})
    rights.require_source_rights(worker, config, "offsets", "id")
    rights.require_sink_rights(worker, config, "g", ["t"])
    assert asked == [
        "worker: read,create,describe-configs on topic offsets",
        "red: write on topic offsets",
        "red: write on transactional-id id",
        "red: write on topic t",
        "red: read on group g",
        "red: read on topic t",
    ]
