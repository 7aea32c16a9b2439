"""`moldau storage recover-quorum` on real processes, after two of three controllers are lost."""

from __future__ import annotations

import os
import signal
import socket
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.cli.common.errors import Exit
from moldau.client.admin.quorum import quorum
from moldau.client.config import Connection
from moldau.core.base.ids import uuid_text
from tests.durability.cluster.test_cluster import LOGINS
from tests.support.brokers.cluster import CLUSTER_ID, Cluster, Nodes
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import clean_environment
from tests.support.cli.in_process import run_in_process
from tests.support.clients.producing import produce
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TOPIC = "orders"
FAST = {"moldau.leader.recovery.wait.ms": "1500", "broker.heartbeat.interval.ms": "300"}


def moldau(*arguments: str, expected: int = Exit.OK, env: dict[str, str] | None = None) -> str:
    code, out, err = run_in_process(arguments, env or clean_environment())
    assert code == expected, out + err
    return out + err


def options_of(node: MoldauBroker) -> list[str]:
    command = node.command()
    return command[command.index("serve") + 1 :]


def recover(node: MoldauBroker, *flags: str, expected: int = Exit.OK) -> str:
    """Run the command with the options of the node's `serve`."""
    return moldau("storage", "recover-quorum", *options_of(node), *flags, expected=expected, env=node.environment())


def write_numbers(node: MoldauBroker, numbers: range, topic: str = TOPIC) -> None:
    """Write with a new producer id, and require that everything is acknowledged."""
    produce(node.bootstrap, topic, map(str, numbers), settings={"enable.idempotence": True})


def consume(node: MoldauBroker, count: int, topic: str = TOPIC) -> list[int]:
    consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    messages = consumer.consume(count, 30)
    consumer.close()
    return [int(message.value() or b"") for message in messages]


def voters(node: MoldauBroker) -> list[int]:
    return sorted(
        voter.id for voter in quorum(Connection(node.bootstrap, {"bootstrap.servers": node.bootstrap})).voters
    )


def listens(listener: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(listener.rpartition(":")[2]))) == 0


def kill_all(cluster: Nodes[MoldauBroker]) -> None:
    for node in cluster.running.values():
        node.kill()


def test_a_static_quorum_is_recovered_from_a_lagging_survivor_and_grows_back(tmp_path: Path) -> None:
    with Cluster(tmp_path, {**FAST, "min.insync.replicas": "1"}) as cluster:  # so that the survivor takes writes
        survivor, second, third = cluster.nodes.values()
        write_numbers(survivor, range(100))
        cluster.wait_in_sync(TOPIC)
        assert "is in use" in recover(survivor, "--yes", expected=Exit.ERROR)
        survivor.kill()
        write_numbers(second, range(5), "unknown")  # the survivor misses a topic, and perhaps a block of producer ids
        assert "has a quorum" in recover(survivor, "--yes", expected=Exit.CHECK_FAILED)
        second.kill()
        third.kill()

        assert "All metadata changes after offset" in recover(survivor, "--dry-run")
        assert "pass --yes" in recover(survivor, expected=Exit.USAGE)
        assert not list(survivor.data_dir.glob("*-stray"))
        recover(survivor, "--yes")
        assert "already the only voter" in recover(survivor, "--yes", expected=Exit.ERROR)
        survivor.start()
        write_numbers(survivor, range(100, 200))
        assert consume(survivor, 200) == list(range(200))

        # The old majority returns. It stops, and cannot undo the recovery.
        for node in (second, third):
            node.launch()
        for node in (second, third):
            assert node.wait(30) != 0
            assert "was recovered without node" in node.log_tail()
        assert voters(survivor) == [1]

        recover(second, "--rejoin", "--yes")
        second.configs["controller.quorum.auto.join.enable"] = "true"
        second.start()
        assert list(second.data_dir.glob("unknown-0.*-stray/*.log"))

        controller = f"127.0.0.1:{free_port()}"
        saved = tmp_path / "node-4.properties"
        moldau("cluster", "join", "-b", survivor.bootstrap, "--controller", controller, "--save", str(saved))
        settings = dict(line.split("=", 1) for line in saved.read_text().splitlines() if not line.startswith("#"))
        fourth = cluster.nodes[104] = MoldauBroker(tmp_path / "node-4", {**settings, **FAST})
        fourth.more_listeners.append(f"CONTROLLER://{controller}")
        fourth.start()
        wait_until(lambda: voters(survivor) == [1, 2, 104], "there are three voters")
        assert "has left" in moldau("cluster", "leave", "3", "--yes", "-b", survivor.bootstrap)
        cluster.wait_in_sync(TOPIC)
        survivor.kill()
        write_numbers(fourth, range(200, 300))
        assert consume(fourth, 300) == list(range(300))
        kill_all(cluster)


