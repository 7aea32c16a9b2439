"""`moldau serve --join` before a node starts. Real nodes: tests/interop/cluster."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from moldau.cli.broker import serve_join
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.main import run
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.quorum import ClusterNodes, nodes
from moldau.client.config import Connection
from moldau.client.errors import Unreachable
from moldau.client.model import ConfigDescription
from moldau.core.base.defaults import NEW_DEFAULTS
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, StorageError
from moldau.core.config.shared_settings import agreed, compare
from moldau.core.log.recovery.checkpoint_files import MetaProperties, decode_meta_properties, encode_meta_properties
from moldau.core.server.cluster.join_security import JoinSecurity
from moldau.core.server.cluster.join_state import JoinState
from moldau.core.server.process import runner
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import free_port

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
KNOWN = ClusterNodes(
    CLUSTER_ID,
    levels={},
    brokers={1: ("a", 9092)},
    away=frozenset(),
    controllers={1: ("a", 9093)},
    listener="CONTROLLER",
)


def join(
    directory: Path,
    cluster: ClusterNodes = KNOWN,
    listeners: str = "PLAINTEXT://d:9092",
    *,
    static: Mapping[int, Mapping[str, str]] = {},
    own: Mapping[str, str] = {},
    former_max_id: int = 0,
) -> dict[str, str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "check", lambda _: None)
        patch.setattr(serve_join, "nodes", lambda _: cluster)
        patch.setattr(serve_join, "security_of_cluster", lambda *_: JoinSecurity({}, [], ["PLAINTEXT"]))
        patch.setattr(serve_join, "shared_settings_of_cluster", lambda *_: compare(static))
        patch.setattr(serve_join, "former_max_id", lambda _: former_max_id)
        own = {"log.dirs": str(directory), "listeners": listeners, **own}
        node = serve_join.JoiningNode(Connection.build("a:9092", ""), own, print, print)
        settings = node.settings()
        node.prepare()
    return settings


def format_as(directory: Path, node_id: int) -> None:
    (directory / "meta.properties").write_bytes(encode_meta_properties(MetaProperties(CLUSTER_ID, node_id, b"d" * 16)))


def test_an_interrupted_first_start_keeps_its_id_only_if_it_registered_it(tmp_path: Path) -> None:
    assert join(tmp_path)["node.id"] == "2"
    format_as(tmp_path, 2)
    own = replace(KNOWN, brokers={**KNOWN.brokers, 2: ("d", 9092)}, away=frozenset({2}))
    assert join(tmp_path, own)["node.id"] == "2"
    assert join(tmp_path, replace(own, brokers={**KNOWN.brokers, 2: ("e", 9092)}))["node.id"] == "3"
    assert decode_meta_properties((tmp_path / "meta.properties").read_bytes()).node_id == 3


def test_a_directory_with_partitions_never_gets_another_id(tmp_path: Path) -> None:
    join(tmp_path)
    format_as(tmp_path, 7)
    (tmp_path / "orders-0").mkdir()
    with pytest.raises(StorageError, match="belongs to node 7"):
        join(tmp_path)


def test_the_directory_of_another_node_is_rejected(tmp_path: Path) -> None:
    format_as(tmp_path, 1)
    with pytest.raises(ConfigError, match="was not added with --join"):
        join(tmp_path)


def test_a_voter_cannot_join_a_static_quorum(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"upgrade --feature kraft\.version=1"):
        join(tmp_path, listeners="PLAINTEXT://d:9092,CONTROLLER://d:9093")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("arguments", [["--join", "a:9092", "--brokers", "2"], ["--profile", "production"]])
def test_options_that_do_not_fit_are_rejected(arguments: list[str]) -> None:
    assert run(["serve", *arguments]) == Exit.USAGE


def test_the_id_of_a_former_node_is_not_chosen(tmp_path: Path) -> None:
    assert join(tmp_path, former_max_id=5)["node.id"] == "6"


def test_an_own_setting_wins_in_any_unit(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    static = {1: {"log.retention.ms": "-1", "num.partitions": "2", "broker.rack": "a"}}
    settings = join(tmp_path, static=static, own={"log.retention.hours": "1"})
    assert settings.keys() & static[1].keys() == {"num.partitions"}
    assert capsys.readouterr().out.splitlines() == [
        "settings taken over from the cluster: num.partitions=2",
        "this node's own settings override the cluster's log.retention.ms=-1",
    ]


def test_a_login_setting_that_only_the_new_node_has_is_reported(tmp_path: Path, capsys) -> None:
    join(tmp_path, own={"sasl.enabled.mechanisms": "SCRAM-SHA-512"})
    assert "this node sets sasl.enabled.mechanisms, but the cluster did not" in capsys.readouterr().out


def test_the_user_must_choose_where_the_nodes_differ(tmp_path: Path) -> None:
    static = {1: {"allow.everyone.if.no.acl.found": "true"}, 2: {}}
    with pytest.raises(CliError, match="is true on node 1 but false on node 2"):
        join(tmp_path, static=static)
    assert not list(tmp_path.iterdir())
    join(tmp_path, static=static, own={"allow.everyone.if.no.acl.found": "false"})


def test_a_voter_does_not_join_without_the_settings_of_a_controller(tmp_path: Path) -> None:
    dedicated = replace(KNOWN, levels={"kraft.version": 1}, controllers={9: ("c", 9093)})
    with pytest.raises(CliError, match="the controllers' settings cannot be read"):
        join(tmp_path, dedicated, "PLAINTEXT://d:9092,CONTROLLER://d:9093")


@pytest.mark.parametrize("own", [{}, {"broker.rack": "c"}])
def test_a_missing_rack_is_reported_if_the_cluster_has_racks(tmp_path: Path, capsys, own: dict[str, str]) -> None:
    join(tmp_path, replace(KNOWN, racks=frozenset("ab")), own=own)
    assert ("racks (a, b): set broker.rack" in capsys.readouterr().out) == (not own)


def test_a_format_marker_stops_a_node_whose_disk_is_not_mounted(tmp_path: Path) -> None:
    own = {"moldau.auto.format.marker.dir": str(tmp_path / "markers")}
    join(tmp_path / "mounted", own=own)
    format_as(tmp_path / "mounted", 2)
    (tmp_path / "markers").mkdir()
    (tmp_path / "markers" / "node-2").touch()
    join(tmp_path / "mounted", own=own)
    with pytest.raises(CliError, match="is its disk mounted"):
        join(tmp_path / "empty", own=own)
    assert not (tmp_path / "empty").exists()
    assert join(tmp_path / "empty", own={**own, "node.id": "3"})["node.id"] == "3"


def test_a_voter_with_a_new_disk_returns_only_with_its_id_and_address(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(serve_join, "controller_settings_problem", lambda _: None)
    running = replace(
        KNOWN,
        levels={"kraft.version": 1},
        brokers={**KNOWN.brokers, 2: ("d", 9092)},
        controllers={**KNOWN.controllers, 2: ("d", 9093)},
    )
    stopped = replace(running, away=frozenset({2}))
    listeners = "PLAINTEXT://d:9092,CONTROLLER://d:9093"
    with pytest.raises(CliError, match="node 2 has this address"):
        join(tmp_path, stopped, listeners)
    for cluster, given in [(running, listeners), (stopped, "PLAINTEXT://d:9092"), (stopped, "PLAINTEXT://e:9092")]:
        with pytest.raises(ConfigError, match="already has a node 2"):
            join(tmp_path, cluster, given, own={"node.id": "2"})
    settings = join(tmp_path, stopped, listeners, own={"node.id": "2"})
    assert (settings["node.id"], settings["controller.quorum.bootstrap.servers"]) == ("2", "a:9093,d:9093")


def test_a_brokers_dynamic_config_stops_a_join_until_it_is_the_default(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")

        def shared_after(*change: str) -> dict[str, str]:
            assert run(["cluster", "alter", *change, "-b", connection.bootstrap]) == Exit.OK
            return agreed(serve_join.shared_settings_of_cluster(connection, nodes(connection)))

        for target, value in [("1", -1), ("--default", 1000)]:
            with pytest.raises(ConfigError, match=r"--default --set log\.retention\.ms=-1"):
                shared_after(target, "--set", f"log.retention.ms={value}")
        assert "log.retention.ms" not in shared_after("--default", "--set", "log.retention.ms=-1")


def test_the_security_settings_of_a_listener_are_taken_over_without_their_secrets(tmp_path: Path) -> None:
    visible = {
        "listener.name.tls.ssl.principal.mapping.rules": "RULE:^CN=(.*),OU=prod$/$1/",
        "listener.name.sso.sasl.oauthbearer.expected.issuer": "prod",
        "listener.name.sso.oauthbearer.connections.max.reauth.ms": "60000",
    }
    needed = ["listener.name.sso.oauthbearer.sasl.jaas.config", "listener.name.tls.ssl.key.password"]
    secrets = dict.fromkeys([*needed, "listener.name.sso.scram-sha-256.sasl.jaas.config"], "secret")
    with InProcessBroker(tmp_path, {**visible, **secrets}) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        security = serve_join.security_of_cluster(connection, nodes(connection))
    assert (security.settings, security.secrets) == (visible, needed)


def test_a_joining_node_takes_the_clusters_set_of_defaults_but_not_its_values(tmp_path, monkeypatch, capsys):
    started = []
    monkeypatch.setattr(runner, "serve", lambda settings: started.append(settings) or 0)
    monkeypatch.delenv("MOLDAU_DEFAULTS")
    with InProcessBroker(tmp_path / "first", {"defaults": "0.7", "default.replication.factor": "2"}) as broker:
        flags = ["--data-dir", str(tmp_path / "second"), "--listener", f"127.0.0.1:{free_port()}"]
        monkeypatch.setattr(serve_join, "nodes", lambda _: replace(KNOWN, brokers={1: ("127.0.0.1", broker.port)}))
        assert run(["serve", "--join", f"127.0.0.1:{broker.port}", *flags]) == 0
    assert (started[0]["defaults"], started[0]["default.replication.factor"]) == ("0.7", "2")
    assert [row.key for row in NEW_DEFAULTS if row.key in started[0]] == ["default.replication.factor"]
    assert "override the cluster's" not in capsys.readouterr().err


def test_a_broker_that_finds_no_controller_names_the_setting_with_their_addresses(tmp_path: Path) -> None:
    settings = {
        "moldau.cluster.id": CLUSTER_ID,
        "process.roles": "broker",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": f"127.0.0.1:{free_port()}",
        "initial.broker.registration.timeout.ms": "100",
    }
    with pytest.raises(ConfigError, match="If the controllers were replaced"), InProcessBroker(tmp_path, settings):
        pass


def serve_joined(directory: Path, patch: pytest.MonkeyPatch, brokers: list[dict[str, str]], *listeners: str) -> int:
    """The exit code of `serve --join` up to the node's start. `brokers`: the configs that each one lists."""

    def broker_configs(_: Admin, node: int) -> list[ConfigDescription]:
        return [ConfigDescription(name, value, "STATIC_BROKER_CONFIG") for name, value in brokers[node].items()]

    cluster = replace(KNOWN, brokers={node: ("a", 9000 + node) for node in range(len(brokers))})
    patch.setattr(Connection, "check", lambda _: None)
    patch.setattr(Admin, "__init__", lambda *_: None)
    patch.setattr(Admin, "broker_configs", broker_configs)
    patch.setattr(serve_join, "nodes", lambda _: cluster)
    patch.setattr(serve_join, "shared_settings_of_cluster", lambda *_: {})
    patch.setattr(serve_join, "former_max_id", lambda _: 0)
    patch.setattr(runner, "serve", lambda _: Exit.OK)
    flags = [f"--listener={listener}" for listener in listeners]
    return run(["serve", "--join", "a:9092", "--data-dir", str(directory), *flags])


