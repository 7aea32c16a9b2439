"""A broker that was alone becomes the first node of a cluster: its directory stays as it is. Others come and go."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from moldau.cli.errors import Exit
from moldau.cli.main import run
from moldau.client.config import Connection
from moldau.client.wire_admin import quorum
from moldau.core.base.properties import parse_properties
from tests.support.admin import admin_client, make_topic
from tests.support.broker import MoldauBroker
from tests.support.members import wait_until
from tests.support.ports import free_port
from tests.support.voters import wait_for_leader, wait_for_voters

pytestmark = pytest.mark.slow


def test_controllers_join_a_broker_that_was_alone(tmp_path: Path) -> None:
    ports = {id: free_port() for id in (1, 2, 3)}
    nodes = {id: MoldauBroker(tmp_path / str(id)) for id in ports}
    first = nodes[1]
    try:
        first.start()
        make_topic(first.bootstrap, "before")
        first.stop()
        found = re.search(r"^cluster\.id=(.+)$", (first.data_dir / "meta.properties").read_text(), re.MULTILINE)
        assert found is not None
        for id, node in nodes.items():
            node.configs |= {
                "node.id": str(id),
                "moldau.cluster.id": found[1],
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.bootstrap.servers": ",".join(f"127.0.0.1:{port}" for port in ports.values()),
                "controller.quorum.auto.join.enable": "true",
            }
            node.more_listeners.append(f"CONTROLLER://127.0.0.1:{ports[id]}")
            node.start()
        wait_for_voters(ports.values(), 1, 2, 3)
        leader = wait_for_leader(ports.values())
        nodes[leader].kill()
        wait_for_leader(ports.values(), other_than=leader)
        left = next(node for node in nodes.values() if node.running)
        # Until then a new topic may come to it.
        wait_until("it is fenced", lambda: leader not in admin_client(left.bootstrap).list_topics(timeout=30).brokers)
        make_topic(left.bootstrap, "after")
        assert {"before", "after"} <= set(admin_client(left.bootstrap).list_topics(timeout=30).topics)
    finally:
        for node in nodes.values():
            node.kill()


def test_nodes_join_leave_and_are_replaced(tmp_path: Path) -> None:
    """As docs/cluster.md says: from one node to three, one is taken out, and one that is lost is replaced."""
    nodes: list[MoldauBroker] = []

    def bootstrap() -> str:
        return ",".join(node.bootstrap for node in nodes if node.running)

    def moldau(*arguments: str) -> None:
        assert run([*arguments, "-b", bootstrap()]) == Exit.OK

    def one_more() -> MoldauBroker:
        place = f"127.0.0.1:{free_port()}"
        file = tmp_path / f"{len(nodes)}.properties"
        settings = {"controller.listener.names": "CONTROLLER", "node.id": "1"}
        if nodes:
            moldau("cluster", "join", "--controller", place, "--save", str(file))
            settings = parse_properties(file.read_text())
        node = MoldauBroker(tmp_path / settings["node.id"], settings)
        node.more_listeners.append(f"CONTROLLER://{place}")
        node.start()
        nodes.append(node)
        wait_until("it votes", lambda: int(settings["node.id"]) in voters())
        return node

    def voters() -> set[int]:
        return {each.id for each in quorum(Connection.build(bootstrap(), "")).replicas if each.role != "observer"}

    try:
        first = one_more()
        make_topic(first.bootstrap, "orders", 3)
        second, third = one_more(), one_more()
        plan = str(tmp_path / "plan.json")
        moldau("reassign", "plan", "--replication-factor", "3", "--save", plan)
        moldau("reassign", "apply", plan, "--yes")
        wait_until("all have all", lambda: run(["cluster", "health", "-b", bootstrap()]) == Exit.OK)

        third.kill()  # for good
        one_more()
        moldau("cluster", "leave", "3", "--yes")
        assert voters() == {1, 2, 4}

        one_more()
        moldau("cluster", "leave", "1", "--yes")
        first.stop()
        moldau("cluster", "leave", "1", "--yes")
        assert voters() == {2, 4, 5}
        moldau("cluster", "health")
        partitions = admin_client(second.bootstrap).list_topics("orders", timeout=30).topics["orders"].partitions
        assert all(sorted(part.replicas) == sorted(part.isrs) == [2, 4, 5] for part in partitions.values())
    finally:
        for node in nodes:
            node.kill()