class JoinedNode(MoldauBroker):
    join: tuple[str, ...] = ()

    def command(self) -> list[str]:
        return [*super().command(), *self.join]


def test_a_joined_node_recovers_with_its_stored_settings(tmp_path: Path) -> None:
    first = MoldauBroker(tmp_path / "first", {"controller.listener.names": "CONTROLLER", **FAST})
    survivor = JoinedNode(tmp_path / "joined", FAST)
    for node in (first, survivor):
        node.more_listeners.append(f"CONTROLLER://127.0.0.1:{free_port()}")
    with Nodes({1: first}) as cluster:
        cluster.nodes[2] = survivor
        survivor.join = join = ("--join", first.bootstrap)
        survivor.start()
        wait_until(lambda: voters(first) == [1, 2], "both vote")
        write_numbers(survivor, range(1), "committed-by-both")
        kill_all(cluster)
        survivor.join = ()
        recover(survivor, "--yes")
        survivor.join = join
        survivor.start()
        assert voters(survivor) == [2]
        kill_all(cluster)


def separate_roles(directory: Path) -> Nodes[MoldauBroker]:
    """A dynamic quorum of the controllers 1 to 3, and the brokers 4 and 5."""
    addresses = {id: f"127.0.0.1:{free_port()}" for id in (1, 2, 3)}
    initial = ",".join(f"{id}@{address}:{uuid_text(bytes([id]) * 16)}" for id, address in addresses.items())
    common = {
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": ",".join(addresses.values()),
        "moldau.cluster.id": CLUSTER_ID,
        "default.replication.factor": "2",
        **FAST,
    }
    nodes: dict[int, MoldauBroker] = {}
    for id, address in addresses.items():
        own = {"node.id": str(id), "process.roles": "controller", "listeners": f"CONTROLLER://{address}"}
        node = nodes[id] = Controller(directory / f"node-{id}", {**common, **own})
        moldau("storage", "format", "--initial-controllers", initial, *options_of(node))
    for id in (4, 5):
        nodes[id] = MoldauBroker(directory / f"node-{id}", {**common, "node.id": str(id), "process.roles": "broker"})
    return Nodes(nodes)


class Controller(MoldauBroker):
    def command(self) -> list[str]:
        command = super().command()
        at = command.index("--listener")
        return command[:at] + command[at + 2 :]


def test_a_controller_recovers_with_the_longer_log_of_a_broker_and_running_brokers_follow(tmp_path: Path) -> None:
    with separate_roles(tmp_path) as cluster:
        survivor, second, third, running, stopped = cluster.nodes.values()
        survivor.kill()
        write_numbers(running, range(100))  # the survivor knows neither the topic nor the producer id
        Nodes({4: running, 5: stopped}).wait_in_sync(TOPIC)
        second.kill()
        third.kill()
        assert "has a longer metadata log" in recover(survivor, "--yes", expected=Exit.CHECK_FAILED)

        stopped.kill()
        recover(survivor, "--yes", "--metadata-from", str(stopped.data_dir))
        survivor.start()
        stopped.start()
        write_numbers(running, range(100, 200))
        assert consume(running, 200) == list(range(200))
        assert voters(running) == [1]
        kill_all(cluster)


def test_a_running_broker_with_dropped_metadata_stops_and_deletes_nothing(tmp_path: Path) -> None:
    with separate_roles(tmp_path) as cluster:
        survivor, second, third, ahead, other = cluster.nodes.values()
        write_numbers(ahead, range(1), "committed-before")
        survivor.kill()
        write_numbers(ahead, range(5), "unknown")
        for node in (second, third, other):
            node.kill()
        os.kill(ahead.pid, signal.SIGSTOP)
        assert "No response from node 4" in recover(survivor, "--yes")
        os.kill(ahead.pid, signal.SIGCONT)
        survivor.start()
        assert ahead.wait(40) != 0
        assert "was recovered without node 4" in ahead.log_tail()
        assert list(ahead.data_dir.glob("unknown-0/*.log"))
        kill_all(cluster)


def test_the_other_controllers_are_asked_with_the_nodes_login(tmp_path: Path) -> None:
    # A registration may take one heartbeat interval. On a busy machine, TLS and the login need more than that of FAST.
    settings = {**LOGINS, **Site(tmp_path / "site").keys(), **FAST, "broker.heartbeat.interval.ms": "2000"}
    with Cluster(tmp_path, settings) as cluster:
        survivor, second, _ = cluster.nodes.values()
        kill_all(cluster)
        second.launch()
        wait_until(lambda: listens(second.more_listeners[0]), "its controller listens")
        assert "nodes 1, 2 are a majority" in recover(survivor, "--yes", expected=Exit.CHECK_FAILED)
        second.kill()
        recover(survivor, "--yes")
        survivor.start()
        survivor.restart()
        kill_all(cluster)
