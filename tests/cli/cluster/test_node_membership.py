"""`moldau cluster join` and `leave` with a cluster in memory. Real nodes: tests/interop/cluster."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from moldau.cli.cluster import node_membership as commands
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin import quorum as admin_quorum
from moldau.client.admin.configs import BrokerConfigSources
from moldau.client.admin.quorum import ClusterNodes, QuorumInfo, QuorumNodeInfo
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.model import ConfigDescription, PartitionInfo, TopicDescription
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.base.properties import parse_properties
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port
from tests.support.cli.fake_cluster import FakeCluster
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until

ADDRESSES = {1: ("here", 9092), 2: ("there", 9092), 3: ("gone", 9092)}
KNOWN = ClusterNodes(
    cluster_id="its-id",
    levels={"kraft.version": 1},
    brokers=ADDRESSES,
    away=frozenset({3}),
    controllers={1: ("here", 9093)},
    listener="CONTROLLER",
)


class ClusterMembership:
    """What was asked for, in order."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.cluster = FakeCluster()
        self.asked: list[tuple[object, ...]] = []
        self.voters: tuple[int, ...] = (1, 2, 3)
        monkeypatch.setattr(commands, "LOOK_S", 0)
        monkeypatch.setattr(commands, "Admin", self.cluster)
        monkeypatch.setattr(commands, "drain", lambda _, __, id, yes, rate: self.asked.append(("drain", id, rate)))
        monkeypatch.setattr(commands, "nodes", lambda _: self.nodes())
        monkeypatch.setattr(commands, "_announce_departure", lambda _, id: self.asked.append(("tell", id)))
        monkeypatch.setattr(commands, "alter_default_list", lambda *_, is_listed: None)
        monkeypatch.setattr(commands, "describe_broker_configs", lambda *_: [])
        monkeypatch.setattr(
            commands, "broker_config_sources", lambda *_: BrokerConfigSources({"num.partitions": "2"}, {}, {})
        )
        monkeypatch.setattr(commands, "remove_voter", lambda _, *who: self.asked.append(("take vote", *who)))
        monkeypatch.setattr(commands, "unregister_broker", lambda _, id, **__: self.asked.append(("forget", id)))
        monkeypatch.setattr(commands, "quorum", lambda _: self.quorum())

    def quorum(self) -> QuorumInfo:
        return QuorumInfo(
            leader=1,
            epoch=5,
            high_watermark=9,
            replicas=tuple(QuorumNodeInfo(id, f"dir-{id}", "voter", 9, 0) for id in self.voters),
        )

    def nodes(self) -> ClusterNodes:
        return replace(KNOWN, brokers={id: at for id, at in ADDRESSES.items() if ("forget", id) not in self.asked})

    def configure(self, settings: dict[str, str]) -> None:
        entries = [ConfigDescription(name, value, "STATIC_BROKER_CONFIG") for name, value in settings.items()]
        self.cluster.broker_configs = lambda node_id: entries  # type: ignore[method-assign]


@pytest.fixture
def membership(monkeypatch: pytest.MonkeyPatch) -> ClusterMembership:
    return ClusterMembership(monkeypatch)


def test_settings_are_printed_or_saved(
    membership: ClusterMembership, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["cluster", "join"]) == Exit.OK
    told = capsys.readouterr()
    assert "node.id=4\n" in told.out
    assert "num.partitions=2\n" in told.out
    assert "moldau serve -c FILE" in told.err
    path = tmp_path / "new.properties"
    assert run(["cluster", "join", "--id", "9", "--controller", "new:9093", "--save", str(path)]) == Exit.OK
    assert "node.id=9\n" in path.read_text()
    assert "--listener CONTROLLER://new:9093" in capsys.readouterr().err
    assert run(["cluster", "join", "--id", "1"]) == Exit.ERROR
    assert "has a node 1" in capsys.readouterr().err
    assert run(["cluster", "join", "--id", "2147483648"]) == Exit.USAGE


