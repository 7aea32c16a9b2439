"""The image's rules, on top of the settings' own."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from moldau.cli.broker import container
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.server.process import runner as server


def test_the_container_listens_on_all_interfaces_by_default() -> None:
    assert container.defaults({}) == {
        "listeners": "PLAINTEXT://0.0.0.0:9092",
        "moldau.metrics.listener": "0.0.0.0:9644",
        "log.dirs": "/var/lib/moldau",
    }


@pytest.mark.parametrize(
    ("advertised", "listeners"),
    [
        ("PLAINTEXT://kafka:29092", "PLAINTEXT://0.0.0.0:29092"),
        ("IN://a.b.c:1, OUT://[::1]:2", "IN://0.0.0.0:1,OUT://0.0.0.0:2"),
        ("nonsense,A://b", "nonsense,A://b"),
    ],
)
def test_listeners_follow_from_the_advertised_ones(advertised: str, listeners: str) -> None:
    assert container.wildcard_listeners(advertised) == listeners
    assert container.defaults({"KAFKA_ADVERTISED_LISTENERS": advertised})["listeners"] == listeners


def test_a_mounted_file_is_the_weakest(tmp_path: Path) -> None:
    mounted = tmp_path / "server.properties"
    assert container.files(("mine",), str(mounted)) == ("mine",)
    mounted.touch()
    assert container.files(("mine",), str(mounted)) == (str(mounted), "mine")


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[Mapping[str, str]]:
    found: list[Mapping[str, str]] = []
    monkeypatch.setattr(server, "serve", lambda settings: found.append(settings) or 0)
    for name in ("MOLDAU_DATA_DIR", "MOLDAU_TEST_BROKER", "MOLDAU_PROVE"):
        monkeypatch.delenv(name, raising=False)
    return found


def test_the_environment_of_kafkas_image_works_as_it_is(
    started: list[Mapping[str, str]], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The variables of the compose file in Apache Kafka's own documentation of its image."""
    variables = {
        "KAFKA_NODE_ID": "1",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_LISTENERS": "PLAINTEXT://0.0.0.0:19092,CONTROLLER://0.0.0.0:9093",
        "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://localhost:19092",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@localhost:9093",
        "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
        "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
        "KAFKA_NUM_PARTITIONS": "3",
        "CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw",
        "KAFKA_HEAP_OPTS": "-Xmx1G",
        "KAFKA_NO_SUCH_THING": "1",
    }
    for name, text in variables.items():
        monkeypatch.setenv(name, text)
    assert run(["serve", "--container"]) == Exit.OK
    (settings,) = started
    assert settings["listeners"] == variables["KAFKA_LISTENERS"]
    assert settings["moldau.cluster.id"] == variables["CLUSTER_ID"]
    assert settings["log.dirs"] == container.DATA_DIR
    assert settings["num.partitions"] == "3"
    said = capsys.readouterr().err
    assert "KAFKA_NO_SUCH_THING" in said
    assert "HEAP" not in said