def test_a_node_does_not_join_without_a_listener_of_the_others(tmp_path: Path, monkeypatch, capsys) -> None:
    inside = {
        "listeners": "INSIDE://:1",
        "inter.broker.listener.name": "INSIDE",
        "listener.security.protocol.map": "INSIDE:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
    }
    brokers = [inside, {**inside, "listeners": "INSIDE://:1,PLAINTEXT://:2"}]
    assert serve_joined(tmp_path, monkeypatch, brokers, "9092") == Exit.ERROR
    assert "add --listener PLAINTEXT://HOST:PORT" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())
    assert serve_joined(tmp_path, monkeypatch, brokers, "9092", "PLAINTEXT://127.0.0.1:9094") == Exit.OK


def test_a_secured_listener_needs_a_broker_that_reveals_its_settings(tmp_path: Path, monkeypatch, capsys) -> None:
    def old(protocol: str) -> dict[str, str]:
        protocols = f"PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,EXT:{protocol}"
        listeners = "PLAINTEXT://:1,EXT://:2"
        return {"moldau.event.loop": "auto", "listeners": listeners, "listener.security.protocol.map": protocols}

    listeners = ("9092", "EXT://127.0.0.1:9094")
    assert serve_joined(tmp_path, monkeypatch, [old("PLAINTEXT")], *listeners) == Exit.OK
    secured = {**old("SASL_PLAINTEXT"), "sasl.enabled.mechanisms": "SCRAM-SHA-512"}
    assert serve_joined(tmp_path, monkeypatch, [secured], *listeners) == Exit.ERROR
    assert "listener.name.ext.* cannot be read" in capsys.readouterr().err
    upgraded = {**secured, "moldau.rejoin.enable": "false"}
    assert serve_joined(tmp_path, monkeypatch, [secured, upgraded], *listeners) == Exit.OK


