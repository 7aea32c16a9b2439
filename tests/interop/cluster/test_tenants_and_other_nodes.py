"""Tenants exclude Apache Kafka's nodes and those of earlier releases, and leaving works as docs/migration.md says."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from moldau.cli.main import run
from moldau.client.admin import tenants
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.tenant_deletion import delete_tenant
from moldau.client.config import Connection
from moldau.core.base.errors import KafkaError
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.interop.cluster.test_live_migration import NEW, OLD, Nodes
from tests.support import requirements
from tests.support.brokers.earlier_releases import source_of
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.quorum_status import wait_for_voters
from tests.support.brokers.threaded_broker import ThreadedBroker
from tests.support.peer import run_tool
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WITHOUT_TENANTS = "e7dcdba1"
SECURED = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}


def second_moldau_node(directory: Path, nodes: Nodes) -> MoldauBroker:
    node = Nodes(directory, to_moldau=True).by_id[NEW[0]]
    assert isinstance(node, MoldauBroker)
    node.more_listeners = [f"CONTROLLER://127.0.0.1:{nodes.ports[NEW[0]]}"]
    node.configs["controller.quorum.bootstrap.servers"] = f"127.0.0.1:{nodes.ports[OLD]}"
    return node


@pytest.mark.external
@pytest.mark.parametrize("kind", ["apache-kafka", *only_in_prove("earlier-release")])
@pytest.mark.old_defaults
def test_a_node_without_tenants_joins_only_after_the_last_is_deleted(tmp_path: Path, kind: str) -> None:
    requirements.need_peer()
    nodes = Nodes(tmp_path, to_moldau=False)
    ours = nodes.by_id[OLD]
    other = nodes.by_id[NEW[0]]
    if kind == "earlier-release":
        other = second_moldau_node(tmp_path, nodes)
        other.source = source_of(WITHOUT_TENANTS, tmp_path)
    ours.configs |= SECURED
    other.configs |= SECURED
    try:
        ours.start()
        if kind == "earlier-release":  # which also lacks share groups
            assert run(["cluster", "downgrade", "--feature", "share.version=0", "--yes", "-b", ours.bootstrap]) == 0
        root = Connection.build(ours.bootstrap, "", timeout_s=60)
        tenants.create_tenant(root, "red")
        Admin(root).create_topic("red.orders", 1, 1, {})
        described = run_tool("org.apache.kafka.tools.FeatureCommand", "--bootstrap-server", ours.bootstrap, "describe")
        assert "moldau.tenant.version" in described

        other.launch()
        # Apache Kafka exits at the feature's record. An earlier release keeps trying to register.
        wait_until(lambda: not other.running or "moldau.tenant.version" in other.log_tail(), "it has failed")
        other.kill()
        assert [each.id for each in Admin(root).description().brokers] == [OLD]
        wait_for_voters([nodes.ports[OLD]], OLD)

        delete_tenant(root, "red", keep_data=True)
        wait_until(lambda: "checkpoint written" in ours.log_path.read_text(), "the log is truncated")
        shutil.rmtree(other.data_dir)
        other.start()
        wait_for_voters([nodes.ports[OLD]], OLD, NEW[0])
        assert Admin(Connection.build(other.bootstrap, "", timeout_s=60)).new_topics(["red.orders"])
        with pytest.raises(KafkaError, match="broker 2, controller 2"):
            tenants.create_tenant(root, "blue")
        with pytest.raises(tenants.TenantsUnsupported):
            tenants.tenant_names(Connection.build(other.bootstrap, "", timeout_s=60))
    finally:
        ours.kill()
        other.kill()


def test_a_node_with_tenants_joins_as_broker_and_voter(tmp_path: Path) -> None:
    nodes = Nodes(tmp_path, to_moldau=False)
    first, second = map(ThreadedBroker.like, (nodes.by_id[OLD], second_moldau_node(tmp_path, nodes)))
    first.configs |= SECURED
    second.configs |= SECURED
    with first:
        tenants.create_tenant(Connection.build(first.bootstrap, "", timeout_s=60), "red")
        with second:
            wait_for_voters([nodes.ports[OLD]], OLD, NEW[0])
            tenants.create_tenant(Connection.build(second.bootstrap, "", timeout_s=60), "blue")
            assert tenants.tenant_names(Connection.build(second.bootstrap, "")) == ["blue", "red"]
