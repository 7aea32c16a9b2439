"""No node without an authorizer is part of a cluster that has tenants."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from moldau.client.admin import tenants
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.cluster import CLUSTER_ID
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.tenants import tenant_broker
from tests.support.waiting import wait_until

AUTHORIZER = "authorizer.class.name"
SECURED = {AUTHORIZER: STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
NO_AUTHORIZER = "the cluster has tenants (red), but this node has no authorizer"


class BareNode(MoldauBroker):
    """A node that gets its listeners and its directory from its settings alone."""

    def command(self) -> list[str]:
        return [sys.executable, "-m", "moldau", "serve", *(f"-X{key}={value}" for key, value in self.configs.items())]


def test_a_single_node_does_not_restart_without_its_authorizer(tmp_path: Path) -> None:
    with tenant_broker(tmp_path, names=["red"]):
        pass
    with pytest.raises(ConfigError) as rejected, InProcessBroker(tmp_path):
        pass
    assert NO_AUTHORIZER in str(rejected.value)
    with tenant_broker(tmp_path, names=["blue"]) as site:
        assert tenants.tenant_names(site.root) == ["blue", "red"]


@pytest.mark.slow
def test_a_voter_without_an_authorizer_blocks_the_first_tenant_and_cannot_return_later(tmp_path: Path) -> None:
    cluster = ThreadedCluster(tmp_path, SECURED)
    third = cluster.nodes[3]
    del third.configs[AUTHORIZER]
    with cluster:
        root = Connection.build(cluster.nodes[1].bootstrap, "", timeout_s=60)
        with pytest.raises(KafkaError, match="need an authorizer"):
            tenants.create_tenant(root, "red")

        third.stop()
        third.configs[AUTHORIZER] = STANDARD_AUTHORIZER
        third.start()
        wait_until(lambda: _created(root), "its controller has registered again")

        third.stop()
        del third.configs[AUTHORIZER]
        process = MoldauBroker(third.directory, third.configs, port=third.port)
        process.more_listeners = third.more_listeners
        process.launch()
        wait_until(lambda: not process.running, "the node exits")
        assert NO_AUTHORIZER in process.log_tail()


def _created(root: Connection) -> bool:
    try:
        tenants.create_tenant(root, "red")
    except KafkaError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("role", ["broker", "controller"])
def test_a_new_node_without_an_authorizer_exits(tmp_path: Path, role: str) -> None:
    controller = f"127.0.0.1:{free_port()}"
    shared = {
        "moldau.cluster.id": CLUSTER_ID,
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@{controller}",
    }
    listeners = {"listeners": f"PLAINTEXT://127.0.0.1:{free_port()},CONTROLLER://{controller}"}
    with InProcessBroker(tmp_path / "1", {**shared, **SECURED, **listeners, "node.id": "1"}) as first:
        root = Connection.build(f"127.0.0.1:{first.port}", "", timeout_s=60)
        tenants.create_tenant(root, "red")
        listener = "PLAINTEXT" if role == "broker" else "CONTROLLER"
        settings = {**shared, "node.id": "2", "process.roles": role, "log.dirs": str(tmp_path / "2")}
        if role == "controller":
            settings["controller.quorum.bootstrap.servers"] = controller
            settings["controller.quorum.auto.join.enable"] = "true"
            del settings["controller.quorum.voters"]
        settings["listeners"] = f"{listener}://127.0.0.1:{free_port()}"
        second = BareNode(tmp_path / "process", settings)
        second.launch()
        assert second.wait(120) != 0
        assert NO_AUTHORIZER in second.log_tail()
        assert [broker.id for broker in Admin(root).description().brokers] == [1]
        assert first.broker.controller.quorum.voters.ids == (1,)
