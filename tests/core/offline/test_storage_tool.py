"""Directories as rows; formatting is seen through the command (tests/cli/broker/test_storage.py)."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError, ErrorCode
from moldau.core.base.files import OsFiles
from moldau.core.metadata.formatter import read_bootstrap
from moldau.core.offline.storage_tool import (
    FORMATTED,
    InitialQuorum,
    describe,
    directories_of,
    format_directories,
    random_id,
)
from moldau.core.quorum import snapshot
from moldau.core.quorum.entries import ControlType
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import VoterEndpoint, VoterSet, from_record
from moldau.security.sasl.scram import ScramMechanism
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import by_scram


def test_the_directories_include_the_metadata_directory(tmp_path: Path) -> None:
    settings = {"log.dirs": f"{tmp_path}/a,{tmp_path}/b", "metadata.log.dir": f"{tmp_path}/m"}
    assert directories_of(settings) == [f"{tmp_path}/{name}" for name in "abm"]
    with pytest.raises(ConfigError):
        directories_of({**settings, "node.id": "-5"})


def test_a_directory_is_described_before_and_after_formatting(tmp_path: Path) -> None:
    settings = {"log.dirs": str(tmp_path / "a")}
    assert describe(str(tmp_path / "a"))["state"] == "missing"
    (tmp_path / "a").mkdir()
    assert describe(str(tmp_path / "a"))["state"] == "not formatted"
    cluster = random_id()
    format_directories(settings, cluster)
    row = describe(str(tmp_path / "a"))
    assert (row["state"], row["cluster_id"], row["node_id"], row["clean"]) == (FORMATTED, cluster, 1, False)
    assert row["partitions"] == 1


def test_a_user_from_format_can_log_in(tmp_path: Path) -> None:
    directory = tmp_path / "a"
    format_directories({"log.dirs": str(directory)}, "", {"admin": "pencil"})
    settings = {"listeners": "SASL_PLAINTEXT://127.0.0.1:0", "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512"}
    with InProcessBroker(directory, settings) as broker:
        for mechanism in ScramMechanism:
            with broker.connect() as wire:
                assert by_scram(wire, "admin", "pencil", mechanism).error_code == 0
            with broker.connect() as wire:
                assert by_scram(wire, "admin", "pen", mechanism).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
    with pytest.raises(ConfigError, match="Username must not be empty"):
        format_directories({"log.dirs": str(tmp_path / "b")}, "", {"": "pencil"})


IDS = ("JEXY6aqzQY-32P5TStzaFg", "MvDxzVmcRsaTz33bUuRU6A")
CONTROLLERS = f"1@one.example:9093:{IDS[0]}, 2@[::1]:9094:{IDS[1]}"
NODE = {
    "controller.quorum.bootstrap.servers": "one.example:9093",
    "controller.listener.names": "CONTROLLER",
    "listeners": "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093",
}


def begun_with(directory: Path) -> VoterSet | None:
    """The voters that a new directory names."""
    start = directory / "__cluster_metadata-0" / SnapshotId(0, 0).file
    if not start.exists():
        return None
    header, _ = snapshot.decode(start.read_bytes(), start.name)
    return from_record(dict(header.control)[ControlType.KRAFT_VOTERS])


def test_initial_controllers_are_formatted_with_the_same_voters(tmp_path: Path) -> None:
    for id in (1, 2, 3):
        directory = tmp_path / str(id)
        settings = {**NODE, "log.dirs": str(directory), "node.id": str(id)}
        format_directories(settings, random_id(), quorum=InitialQuorum(initial_controllers=CONTROLLERS))
        voters = begun_with(directory)
        assert voters is not None
        assert voters.ids == (1, 2)
        assert voters.voters[1].endpoints == (VoterEndpoint("CONTROLLER", "::1", 9094),)
        assert (describe(str(directory))["directory_id"] in IDS) == (id < 3)


def test_a_controller_that_begins_alone_names_its_own_address(tmp_path: Path) -> None:
    format_directories({**NODE, "log.dirs": str(tmp_path / "a")}, random_id(), quorum=InitialQuorum(standalone=True))
    voters = begun_with(tmp_path / "a")
    assert voters is not None
    assert voters.voters[0].endpoints == (VoterEndpoint("CONTROLLER", "127.0.0.1", 9093),)


def test_a_controller_that_joins_others_names_nobody(tmp_path: Path) -> None:
    format_directories(
        {**NODE, "log.dirs": str(tmp_path / "a")}, random_id(), quorum=InitialQuorum(no_initial_controllers=True)
    )
    assert begun_with(tmp_path / "a") is None


@pytest.mark.parametrize(
    ("quorum", "more", "problem"),
    [
        (InitialQuorum(standalone=True, no_initial_controllers=True), {}, "exclude each other"),
        (
            InitialQuorum(standalone=True),
            {"controller.quorum.voters": "1@h:9093"},
            "cannot specify controller.quorum.voters",
        ),
        (
            InitialQuorum(standalone=True),
            {"process.roles": "broker", "listeners": "PLAINTEXT://:9092"},
            "on a controller",
        ),
        (InitialQuorum(initial_controllers="1@host:9093"), {}, "write ID@HOST:PORT:DIRECTORY_ID"),
        (InitialQuorum(initial_controllers="1@host:9093:xyz"), {}, "is not a controller"),
        (InitialQuorum(initial_controllers=f"{CONTROLLERS},{CONTROLLERS}"), {}, "repeats a node id"),
    ],
)
def test_an_invalid_initial_quorum_is_rejected_before_anything_is_written(
    tmp_path: Path, quorum: InitialQuorum, more: dict[str, str], problem: str
) -> None:
    with pytest.raises(ConfigError, match=problem):
        format_directories({**NODE, "log.dirs": str(tmp_path / "a"), **more}, random_id(), quorum=quorum)
    assert not (tmp_path / "a").exists()


def test_nodes_of_one_cluster_need_its_id(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="the same -t ID on every node"):
        format_directories(
            {**NODE, "log.dirs": str(tmp_path / "a")}, "", quorum=InitialQuorum(no_initial_controllers=True)
        )


def test_formatting_stores_valid_feature_levels_and_rejects_others(tmp_path: Path) -> None:
    settings = {"log.dirs": str(tmp_path / "a")}
    format_directories(settings, "", levels={"group.version": 0, "transaction.version": 1, "share.version": 0})
    found = {record.name: record.feature_level for record in read_bootstrap(OsFiles(), str(tmp_path / "a"))}
    assert found == {"metadata.version": 30, "transaction.version": 1, "eligible.leader.replicas.version": 1}
    wrong = {
        "x": (1, "Unsupported"),
        "group.version": (9, "0 to 1"),
        "kraft.version": (0, "it must be 0 if controller"),
    }
    wrong["streams.version"] = (1, "only 0 is")
    for name, (level, problem) in wrong.items():
        with pytest.raises(ConfigError, match=problem):
            format_directories({"log.dirs": str(tmp_path / "b")}, "", levels={name: level})
