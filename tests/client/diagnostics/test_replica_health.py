"""Damage and compacted topics, as a real broker reports them."""

from __future__ import annotations

from pathlib import Path

from moldau.cli.diagnostics.doctor_cluster import damage
from moldau.cli.diagnostics.doctor_findings import CheckStatus
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.replica_health import DamagedReplica, compacted_topics, damaged_replicas
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port


def test_a_broker_reports_its_damaged_replicas(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        admin = Admin(connection)
        admin.create_topic("table", 1, 1, {"cleanup.policy": "compact,delete"})
        admin.create_topic("events", 1, 1, {})
        assert compacted_topics(connection, ["table", "events", "unknown"]) == {"table"}
        assert damaged_replicas(connection) == []
    (directory,) = (path.parent / "events-0" for path in tmp_path.rglob("meta.properties"))
    directory.mkdir(exist_ok=True)
    (directory / "moldau-damaged").write_text("gap 5 10 offsets 5 to 9 are missing\n")
    with InProcessBroker(tmp_path) as broker:
        found = damaged_replicas(Connection.build(f"127.0.0.1:{broker.port}", ""))
    assert found == [DamagedReplica(1, "events", 0, "offsets 5 to 9 are missing")]
    assert [each.status for each in damage(found)] == [CheckStatus.FAIL]


def test_an_unreachable_cluster_reports_nothing() -> None:
    with refusing_port() as port:
        connection = Connection.build(f"127.0.0.1:{port}", "", timeout_s=1.0)
        assert damaged_replicas(connection) == []
        assert compacted_topics(connection, ["table"]) == set()
