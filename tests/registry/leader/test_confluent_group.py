"""Confluent's registries are known by the kind of their group."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.registry.leader import confluent_group
from moldau.registry.leader.confluent_group import ConfluentGroup
from tests.support.brokers.ports import refusing_port
from tests.support.registry.memory_registry import joined_as


def test_only_registry_members_make_the_group_active(connection: Connection) -> None:
    group = ConfluentGroup(connection, "theirs")
    assert not group.is_active()
    with joined_as(connection, "theirs", "consumer"):
        assert not group.is_active()
    real = ConfluentGroup(connection, "really-theirs")
    with joined_as(connection, "really-theirs", "sr"):
        assert real.is_active()
    assert not real.is_active()
    group.close()
    real.close()


def test_a_coordinator_that_is_not_ready_is_asked_again(monkeypatch: pytest.MonkeyPatch) -> None:
    answers: list[Any] = [KafkaError(ErrorCode.NOT_COORDINATOR), KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE), True]

    def answer(group: ConfluentGroup) -> bool:
        found = answers.pop(0)
        if isinstance(found, Exception):
            raise found
        return bool(found)

    monkeypatch.setattr(ConfluentGroup, "_has_members", answer)
    monkeypatch.setattr(confluent_group, "RETRY_S", 0.0)
    group = ConfluentGroup(Connection("nowhere", {}))
    assert group.is_active()
    answers.append(KafkaError(ErrorCode.GROUP_AUTHORIZATION_FAILED))
    with pytest.raises(KafkaError):
        group.is_active()


def test_a_connection_that_the_broker_closed_is_opened_again(connection: Connection) -> None:
    group = ConfluentGroup(connection, "theirs")
    assert not group.is_active()
    assert group._coordinator >= 0
    group._brokers.__exit__(None, None, None)
    assert not group.is_active()
    group.close()
    with refusing_port() as port, pytest.raises(Unreachable, match="refused"):
        ConfluentGroup(Connection(f"127.0.0.1:{port}", {}, timeout_s=0.5)).is_active()
