"""Changes carried out on a broker."""

from __future__ import annotations

import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectorStatus
from moldau.client.declarative.applier import Applier
from moldau.client.declarative.current_state import current_state
from moldau.client.declarative.items import (
    KINDS,
    InvalidDeclaration,
    ItemKey,
    ItemValue,
    PasswordSource,
    PlanRejected,
    TopicSize,
)
from moldau.client.declarative.ledger import Ledger
from moldau.client.declarative.password_sources import password
from moldau.client.declarative.planner import plan


class Connect:
    """A worker's REST API, in memory."""

    def __init__(self) -> None:
        self.held: dict[str, Mapping[str, str]] = {}

    def connectors(self) -> list[ConnectorStatus]:
        return [
            ConnectorStatus(name, kind="source", state="RUNNING", worker="", tasks=(), config=config)
            for name, config in self.held.items()
        ]

    def change(self, name: str, config: Mapping[str, str]) -> None:
        self.held[name] = config

    def delete(self, name: str) -> None:
        del self.held[name]


def test_apply_reaches_the_declared_state_and_prune_undoes_it(connection: Connection, tmp_path: Path) -> None:
    cluster = Admin(connection)
    connect = Connect()
    worker: Any = connect
    ledger = Ledger(connection, cluster, "applying")
    made = tmp_path / "bob.password"
    wanted: dict[ItemKey, ItemValue] = {
        ItemKey("topic", "declared"): TopicSize(2, 1),
        ItemKey("setting", "declared", "retention.ms"): "1000",
        ItemKey("user", "bob", "SCRAM-SHA-256"): PasswordSource(made=str(made)),
        ItemKey("acl", "allow User:bob read on topic declared"): None,
        ItemKey("quota", "user=bob,client-id=<default>", "producer_byte_rate"): 1000.0,
        ItemKey("connector", "logs"): {"name": "logs", "topic": "a"},
    }

    def changed(wanted: dict[ItemKey, ItemValue], ours: list[ItemKey]) -> list[str]:
        current, _ = current_state(connection, cluster, KINDS, worker)
        found = plan(wanted, current, ours)
        assert found.problems == []
        applier = Applier(connection, cluster, ledger, worker)
        applier.check(found.changes)
        heard: list[str] = []
        applier.apply(found.changes, lambda change: heard.append(f"{change.sign}{change.key.kind}"))
        return heard

    assert changed(wanted, []) == ["+topic", "+setting", "+user", "+acl", "+quota", "+connector"]
    assert changed(wanted, []) == []
    assert stat.S_IMODE(made.stat().st_mode) == 0o600
    ledger.load()
    assert ledger.made.keys() == wanted.keys()
    wanted[ItemKey("topic", "declared")] = TopicSize(3)
    del wanted[ItemKey("setting", "declared", "retention.ms")]
    assert changed(wanted, list(ledger.made)) == ["~topic", "-setting"]
    assert len(changed({}, list(ledger.made))) == 5
    last = Ledger(connection, cluster, "applying")
    last.load()
    assert (last.made, connect.held) == ({}, {})


def test_the_broker_is_asked_before_anything_changes(connection: Connection) -> None:
    cluster = Admin(connection)
    applier = Applier(connection, cluster, Ledger(connection, cluster, "x"), None)
    wanted: dict[ItemKey, ItemValue] = {
        ItemKey("topic", "never"): TopicSize(1, 1),
        ItemKey("topic", "many"): TopicSize(1, 3),
        ItemKey("setting", "never", "retention.ms"): "soon",
    }
    with pytest.raises(PlanRejected, match=r"(?s)topic many: .*--replicas-max.*topic never: .*retention\.ms"):
        applier.check(plan(wanted, {}, []).changes)
    assert "never" not in [topic.name for topic in cluster.topics()]


def test_acls_without_an_authorizer_are_refused_before_anything_changes(shared_connection: Connection) -> None:
    cluster = Admin(shared_connection)
    applier = Applier(shared_connection, cluster, Ledger(shared_connection, cluster, "x"), None)
    wanted: dict[ItemKey, ItemValue] = {ItemKey("acl", "allow User:bob read on topic declared"): None}
    with pytest.raises(PlanRejected, match=r"no authorizer.*authorizer\.class\.name"):
        applier.check(plan(wanted, {}, []).changes)


def test_passwords_are_read_from_a_variable_or_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("BOB", "pencil")
    file = tmp_path / "password"
    file.write_text("eraser\nmore\n")
    assert password(PasswordSource(variable="BOB")) == "pencil"
    assert password(PasswordSource(file=str(file))) == password(PasswordSource(made=str(file))) == "eraser"
    assert password(PasswordSource(text="x")) == "x"
    new = PasswordSource(made=str(tmp_path / "new"))
    assert (password(new, dry=True), (tmp_path / "new").exists()) == ("", False)
    assert len(password(new)) == 32
    file.write_text("\n")
    for source, problem in (
        (PasswordSource(variable="EVE"), "password variable EVE is not set"),
        (PasswordSource(file=str(file)), "is empty"),
        (PasswordSource(file=str(tmp_path / "none")), "No such file"),
    ):
        with pytest.raises(InvalidDeclaration, match=problem):
            password(source, dry=True)
