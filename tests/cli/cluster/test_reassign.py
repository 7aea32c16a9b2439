"""`moldau reassign`: plans for a cluster in memory, and what is refused. Real nodes: tests/interop/commands."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

import pytest

from moldau.cli.cluster import reassign as commands
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.metadata import ClusterState
from moldau.client.model import PartitionInfo, TopicDescription
from moldau.client.reassignment.planning import ClusterLayout
from moldau.client.reassignment.reassignments import PartitionReassignment, target_replicas
from tests.support.cli.fake_cluster import FakeCluster


def cluster_with(monkeypatch: pytest.MonkeyPatch, replicas: tuple[int, ...], *moving: PartitionReassignment) -> None:
    """Brokers 1 and 2 run, and there is one partition."""
    topic = TopicDescription("t", "id", False, (PartitionInfo(0, replicas[0], replicas, replicas),))
    state = ClusterState("id", 1, tuple(FakeCluster().description().brokers), (topic,))
    layout = ClusterLayout(state, target_replicas({("t", 0): replicas}, moving))
    monkeypatch.setattr(commands, "read_layout", lambda _: layout)


def test_a_partition_that_moves_keeps_its_number_of_replicas(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster_with(monkeypatch, (2, 1), PartitionReassignment("t", 0, (2, 1), (2,), (1,)))
    assert run(["reassign", "plan", "--without", "2", "--output", "json"]) == Exit.OK
    assert [(each["from"], each["to"]) for each in json.loads(capsys.readouterr().out)] == [([2], [1])]


def test_a_broker_that_does_not_run_is_named(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster_with(monkeypatch, (1, 3))
    assert run(["reassign", "plan"]) == Exit.OK
    assert "broker 3 is not running: the plan moves all replicas off it" in capsys.readouterr().err
    assert run(["reassign", "plan", "--without", "3"]) == Exit.OK
    assert "is not running" not in capsys.readouterr().err


def test_a_plan_without_moves_replaces_an_earlier_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster_with(monkeypatch, (1,))
    plan = str(tmp_path / "plan.json")
    assert run(["reassign", "plan", "--without", "1", "--save", plan]) == Exit.OK
    assert run(["reassign", "plan", "--save", plan]) == Exit.OK
    assert run(["reassign", "apply", plan]) == Exit.OK
    assert "the plan moves nothing" in capsys.readouterr().err


def test_a_broken_plan_is_named(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    plan = tmp_path / "plan.json"
    plan.write_text("{}")
    assert run(["reassign", "apply", str(plan), "--yes"]) == Exit.USAGE
    assert "plan.json: no list of partitions" in capsys.readouterr().err


def test_apply_needs_confirmation(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    plan = tmp_path / "plan.json"
    plan.write_text('{"partitions": [{"topic": "t", "partition": 0, "replicas": [1]}]}')
    assert run(["reassign", "apply", str(plan)]) == Exit.USAGE
    assert "Reassign 1 partitions to other brokers?" in capsys.readouterr().err


@pytest.mark.parametrize(("directory", "warned"), [("any", False), ("/other", True)])
def test_log_directories_are_not_ignored_silently(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], directory: str, warned: bool
) -> None:
    plan = tmp_path / "plan.json"
    plan.write_text(
        json.dumps({"partitions": [{"topic": "t", "partition": 0, "replicas": [1], "log_dirs": [directory]}]})
    )
    assert run(["reassign", "apply", str(plan)]) == Exit.USAGE
    assert ("log_dirs in the plan are ignored" in capsys.readouterr().err) is warned


@pytest.mark.parametrize(("minimum", "warns"), [("2", True), ("1", False), ("", False)])
def test_fewer_replicas_warn_of_a_minimum_that_needs_them_all(monkeypatch, capsys, minimum, warns):
    cluster_with(monkeypatch, (1, 2, 3))
    monkeypatch.setattr(commands, "Admin", lambda _: SimpleNamespace(readable_topic_config=lambda *_: minimum))
    assert run(["reassign", "plan", "--replication-factor", "2"]) == Exit.OK
    assert ("moldau topic alter t --set min.insync.replicas=1" in capsys.readouterr().err) is warns