@pytest.fixture
def restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., dict[str, str]]:
    """Like `join`, after the first start in `tmp_path` has succeeded."""

    def restarted(cluster_id: str | None = CLUSTER_ID, **arguments: Any) -> dict[str, str]:
        def describe(_: object) -> SimpleNamespace:
            if cluster_id is None:
                raise Unreachable("a:9092 is down")
            return SimpleNamespace(cluster_id=cluster_id)

        monkeypatch.setattr(serve_join, "BrokerPool", nullcontext)
        monkeypatch.setattr(serve_join, "describe_cluster", describe)
        if (tmp_path / "join.pending").exists():
            (tmp_path / "join.pending").rename(tmp_path / "join.json")
        return join(tmp_path, **arguments)

    return restarted


def test_a_setting_that_was_removed_from_the_nodes_file_does_not_stay_in_force(tmp_path: Path, restart) -> None:
    name = "allow.everyone.if.no.acl.found"
    join(tmp_path, static={1: {name: "true", "num.partitions": "2"}}, own={name: "true", "num.partitions": "4"})
    assert restart(own={name: "false"})["num.partitions"] == "2"
    with pytest.raises(CliError, match=f"joined with {name}=true"):
        restart()
    stored = json.loads((tmp_path / "join.json").read_text())
    del stored["settings"][name]
    (tmp_path / "join.json").write_text(json.dumps(stored))
    assert name not in restart()


