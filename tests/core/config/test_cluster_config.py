"""Settings that name other nodes: parsed as Kafka does, and refused where a node could not be reached."""

from __future__ import annotations

import socket

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse, table
from moldau.core.config import cluster_config
from moldau.core.config.broker_config import BrokerConfig, ListenerAddress
from moldau.core.config.cluster_config import (
    ClusterConfig,
    ConfiguredVoter,
    advertised_controllers,
    controller_listener,
    inter_broker_listener,
    is_multi_node,
    parse_voters,
)
from tests.support.brokers import kafka_properties

THREE = {
    "process.roles": "broker,controller",
    "node.id": "2",
    "listeners": "PLAINTEXT://10.0.0.2:9092,CONTROLLER://:9093",
    "controller.listener.names": "CONTROLLER",
    "controller.quorum.voters": "1@a:9093,2@b:9193,3@c:9093",
}


NAMED = {"controller.quorum.bootstrap.servers": "a:1,b:1"}


def configs(given: dict[str, str]) -> tuple[BrokerConfig, ClusterConfig]:
    def pick(rows: object) -> dict[str, str]:
        return {key: text for key, text in given.items() if key in rows}  # type: ignore[operator]

    return parse(BrokerConfig, pick(table(BrokerConfig))), parse(ClusterConfig, pick(table(ClusterConfig)))


def test_voters_are_parsed_with_ipv6_addresses() -> None:
    assert parse_voters(["1@a:9093", "2@[::1]:1"]) == (ConfiguredVoter(1, "a", 9093), ConfiguredVoter(2, "::1", 1))


@pytest.mark.parametrize("text", ["a:9093", "x@a:1", "1@a", "1@a:b", "1@a:70000", "1@", "-1@a:1"])
def test_a_malformed_voter_is_rejected(text: str) -> None:
    with pytest.raises(ConfigError, match="expected"):
        parse_voters([text])


def test_a_node_of_a_three_node_cluster_passes_the_check() -> None:
    config, cluster = configs(THREE)
    cluster_config.check(config, cluster)
    assert is_multi_node(config)
    assert inter_broker_listener(config, cluster) == "PLAINTEXT"
    assert controller_listener(config) == "CONTROLLER"


def test_a_node_on_its_own_needs_no_settings() -> None:
    config, cluster = configs({"listeners": "INSIDE://:1", "listener.security.protocol.map": "INSIDE:PLAINTEXT"})
    cluster_config.check(config, cluster)
    assert not is_multi_node(config)
    assert inter_broker_listener(config, cluster) == "INSIDE"


@pytest.mark.parametrize("file", [kafka_properties.SERVER, kafka_properties.BROKER, kafka_properties.CONTROLLER])
def test_the_sample_files_of_apache_kafka_pass_the_check(file: dict[str, str]) -> None:
    cluster_config.check(*configs(file))


@pytest.mark.parametrize(
    ("more", "where"),
    [
        ({}, ListenerAddress("CONTROLLER", "b", 9193)),
        ({"controller.quorum.voters": ""}, ListenerAddress("CONTROLLER", "localhost", 9093)),
        ({"controller.quorum.voters": "", **NAMED}, ListenerAddress("CONTROLLER", socket.getfqdn(), 9093)),
        ({"advertised.listeners": "CONTROLLER://x:5"}, ListenerAddress("CONTROLLER", "x", 5)),
        ({"listeners": "PLAINTEXT://:1,CONTROLLER://10.0.0.2:7"}, ListenerAddress("CONTROLLER", "10.0.0.2", 7)),
    ],
)
def test_the_advertised_controller_address_follows_the_settings(more: dict[str, str], where: ListenerAddress) -> None:
    assert advertised_controllers(configs({**THREE, **more})[0]) == [where]


@pytest.mark.parametrize(
    ("changed", "says"),
    [
        ({"node.id": "7"}, "the node id 7 must be included in the set of voters"),
        ({"controller.quorum.bootstrap.servers": "nonsense"}, "expected HOST:PORT"),
        ({"process.roles": "broker"}, "the node id 2 must not be included"),
        ({"process.roles": "broker", "node.id": "7"}, "must not contain a value appearing in the 'listeners'"),
        ({"process.roles": "controller"}, "must only contain KRaft controller listeners"),
        ({"process.roles": "broker", "controller.quorum.voters": ""}, "to the addresses of the controllers"),
        ({"controller.listener.names": ""}, "must contain at least one value"),
        ({"controller.listener.names": "CONTROLLER,OTHER"}, "OTHER is not there"),
        ({"inter.broker.listener.name": "INSIDE"}, "INSIDE is not among PLAINTEXT"),
        ({"security.inter.broker.protocol": "SSL"}, "SSL is not among PLAINTEXT"),
    ],
)
def test_conflicting_cluster_settings_are_rejected(changed: dict[str, str], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        cluster_config.check(*configs({**THREE, **changed}))


def test_a_lone_controller_must_be_among_its_voters() -> None:
    with pytest.raises(ConfigError, match="the node id 1 must be included in the set of voters"):
        cluster_config.check(*configs({"controller.quorum.voters": "7@a:1"}))


@pytest.mark.parametrize(
    ("server", "founds"),
    [
        ("", True),
        ("localhost:9093", True),
        ("127.0.0.2:9093", True),
        ("[::1]:9093", True),
        (f"{socket.gethostname()}:9093", True),
        ("localhost:9095", False),
        ("198.51.100.7:9093", False),
        ("a:9093,b:9093", False),
    ],
)
def test_a_controller_begins_a_quorum_unless_another_one_is_named(server: str, founds: bool) -> None:
    """Else a second node would silently be a cluster of its own, with the same id."""
    settings = {
        "listeners": "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.bootstrap.servers": server,
    }
    assert cluster_config.bootstraps_quorum(parse(BrokerConfig, settings)) == founds