def test_a_node_that_cannot_end_itself_is_drained_and_the_user_is_told_to_stop_it(
    membership: ClusterMembership, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.OK
    assert membership.asked == [("drain", 2, None), ("take vote", 2, "dir-2")]
    assert "stop it, then run this command again" in capsys.readouterr().err


def test_leave_waits_until_the_active_controller_has_found_its_successor(
    membership: ClusterMembership, monkeypatch: pytest.MonkeyPatch
) -> None:
    voters = membership.quorum()
    others = replace(voters, leader=2, replicas=voters.replicas[1:])
    found = replace(
        others,
        replicas=(*others.replicas, QuorumNodeInfo(id=1, directory_id="dir-1", role="observer", end_offset=9, lag=0)),
    )
    answers = [voters, voters, None, others, found, found]

    def quorum(_connection: object) -> QuorumInfo:
        if answer := answers.pop(0):
            return answer
        raise KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)

    monkeypatch.setattr(commands, "quorum", quorum)
    assert run(["cluster", "leave", "1", "--yes"]) == Exit.OK
    assert answers == [found]


def test_a_stopped_node_is_emptied_and_unregistered(
    membership: ClusterMembership, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["cluster", "leave", "3", "--yes"]) == Exit.OK
    assert membership.asked == [("drain", 3, None), ("take vote", 3, "dir-3"), ("forget", 3)]
    assert "node with id 3 may be cordoned" in capsys.readouterr().err  # the controller is of an earlier release


