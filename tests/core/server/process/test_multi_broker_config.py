"""The settings of several brokers come from those of one, and no two of them need the same."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.config.node_config import parse_node_config
from moldau.core.log.recovery.checkpoint_files import MetaProperties, encode_meta_properties
from moldau.core.protocol.stored.metadata import PartitionChangeRecord, PartitionRecord, TopicRecord
from moldau.core.server.process.multi_broker_config import (
    check_no_broker_omitted,
    cluster_id_of,
    find_omitted_broker,
    multi_broker_settings,
)
from tests.core.server.cluster.test_stored_metadata import store_metadata

ID = "MkU3OEVBNTcwNTJENDM2Qk"
ONE = {"log.dirs": "/data/moldau"}


def made(count: int = 3, **more: str) -> list[dict[str, str]]:
    return multi_broker_settings({**ONE, **{key.replace("_", "."): text for key, text in more.items()}}, count, ID)


def test_each_has_its_own_port_and_directory() -> None:
    found = made()
    assert [each["listeners"] for each in found] == [
        "PLAINTEXT://127.0.0.1:9094,CONTROLLER://127.0.0.1:9093",
        "PLAINTEXT://127.0.0.1:9095",
        "PLAINTEXT://127.0.0.1:9096",
    ]
    assert [each["log.dirs"] for each in found] == ["/data/moldau", "/data/moldau-2", "/data/moldau-3"]
    assert [each["node.id"] for each in found] == ["1", "2", "3"]
    assert {each["moldau.shared.listeners"] for each in found} == {"PLAINTEXT://127.0.0.1:9092"}
    assert len({each["broker.rack"] for each in found}) == 1


def test_each_generated_node_config_is_valid() -> None:
    configs = [parse_node_config(each) for each in made()]
    assert [each.broker.process_roles for each in configs] == [("broker", "controller"), ("broker",), ("broker",)]
    assert configs[1].broker.quorum_bootstrap_servers == ("127.0.0.1:9093",)
    assert {each.broker.cluster_id for each in configs} == {ID}
    assert all(each.broker.shared_endpoints() for each in configs)


def test_given_settings_are_kept_and_ports_count_up_per_broker() -> None:
    first, second = made(
        2,
        node_id="5",
        advertised_listeners="PLAINTEXT://kafka.example:19092",
        broker_rack="r1",
        moldau_metrics_listener="127.0.0.1:9644",
        offsets_topic_replication_factor="3",
    )
    assert first["advertised.listeners"] == "PLAINTEXT://kafka.example:19094"
    assert second["advertised.listeners"] == "PLAINTEXT://kafka.example:19095"
    assert (second["log.dirs"], second["broker.rack"]) == ("/data/moldau-6", "r1")
    assert (first["moldau.metrics.listener"], second["moldau.metrics.listener"]) == ("127.0.0.1:9644", "127.0.0.1:9645")
    assert second["offsets.topic.replication.factor"] == "3"


def test_a_machine_of_a_cluster_keeps_its_controllers() -> None:
    first, second = made(
        2,
        listeners="PLAINTEXT://:9092,CONTROLLER://:9093",
        controller_listener_names="CONTROLLER",
        controller_quorum_voters="1@a:9093,11@b:9093,21@c:9093",
        advertised_listeners="PLAINTEXT://a:9092,CONTROLLER://a:9093",
    )
    assert first["listeners"] == "PLAINTEXT://:9094,CONTROLLER://:9093"
    assert first["advertised.listeners"] == "PLAINTEXT://a:9094,CONTROLLER://a:9093"
    assert second["controller.quorum.voters"] == first["controller.quorum.voters"]
    assert parse_node_config(second).broker.quorum_bootstrap_servers == ()


@pytest.mark.parametrize(
    ("more", "says"),
    [
        ({"listeners": "A://:1,B://:4", "listener.security.protocol.map": "A:PLAINTEXT,B:PLAINTEXT"}, "needed twice"),
        ({"listeners": "SSL://:1"}, "needs a controller listener"),
        ({"listeners": "PLAINTEXT://:0"}, "needs a listener with a fixed port"),
        (
            {
                "process.roles": "controller",
                "listeners": "C://:1",
                "controller.listener.names": "C",
                "controller.quorum.bootstrap.servers": "a:1",
            },
            "--brokers needs the broker role",
        ),
    ],
)
def test_settings_that_cannot_run_side_by_side_are_rejected(more: dict[str, str], says: str) -> None:
    keys = {"ssl.keystore.type": "PEM", "ssl.keystore.location": "/k"}
    with pytest.raises(ConfigError, match=says):
        multi_broker_settings({**ONE, **keys, **more}, 3, ID)


def test_a_cluster_keeps_its_id(tmp_path: Path) -> None:
    config = parse_node_config({"log.dirs": str(tmp_path)}).broker
    assert cluster_id_of(config) != cluster_id_of(config)
    (tmp_path / "meta.properties").write_bytes(encode_meta_properties(MetaProperties(ID, 1, bytes(16))))
    assert cluster_id_of(config) == ID
    assert cluster_id_of(parse_node_config({"log.dirs": "/x", "moldau.cluster.id": "other"}).broker) == "other"


def test_fewer_brokers_only_once_the_others_are_empty(tmp_path: Path) -> None:
    """Also where the partition has no records, and so no directory yet."""
    (tmp_path / "data-3").mkdir()
    meta = encode_meta_properties(MetaProperties(ID, 3, bytes(16)))
    (tmp_path / "data-3" / "meta.properties").write_bytes(meta)
    config = parse_node_config({"log.dirs": str(tmp_path / "data")}).broker
    check_no_broker_omitted(config, 1)
    topic = bytes([7] * 16)
    partitions = [PartitionRecord(index, topic, [broker], [broker]) for index, broker in enumerate((1, 2, 3))]
    store_metadata(tmp_path / "data", [TopicRecord("orders", topic), *partitions])
    check_no_broker_omitted(config, 3)
    with pytest.raises(ConfigError, match=r"leaves out broker 3, but .*data-3 holds orders-2.*start with --brokers 3"):
        check_no_broker_omitted(config, 2)
    assert find_omitted_broker(config, 1) == (3, str(tmp_path / "data-3"), "orders-2")
    moved = PartitionChangeRecord(partition_id=2, topic_id=topic, replicas=[1], isr=[1], leader=1)
    store_metadata(tmp_path / "data", [TopicRecord("orders", topic), *partitions, moved])
    check_no_broker_omitted(config, 1)
