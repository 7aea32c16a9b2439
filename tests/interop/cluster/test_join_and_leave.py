"""`moldau serve --join` and `moldau cluster leave`, on real clusters."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from moldau.cli.broker.serve_join import JoiningNode
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import broker_config_sources
from moldau.client.admin.quorum import nodes, quorum, unregister_broker
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.quorum.fetcher import QuorumFetcher
from moldau.core.server.cluster.departure import LEFT_FILE, NOTICED_FILE
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import StartFailed
from tests.support.brokers.serve_on_thread import ServeOnThread
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.clients.libraries import Confluent
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.slow

FAST = {**SMALL_INTERNAL_TOPICS, "broker.heartbeat.interval.ms": "500"}


class NodeProcess(MoldauBroker):
    """Runs `moldau serve` with further arguments. A `voter` has a controller listener."""

    def __init__(self, directory: Path, *arguments: str, voter: bool = False, **configs: str) -> None:
        super().__init__(directory, {**FAST, **configs})
        self.arguments = arguments
        self.more_listeners += [f"CONTROLLER://127.0.0.1:{free_port()}"] * voter

    def command(self) -> list[str]:
        return [*super().command(), *self.arguments]


class Node(NodeProcess, ServeOnThread):
    """Runs the same command on a thread."""


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as made:
        yield made


def first_node(directory: Path, stack: ExitStack, kind: type[NodeProcess] = Node, **configs: str) -> NodeProcess:
    node = kind(directory, voter=True, **configs, **{"controller.listener.names": "CONTROLLER"})
    stack.callback(node.kill)
    node.start()
    return node


def voters(connection: Connection) -> set[int]:
    return {each.id for each in quorum(connection).voters}


def test_two_voters_join_and_the_active_controller_leaves_for_good(
    tmp_path: Path, stack: ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    first = first_node(tmp_path / "a", stack, NodeProcess)
    make_topic(first.bootstrap, "orders")
    Confluent(first.bootstrap).produce("orders", [b"before"], "none")
    new = [
        kind(tmp_path / name, "--join", first.bootstrap, voter=True) for name, kind in (("b", Node), ("c", NodeProcess))
    ]
    for node in new:
        stack.callback(node.kill)
    new[1].launch()
    new[0].start()
    new[1].wait_ready()
    connection = Connection.build(",".join(node.bootstrap for node in new), "")
    wait_until(lambda: voters(connection) == {1, 2, 3}, "all vote")
    assert quorum(connection).leader == 1

    assert run(["cluster", "leave", "1", "--yes", "--throttle", "50MB", "-b", first.bootstrap]) == Exit.OK
    assert first.wait(90) == 0
    assert "node 1 has left its cluster" in first.log_tail()
    assert voters(connection) == {2, 3}
    wait_until(lambda: set(nodes(connection).brokers) == {2, 3}, "a follower has the new metadata too")
    first.launch()  # as by a service manager
    assert first.wait(90) == 0
    assert run(["cluster", "leave", "1", "-b", connection.bootstrap]) == Exit.OK
    assert capsys.readouterr().err.endswith("node 1 has left the cluster\n")

    new[0].restart()  # while the broker of --join is down
    wait_until(lambda: not nodes(connection).away, "both run")
    assert set(nodes(connection).brokers) == {2, 3}

    # Auto-join does not bring a voter back, until it is added again on purpose.
    leaving = next(id for id, (_, port) in nodes(connection).brokers.items() if port == new[0].port)
    assert run(["cluster", "alter", str(leaving), "--set", "cordoned.log.dirs=*", "-b", new[1].bootstrap]) == Exit.OK
    assert run(["cluster", "leave", str(leaving), "--yes", "-b", new[1].bootstrap]) == Exit.OK
    assert new[0].wait(90) == 0
    assert voters(connection) == {2, 3} - {leaving}
    (new[0].data_dir / LEFT_FILE).unlink()
    new[0].start()
    wait_until(lambda: voters(connection) == {2, 3}, "it votes again")
    assert not (new[0].data_dir / NOTICED_FILE).exists()
    assert not next(each.value for each in Admin(connection).broker_configs(leaving) if "cordoned" in each.name)
    assert Confluent(connection.bootstrap).consume("orders", 1) == [b"before"]


def test_a_ready_node_lists_itself_although_its_metadata_arrives_late(tmp_path, stack, monkeypatch):
    on_response = QuorumFetcher._on_response

    def delayed(*arguments):
        asyncio.get_running_loop().call_later(0.3, on_response, *arguments)

    monkeypatch.setattr(QuorumFetcher, "_on_response", delayed)
    first = first_node(tmp_path / "a", stack)
    node = Node(tmp_path / "b", "--join", first.bootstrap, **{"broker.heartbeat.interval.ms": "4000"})
    stack.callback(node.kill)
    node.start()
    listed = nodes(Connection.build(node.bootstrap, ""))
    assert listed.brokers.keys() - listed.away == {1, 2}


def test_a_voter_that_is_down_is_removed(tmp_path: Path, stack: ExitStack) -> None:
    first = first_node(tmp_path / "a", stack)
    connection = Connection.build(first.bootstrap, "")
    kept, lost = (Node(tmp_path / name, "--join", first.bootstrap, voter=True) for name in "bc")
    for node in (kept, lost):
        stack.callback(node.kill)
        node.start()
    wait_until(lambda: voters(connection) == {1, 2, 3}, "all vote")
    lost.stop()
    wait_until(lambda: nodes(connection).away == {3}, "it is fenced")
    assert run(["cluster", "leave", "3", "--yes", "-b", first.bootstrap]) == Exit.OK
    assert voters(connection) == {1, 2}


def test_a_node_whose_id_is_taken_before_it_registers_chooses_the_next(
    tmp_path: Path, stack: ExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = first_node(tmp_path / "a", stack)
    slow, fast = (Node(tmp_path / name, "--join", first.bootstrap) for name in "bc")
    prepare = JoiningNode.prepare

    def let_the_other_overtake(node: JoiningNode) -> None:
        prepare(node)
        monkeypatch.setattr(JoiningNode, "prepare", prepare)
        assert (slow.data_dir / "join.pending").exists()
        fast.start()

    monkeypatch.setattr(JoiningNode, "prepare", let_the_other_overtake)
    stack.callback(slow.kill)
    stack.callback(fast.kill)
    slow.start()
    assert "another node has just joined with the id 2" in slow.log_path.read_text()
    found = nodes(Connection.build(first.bootstrap, ""))
    assert ({id: port for id, (_, port) in found.brokers.items()}, found.away) == (
        {1: first.port, 2: fast.port, 3: slow.port},
        frozenset(),
    )


def test_a_voter_joins_and_leaves_a_cluster_with_tls_and_logins(
    tmp_path: Path, stack: ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    site = Site(tmp_path)
    password = 'p"w'
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    jaas = rf'{module} required username="n" password="p\"w" user_n="p\"w" user_admin="other";'
    security = {
        **site.keys(),
        "listener.security.protocol.map": "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "super.users": "User:n;User:admin",
        "moldau.audit.dir": str(tmp_path / "audit"),
        "listener.name.plaintext.plain.sasl.jaas.config": jaas,
        "listener.name.controller.plain.sasl.jaas.config": jaas.replace(' user_admin="other"', ""),
    }
    first = first_node(tmp_path / "a", stack, **security)
    client = tmp_path / "client.properties"
    tls = f"security.protocol=SASL_SSL\nssl.ca.location={site.ca}\n"
    node = Node(tmp_path / "b", "--join", first.bootstrap, "--command-config", str(client), voter=True)
    stack.callback(node.kill)

    client.write_text(f"{tls}sasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=other\n")
    with pytest.raises(StartFailed, match="admin cannot log in to the controllers"):
        node.start()

    client.write_text(f"{tls}sasl.mechanism=PLAIN\nsasl.username=n\nsasl.password={password}\n")
    node.start()
    connection = Connection.build(first.bootstrap, "", client.read_text())
    wait_until(lambda: voters(connection) == {1, 2}, "it votes")
    assert "the other nodes keep an audit log" in node.log_path.read_text()
    assert "username" not in (node.data_dir / "join.json").read_text()
    assert run(["cluster", "leave", "2", "--yes", "-b", first.bootstrap, "--command-config", str(client)]) == Exit.OK
    assert node.wait(90) == 0
    options = ["--data-dir", str(node.data_dir), "--listener", "9092", "--listener", node.more_listeners[-1]]
    run(["storage", "recover-quorum", "--rejoin", *options, "--command-config", str(client)])
    assert "knows of no recovered quorum" in capsys.readouterr().err  # so its settings are complete

    client.write_text(tls)
    with pytest.raises(
        StartFailed, match=r"this node needs the secrets listener\.name\.controller\.plain\.sasl\.jaas\.config"
    ):
        node.start()


def test_a_node_takes_over_the_clusters_settings_and_keeps_them(
    tmp_path: Path, stack: ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    shared = {"log.retention.ms": "-1", "auto.create.topics.enable": "false"}
    first = first_node(tmp_path / "a", stack, **shared, **{"broker.rack": "a", "num.partitions": "2"})
    connection = Connection.build(first.bootstrap, "")
    hidden = ["cluster", "alter", "--default", "--set", "log.retention.ms=5000000", "-b", first.bootstrap]
    assert run(hidden) == Exit.OK
    node = Node(tmp_path / "b", "--join", first.bootstrap, "-X", "num.partitions=4")
    stack.callback(node.kill)
    node.start()
    assert "log.retention.ms=-1" in node.log_path.read_text()
    assert "override the cluster's num.partitions=2" in node.log_path.read_text()
    node.restart()
    with BrokerPool(connection) as brokers:
        static = broker_config_sources(brokers, 2).static
    assert static.items() >= {**shared, "num.partitions": "4"}.items()
    assert "broker.rack" not in static
    run(["doctor", "-b", first.bootstrap])
    assert "num.partitions is 2 on node 1 but 4 on node 2" in capsys.readouterr().out


def test_a_node_that_was_removed_while_down_stays_out_and_its_id_is_not_reused(
    tmp_path: Path, stack: ExitStack, capsys: pytest.CaptureFixture[str]
) -> None:
    first = first_node(tmp_path / "a", stack)
    connection = Connection.build(first.bootstrap, "")
    lost, new = (Node(tmp_path / name, "--join", first.bootstrap) for name in "bc")
    stack.callback(lost.kill)
    stack.callback(new.kill)
    lost.start()
    lost.stop()
    wait_until(lambda: nodes(connection).away, "it is fenced")
    assert run(["cluster", "leave", "2", "--yes", "-b", first.bootstrap]) == Exit.OK
    assert "the cluster will reject it" in capsys.readouterr().err
    new.start()
    lost.launch()
    assert lost.wait(90) == 0
    assert "moldau.rejoin.enable=true" in lost.log_tail()
    assert set(nodes(connection).brokers) == {1, 3}

    (lost.data_dir / LEFT_FILE).unlink()
    lost.arguments += ("-X", "moldau.rejoin.enable=true")
    lost.start()
    assert set(nodes(connection).brokers) == {1, 2, 3}


def test_a_node_stays_if_it_has_the_only_replica_of_a_hidden_topic(tmp_path: Path, stack: ExitStack, capsys) -> None:
    open_unless_denied = {"authorizer.class.name": STANDARD_AUTHORIZER, "allow.everyone.if.no.acl.found": "true"}
    first = first_node(tmp_path / "a", stack, **open_unless_denied)
    connection = Connection.build(first.bootstrap, "")
    lost = Node(tmp_path / "b", "--join", first.bootstrap)
    stack.callback(lost.kill)
    lost.start()
    make_topic(first.bootstrap, "payroll", replicas=[[2]])
    assert run(f"acl create allow User:hr all on topic payroll -b {first.bootstrap}".split()) == Exit.OK
    lost.stop()
    wait_until(lambda: nodes(connection).away, "it is fenced")
    assert run(["cluster", "leave", "2", "--yes", "-b", first.bootstrap]) == Exit.ERROR
    assert "ACLs hide them from you" in capsys.readouterr().err
    lost.start()
    wait_until(lambda: not nodes(connection).away, "it is back")
    assert set(nodes(connection).brokers) == {1, 2}


def test_controllers_that_log_in_with_scram_restart_together(tmp_path: Path, stack: ExitStack, capsys) -> None:
    first = first_node(tmp_path / "a", stack)
    password = tmp_path / "password"
    client = tmp_path / "client.properties"
    password.write_text("pw\n")
    assert run(["user", "create", "n", "--password-file", str(password), "-b", first.bootstrap]) == Exit.OK
    jaas = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="n" password="pw";'
    mechanisms = "sasl.enabled.mechanisms", "sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"
    security = [
        "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        *(f"{name}=SCRAM-SHA-512" for name in mechanisms),
        *(f"listener.name.{name}.scram-sha-512.sasl.jaas.config={jaas}" for name in ("plaintext", "controller")),
    ]
    first.arguments = tuple(f"-X{setting}" for setting in security)
    first.restart()
    client.write_text(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=n\nsasl.password=pw"
    )
    second = Node(tmp_path / "b", "--join", first.bootstrap, "--command-config", str(client), voter=True)
    stack.callback(second.kill)
    second.start()
    wait_until(lambda: voters(Connection.build(first.bootstrap, "", client.read_text())) == {1, 2}, "it votes")
    for step in (Node.stop, Node.launch, Node.wait_ready):
        step(first)
        step(second)
    assert run(["user", "password", "n", "--generate", "-b", first.bootstrap, "--command-config", str(client)]) == 0
    assert "can no longer reconnect" in capsys.readouterr().err


def test_a_new_static_quorum_logs_in_with_the_scram_user_from_formatting(tmp_path: Path, stack: ExitStack) -> None:
    password = tmp_path / "password"
    password.write_text("pw\n")
    jaas = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="n" password="pw";'
    both = {id: Node(tmp_path / str(id), voter=True) for id in (1, 2)}
    addresses = {id: node.more_listeners[-1].removeprefix("CONTROLLER://") for id, node in both.items()}
    for id, node in both.items():
        node.configs |= {
            "node.id": str(id),
            "process.roles": "broker,controller",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(f"{voter}@{address}" for voter, address in addresses.items()),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512",
            "sasl.mechanism.controller.protocol": "SCRAM-SHA-512",
            "listener.name.controller.scram-sha-512.sasl.jaas.config": jaas,
        }
        file = tmp_path / f"{id}.properties"
        listeners = f"PLAINTEXT://127.0.0.1:0,CONTROLLER://{addresses[id]}"
        settings = {**node.configs, "log.dirs": node.data_dir, "listeners": listeners}
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        options = ["--cluster-id", "MkU3OEVBNTcwNTJENDM2Qg", "--user", "n", "--password-file", str(password)]
        assert run(["storage", "format", "-c", str(file), *options]) == Exit.OK
        stack.callback(node.kill)
        node.launch()
    for node in both.values():
        node.wait_ready()


def test_a_joining_node_names_the_dynamic_configs_that_it_inherits(tmp_path: Path, stack: ExitStack) -> None:
    first = first_node(tmp_path / "a", stack)
    lost, new = (Node(tmp_path / name, "--join", first.bootstrap, "-X", "node.id=2") for name in "bc")
    stack.callback(lost.kill)
    stack.callback(new.kill)
    lost.start()
    assert run(["cluster", "alter", "2", "--set", "log.retention.ms=86400000", "-b", first.bootstrap]) == Exit.OK
    lost.stop()
    connection = Connection.build(first.bootstrap, "")
    wait_until(lambda: nodes(connection).away, "it is fenced")
    unregister_broker(connection, 2)
    wait_until(lambda: 2 not in nodes(connection).brokers, "it is unregistered")
    new.start()
    assert "inherits log.retention.ms=86400000" in new.log_path.read_text()