def test_a_joined_node_does_not_restart_with_the_address_of_another_cluster(tmp_path: Path, restart) -> None:
    assert join(tmp_path) == restart() == restart(None)
    with pytest.raises(CliError, match="belongs to another cluster"):
        restart("b3RoZXItY2x1c3Rlci1pZA")


@pytest.mark.parametrize("was_voter", [False, True])
def test_listeners_that_contradict_the_stored_role_are_explained(tmp_path: Path, restart, was_voter: bool) -> None:
    listeners = ["PLAINTEXT://d:9092", "PLAINTEXT://d:9092,CONTROLLER://d:9093"]
    join(tmp_path, replace(KNOWN, levels={"kraft.version": 1}), listeners[was_voter])
    restart(listeners=listeners[was_voter])
    with pytest.raises(CliError, match="joined as a controller" if was_voter else "joined as a broker only"):
        restart(listeners=listeners[not was_voter])


@pytest.mark.parametrize("chosen", [{"log.retention.ms": "-1"}, {"log.retention.hours": "9000"}])
def test_a_value_chosen_between_the_brokers_does_not_fall_back_to_the_default(tmp_path: Path, restart, chosen) -> None:
    static = {1: {"log.retention.ms": "-1"}, 2: {"log.retention.ms": "315360000000"}}
    assert join(tmp_path, static=static, own=chosen) == restart(own=chosen)
    with pytest.raises(CliError, match=r"joined with log\.retention"):
        restart()


def test_a_missing_secret_says_how_to_drop_it() -> None:
    state = JoinState({}, ["delegation.token.secret.key"])
    with pytest.raises(CliError) as raised:
        serve_join.joined_settings(state, {}, Connection.build("a:9092", ""))
    assert 'delete it from "secrets"' in str(raised.value.hint)


def test_the_rights_for_a_first_start_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    def denied(_: Connection) -> ClusterNodes:
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)

    monkeypatch.setattr(Connection, "check", lambda _: None)
    monkeypatch.setattr(serve_join, "nodes", denied)
    assert run(["serve", "--join", "a:9092", "--data-dir", str(tmp_path)]) != Exit.OK
    assert "describe,describe-configs on cluster" in capsys.readouterr().err
