"""`moldau serve --join` before a node starts. Real nodes: tests/interop/cluster."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from moldau.cli.broker import serve_join
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.quorum import ClusterNodes
from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError, StorageError
from moldau.core.log.recovery.checkpoint_files import MetaProperties, decode_meta_properties, encode_meta_properties
from moldau.core.server.cluster.join_security import JoinSecurity

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"
KNOWN = ClusterNodes(CLUSTER_ID, {}, {1: ("a", 9092)}, frozenset(), {1: ("a", 9093)}, "CONTROLLER")


def join(directory: Path, cluster: ClusterNodes = KNOWN, listeners: str = "PLAINTEXT://d:9092") -> dict[str, str]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "check", lambda _: None)
        patch.setattr(serve_join, "nodes", lambda _: cluster)
        patch.setattr(serve_join, "security_of_cluster", lambda *_: JoinSecurity({}, [], ["PLAINTEXT"]))
        own = {"log.dirs": str(directory), "listeners": listeners}
        node = serve_join.JoiningNode(Connection.build("a:9092", ""), own, print)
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
