"""What operators see of real moves: the commands, the console, the metrics and the audit log."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest
from confluent_kafka.admin import NewTopic

from moldau.cli.main import run
from moldau.client.config import Connection
from moldau.client.reassignment.reassignments import reassign
from moldau.core.placement.config import ENABLE, THROTTLE
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.ports import free_port
from tests.support.cli.commands import Commands
from tests.support.console.browser import Chromium
from tests.support.console.console_process import Console
from tests.support.deploy.metrics_scrape import Samples, ask
from tests.support.waiting import wait_until

pytestmark = pytest.mark.prove  # the commands and the console have their own tests, and test_balancer.py has real moves

SETTINGS = {"broker.heartbeat.interval.ms": "200", "moldau.balancer.interval.ms": "300", THROTTLE: "1000"}
SETTINGS |= {"moldau.balancer.traffic.window.ms": "1000", "moldau.health.require.spare.replicas": "false"}


def fill_first_broker(connection: Connection) -> None:
    admin = connection.admin()
    admin.create_topics([NewTopic("orders", 6, replica_assignment=[[1]] * 6)])["orders"].result(30)
    producer = connection.producer({"compression.type": "none"})
    for number in range(6 * 30):
        producer.produce("orders", bytes(100_000), partition=number % 6)
    assert producer.flush(30) == 0


def test_moves_are_visible_from_the_plan_to_their_end(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cluster = Cluster(tmp_path, SETTINGS)
    ports = {id: free_port() for id in (1, 2, 3)}
    for id, node in cluster.nodes.items():
        node.configs |= {"moldau.metrics.listener": f"127.0.0.1:{ports[id]}", "moldau.audit.dir": f"{tmp_path}/a{id}"}
    with cluster:
        moldau = Commands(cluster.bootstrap, capsys)
        connection = Connection.build(cluster.bootstrap, "")
        fill_first_broker(connection)
        active = cluster.active_controller()

        def page(node: int = active) -> Samples:
            return Samples(ask("127.0.0.1", ports[node], "/metrics").body)

        def doctor() -> dict[str, dict[str, str]]:
            """The first row of each check. Further rows can describe the machine, such as its nearly full disk."""
            return {row["check"]: row for row in reversed(moldau.json("doctor --cluster-only"))}

        def audited() -> Counter[str]:
            assert run(["audit", "show", f"{tmp_path}/a{active}", "--type", "move", "--output", "json"]) == 0
            rows = json.loads(capsys.readouterr().out)
            assert all(row["event"].startswith("orders-") for row in rows)
            return Counter(row["data"]["result"] for row in rows)

        wait_until(lambda: moldau.json("cluster balancer")["bytes_left"] > 10_000_000, "it has a plan")
        advice = doctor()["balancer"]
        assert (advice["status"], f"{ENABLE}=true" in advice["found"]) == ("ok", True)
        assert page().get("moldau_balancer_state", state="off") == 1
        assert page(active % 3 + 1).labels_of("moldau_balancer_state") == []

        moldau("cluster maintenance 3")
        moldau(f"cluster alter --default --set {ENABLE}=true")
        wait_until(lambda: page().get("moldau_balancer_state", state="paused") == 1, "it pauses")
        assert page().get("moldau_balancer_maintenance_nodes") == 1
        assert page().get("moldau_balancer_planned_moves") == 4
        assert doctor()["maintenance"]["status"] == "warn"

        # The produce rate is added to the throttle, and the moves have to last.
        wait_until(lambda: moldau.json("cluster balancer")["brokers"][0]["traffic"] < 10_000, "traffic has ceased")
        moldau("cluster maintenance 3 --end")
        wait_until(lambda: page().get("moldau_balancer_running_moves") == 4, "moves run")
        assert page().get("moldau_balancer_remaining_bytes") > 0
        assert moldau.json("cluster health")["healthy"]
        assert doctor()["partitions"]["status"] == "ok"
        assert page(1).get("kafka_server_replicamanager_underreplicatedpartitions") == 0
        cancelled = moldau.json("cluster balancer")["running"][0]
        reassign(connection, {("orders", cancelled["partition"]): None})
        wait_until(lambda: page().get("moldau_balancer_moves_total", outcome="cancelled") == 1, "one is cancelled")
        moldau("cluster balancer")
        assert all(title in moldau.out for title in ("Time left", "Running moves", "Past moves"))

        with Console(tmp_path, ["-b", cluster.bootstrap]) as console, Chromium() as browser, browser.tab() as tab:
            tab.page.goto(console.url)
            tab.page.get_by_role("link", name="Overview", exact=True).click()
            assert "in-sync replica" not in tab.page.inner_text("main")
            tab.page.get_by_role("link", name="Brokers", exact=True).first.click()
            tab.page.get_by_role("link", name="Balancer", exact=True).click()
            assert "orders-" in tab.page.get_by_role("region", name="Running moves").inner_text()
            tab.look_at()

        moldau(f"cluster alter --default --set {THROTTLE}=100000000")
        wait_until(lambda: page().get("moldau_balancer_state", state="idle") == 1, "it is idle")
        done = page().get("moldau_balancer_moves_total", outcome="done")
        assert done >= 3
        wait_until(lambda: audited() == {"started": done + 1, "done": done, "cancelled": 1}, "all are audited")

        stopped = active % 3 + 1
        cluster.nodes[stopped].stop()
        moldau.bootstrap = cluster.nodes[active].bootstrap
        assert moldau.json(f"cluster maintenance {stopped}") == [{"node": stopped, "broker_state": "down"}]