def test_a_cluster_that_cannot_record_a_departure_still_removes_the_node(
    membership: ClusterMembership, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(commands, "alter_default_list", Mock(side_effect=KafkaError(ErrorCode.INVALID_CONFIG)))
    assert run(["cluster", "leave", "3", "--yes"]) == Exit.OK
    assert "keep it stopped" in capsys.readouterr().err


def test_a_running_node_is_told_before_it_loses_its_vote(
    membership: ClusterMembership, capsys: pytest.CaptureFixture[str]
) -> None:
    membership.configure({commands.LEAVE_REQUESTED: "-1", commands.AUTO_JOIN: "true"})
    assert run(["cluster", "leave", "2", "--yes", "--throttle", "5MB"]) == Exit.OK
    assert membership.asked == [("drain", 2, 5_000_000), ("tell", 2), ("take vote", 2, "dir-2"), ("forget", 2)]
    assert capsys.readouterr().err.splitlines() == [
        "node 2 has been drained",
        "node 2 has left the cluster: it shuts down by itself",
    ]


def test_with_an_older_controller_the_user_is_told_to_stop_the_node(
    membership: ClusterMembership, monkeypatch, capsys
) -> None:
    membership.configure({commands.LEAVE_REQUESTED: "-1", commands.AUTO_JOIN: "true"})
    monkeypatch.setattr(commands, "_announce_departure", Mock(side_effect=KafkaError(ErrorCode.INVALID_CONFIG)))
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.OK
    assert membership.asked == [("drain", 2, None)]
    assert "stop it, then run this command again" in capsys.readouterr().err
    membership.voters = (1, 2)
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.ERROR
    assert "the quorum would lose its majority" in capsys.readouterr().err


def test_a_node_that_stops_during_the_drain_is_removed(membership: ClusterMembership, monkeypatch) -> None:
    membership.configure({commands.LEAVE_REQUESTED: "-1"})
    monkeypatch.setattr(
        commands, "nodes", lambda _: replace(membership.nodes(), away=frozenset({2} if membership.asked else ()))
    )
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.OK
    assert membership.asked == [("drain", 2, None), ("take vote", 2, "dir-2"), ("forget", 2)]


def test_a_node_that_is_unreachable_but_not_yet_fenced_needs_another_call(
    membership: ClusterMembership, monkeypatch, capsys
) -> None:
    membership.configure({commands.LEAVE_REQUESTED: "-1"})
    monkeypatch.setattr(commands, "_announce_departure", Mock(side_effect=Unreachable("refused")))
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.ERROR
    assert "run this command again" in capsys.readouterr().err


@pytest.mark.parametrize(("is_terminal", "typed", "leaves"), [(True, "n", False), (True, "y", True), (False, "", True)])
def test_removing_an_empty_running_node_is_confirmed_only_at_a_terminal(
    membership: ClusterMembership, monkeypatch: pytest.MonkeyPatch, is_terminal: bool, typed: str, leaves: bool
) -> None:
    membership.configure({commands.LEAVE_REQUESTED: "-1"})
    stdin = io.StringIO(f"{typed}\n")
    monkeypatch.setattr(stdin, "isatty", lambda: is_terminal)
    monkeypatch.setattr("sys.stdin", stdin)
    assert run(["cluster", "leave", "2"]) == (Exit.OK if leaves else Exit.ERROR)
    assert bool(membership.asked) == leaves


def test_join_names_the_racks_of_the_cluster(membership: ClusterMembership, monkeypatch, capsys) -> None:
    monkeypatch.setattr(commands, "nodes", lambda _: replace(KNOWN, racks=frozenset("ab")))
    assert run(["cluster", "join"]) == Exit.OK
    assert "racks (a, b): set broker.rack" in capsys.readouterr().err


def test_a_supervised_broker_is_not_told_to_end_itself(membership: ClusterMembership) -> None:
    membership.voters = (1,)
    membership.configure({commands.LEAVE_REQUESTED: "-1", "moldau.shared.listeners": "PLAINTEXT://here:9092"})
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.OK
    assert membership.asked == [("drain", 2, None)]


def test_unregistering_is_repeated_during_an_election(
    membership: ClusterMembership, monkeypatch: pytest.MonkeyPatch
) -> None:
    errors = [ErrorCode.NOT_CONTROLLER, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.BROKER_ID_NOT_REGISTERED]

    def unregister(_connection: object, id: int, **__: bool) -> None:
        membership.asked.append(("forget", id))
        raise KafkaError(errors.pop(0))

    monkeypatch.setattr(commands, "unregister_broker", unregister)
    assert run(["cluster", "leave", "3", "--yes"]) == Exit.OK
    assert errors == []


def test_a_voter_stays_while_the_majority_needs_it(
    membership: ClusterMembership, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    *running, gone = membership.quorum().replicas
    state = replace(membership.quorum(), replicas=(*running, replace(gone, silent_ms=60_000)))
    monkeypatch.setattr(commands, "quorum", lambda _: state)
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.ERROR
    assert "no majority, because node 3 does not respond" in capsys.readouterr().err
    assert membership.asked == []
    assert run(["cluster", "leave", "3", "--yes"]) == Exit.OK


@pytest.mark.parametrize("settings", [{}, {commands.LEAVE_REQUESTED: "-1"}])
def test_a_voter_that_has_just_died_does_not_count_for_the_majority(
    membership: ClusterMembership, capsys, monkeypatch, settings
) -> None:
    membership.configure(settings)
    *running, gone = membership.quorum().replicas
    state = replace(membership.quorum(), replicas=(*running, replace(gone, silent_ms=4000)))
    monkeypatch.setattr(commands, "quorum", lambda _: state)
    monkeypatch.setattr(commands, "SILENT_MS", 0)
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.ERROR
    assert "no majority, because node 3 does not respond" in capsys.readouterr().err
    assert membership.asked == [("drain", 2, None)]


def test_leave_fails_if_a_controller_only_node_becomes_a_voter_again(
    membership: ClusterMembership, capsys, monkeypatch
) -> None:
    membership.voters = (1, 9)
    assert run(["cluster", "leave", "9", "--yes"]) == Exit.ERROR
    assert "has become a voter again" in capsys.readouterr().err
    monkeypatch.setattr(commands, "remove_voter", lambda *_: setattr(membership, "voters", (1,)))
    assert run(["cluster", "leave", "9", "--yes"]) == Exit.OK


def test_leave_succeeds_for_a_node_that_has_left_but_not_for_an_unknown_one(membership, capsys, monkeypatch) -> None:
    monkeypatch.setattr(
        commands, "describe_broker_configs", lambda *_: [ConfigDescription(commands.DEPARTED, "7,88", "")]
    )
    assert run(["cluster", "leave", "8"]) == Exit.NOT_FOUND
    assert run(["cluster", "leave", "7"]) == Exit.OK
    assert "node 7 has left the cluster" in capsys.readouterr().err
    assert membership.asked == []


def test_an_unregistered_node_that_still_has_replicas_is_drained(membership: ClusterMembership) -> None:
    membership.cluster.held["t"] = TopicDescription("t", "id", False, (PartitionInfo(0, 1, (1, 8), (1,)),))
    assert run(["cluster", "leave", "8", "--yes"]) == Exit.OK
    assert membership.asked == [("drain", 8, None)]


def test_nothing_is_moved_from_a_controller_that_cannot_leave(
    membership: ClusterMembership, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "nodes", lambda _: replace(KNOWN, levels={}))
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.ERROR
    assert "upgrade --feature kraft.version=1" in capsys.readouterr().err
    assert membership.asked == []
    membership.voters = (1,)
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.OK  # a broker only


def test_leave_is_rejected_if_the_remaining_controllers_would_lack_a_majority(
    membership: ClusterMembership, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    membership.voters = (1,)
    assert run(["cluster", "leave", "1", "--yes"]) == Exit.ERROR
    assert "node 1 is the only controller" in capsys.readouterr().err
    membership.voters = (1, 2)
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.OK  # its vote goes before it stops
    joins = [ConfigDescription(commands.AUTO_JOIN, "true", "STATIC_BROKER_CONFIG")]
    monkeypatch.setattr(membership.cluster, "broker_configs", lambda _: joins, raising=False)
    assert run(["cluster", "leave", "2", "--yes"]) == Exit.ERROR  # it would get it back
    assert "the quorum would lose its majority" in capsys.readouterr().err


@pytest.mark.slow
def test_a_node_joins_a_secured_cluster_with_the_printed_settings(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    site = Site(tmp_path)
    saved = tmp_path / "node-2.properties"
    jaas = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="n" password="pw" user_n="pw";'
    secrets = {f"listener.name.{name}.plain.sasl.jaas.config": jaas for name in ("controller", "inside")}
    security = {
        **site.keys(),
        "listener.security.protocol.map": "INSIDE:SASL_SSL,CONTROLLER:SASL_SSL",
        "inter.broker.listener.name": "INSIDE",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "authorizer.class.name": STANDARD_AUTHORIZER,
        "super.users": "User:n",
        "ssl.principal.mapping.rules": r"RULE:^CN=(\w+)$/$1/",
    }
    port = free_port()
    listeners = f"INSIDE://127.0.0.1:{port},CONTROLLER://127.0.0.1:{free_port()}"
    first = {**security, **secrets, "listeners": listeners, "controller.listener.names": "CONTROLLER"}
    login = {"security.protocol": "SASL_SSL", "ssl.ca.location": site.ca, "sasl.mechanism": "PLAIN"}
    login |= {"sasl.username": "n", "sasl.password": "pw"}
    options = ["-b", f"127.0.0.1:{port}", *(f"-X{name}={value}" for name, value in login.items())]
    with InProcessBroker(tmp_path / "one", first):
        assert run(["cluster", "join", "--save", str(saved), *options]) == Exit.OK
        assert "--listener INSIDE://HOST:PORT" in capsys.readouterr().err
        printed = parse_properties(saved.read_text())
        assert printed.items() >= security.items()
        assert saved.read_text().splitlines()[-2:] == [f"#{name}=" for name in secrets]
        with InProcessBroker(tmp_path / "two", {**printed, **secrets, "listeners": "INSIDE://127.0.0.1:0"}):
            connection = Connection.build(f"127.0.0.1:{port}", "", overrides=login)
            wait_until(lambda: len(admin_quorum.nodes(connection).brokers) == 2, "it has joined")
