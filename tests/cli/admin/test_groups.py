"""`moldau group` as a command, against a cluster in memory."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from moldau.cli.admin import groups
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.consumer.record_counts import RecordCount
from moldau.client.model import GroupDescription, MemberDescription
from tests.support.cli.fake_cluster import FakeCluster, a_topic
from tests.support.text_encodings import saved


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    made = FakeCluster(ends={("a", 0): 10, ("a", 1): 5, ("b", 0): 3})
    monkeypatch.setattr(groups, "Admin", made)
    monkeypatch.setattr(groups, "unread_records", every_offset_is_a_record)
    return made


def every_offset_is_a_record(_connection: object, committed: dict, ends: dict, _share_group: None = None) -> dict:
    return {key: RecordCount(max(0, ends[key] - offset)) for key, offset in committed.items() if key in ends}


def test_list_shows_the_state_and_type_of_each_group(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "list"]) == Exit.OK
    assert capsys.readouterr().out.splitlines()[1:] == [
        "billing  stable       classic",
        "next     reconciling  consumer",
        "old      empty        classic",
    ]


def test_describe_shows_members_offsets_and_lag(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "describe", "billing"]) == Exit.OK
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "Group billing  stable  classic  assignor range  coordinator 1  lag 3"
    assert lines[2:6] == [
        "TOPIC  PARTITION  COMMITTED  END  LAG  MEMBER",
        "a              0          7   10    3  m-1",
        "a              1          -    5    -  m-1",
        "b              0          3    3    0  -",
    ]
    assert lines[-1] == "m-1     client     /127.0.0.1  a-0,a-1"


def test_describe_shows_the_target_assignment_of_a_waiting_member(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    member = MemberDescription(
        id="m-1",
        client_id="client",
        host="/127.0.0.1",
        instance_id=None,
        assignment=(("a", 0), ("a", 1)),
        target=(("a", 1),),
        epoch=4,
        classic=False,
    )
    group = GroupDescription(
        name="next",
        state="assigning",
        kind="consumer",
        coordinator=1,
        assignor="uniform",
        members=(member,),
        epoch=6,
        assignment_epoch=5,
    )
    monkeypatch.setattr(cluster, "group", lambda _name: group)
    assert run(["group", "describe", "next"]) == Exit.OK
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == (
        "Group next  assigning  consumer  assignor uniform  coordinator 1  epoch 6  assignment of epoch 5  lag 3"
    )
    assert lines[-2:] == [
        "MEMBER  CLIENT ID  HOST        ASSIGNMENT  PROTOCOL  EPOCH  TARGET",
        "m-1     client     /127.0.0.1  a-0,a-1     consumer      4  a-1",
    ]


def test_describe_as_json_has_offsets_lag_and_members(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "describe", "billing", "--output", "json"]) == Exit.OK
    item = json.loads(capsys.readouterr().out)
    assert (item["name"], item["state"], item["lag"]) == ("billing", "stable", 3)
    assert item["offsets"][1] == {
        "topic": "a",
        "partition": 1,
        "committed": None,
        "end": 5,
        "lag": None,
        "member": "m-1",
    }
    assert item["members"][0]["assignment"] == ["a-0", "a-1"]


def test_describing_a_missing_group_is_not_found(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "describe", "nope"]) == Exit.NOT_FOUND
    assert "group nope does not exist" in capsys.readouterr().err


def test_lag_sums_up_the_partitions_of_a_group(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "lag", "billing"]) == Exit.OK
    assert capsys.readouterr().out.splitlines()[1].split() == ["billing", "stable", "1", "3", "1"]


def test_reset_shows_its_plan_first(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "reset", "new", "--to", "earliest", "--dry-run"]) == Exit.OK
    shown = capsys.readouterr()
    assert shown.out.splitlines() == [
        "TOPIC  PARTITION  CURRENT  NEW  CHANGE",
        "a              0        7    0      -7",
        "b              0        3    0      -3",
    ]
    assert shown.err == "nothing was changed\n"
    assert cluster.orders == []


def test_reset_commits_the_latest_offsets_or_those_of_a_time(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.held["a"] = a_topic("a")
    assert run(["group", "reset", "new", "--to", "latest", "-t", "a", "--yes"]) == Exit.OK
    assert cluster.orders == [("commit", "new", {("a", 0): 10, ("a", 1): 5})]
    assert run(["group", "reset", "new", "--to", "@99", "-t", "a:1", "--yes", "--output", "json"]) == Exit.OK
    assert cluster.orders[1:] == [("at", {("a", 1): 99}), ("commit", "new", {("a", 1): 4})]


def test_reset_reads_offsets_from_a_file_in_any_encoding(cluster: FakeCluster, tmp_path: Path) -> None:
    file = tmp_path / "plan.csv"
    cluster.held["a"] = a_topic("a", 2)
    for form, content in {"plain": b"a,0,2\na,1,99\n", **saved("a,0,2\na,1,99\n")}.items():
        file.write_bytes(content)
        cluster.orders.clear()
        assert run(["group", "reset", "new", "--from-file", str(file), "--yes"]) == Exit.OK
        assert cluster.orders == [("commit", "new", {("a", 0): 2, ("a", 1): 5})], form


def test_a_reset_file_with_an_unknown_topic_or_partition_commits_nothing(
    cluster: FakeCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "plan.csv"
    cluster.held["a"] = a_topic("a")
    for line, code, words in (("a,7,2", Exit.USAGE, "no partition 7"), ("gone,0,2", Exit.NOT_FOUND, "topic gone")):
        file.write_text(line)
        assert run(["group", "reset", "new", "--from-file", str(file), "--yes"]) == code
        assert words in capsys.readouterr().err
    assert cluster.orders == []


@pytest.mark.parametrize(
    ("arguments", "code", "word"),
    [
        (["new"], Exit.USAGE, "--to or --from-file"),
        (["new", "--to", "soon"], Exit.USAGE, "soon"),
        (["new", "--to", "end", "-t", "a:9"], Exit.USAGE, "no partition 9"),
        (["billing", "--to", "end", "--yes"], Exit.ERROR, "has 1 members"),
        (["new", "--to", "end"], Exit.USAGE, "pass --yes"),
    ],
)
def test_an_invalid_or_unconfirmed_reset_commits_nothing(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], arguments: list[str], code: Exit, word: str
) -> None:
    cluster.held["a"] = a_topic("a")
    assert run(["group", "reset", *arguments]) == code
    assert word in capsys.readouterr().err
    assert cluster.orders == []


def test_partitions_without_a_leader_are_named(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    cluster.leaderless = {("b", 0)}
    assert run(["group", "reset", "new", "--to", "end", "--yes"]) == Exit.ERROR
    assert "no leader, or their leader does not respond: b-0" in capsys.readouterr().err
    cluster.held["a"] = a_topic("a")
    assert run(["group", "reset", "new", "--to", "end", "-t", "a:0", "--yes"]) == Exit.OK
    assert cluster.orders == [("commit", "new", {("a", 0): 10})]


def test_delete_removes_a_group_except_in_a_dry_run(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["group", "delete", "billing", "--dry-run"]) == Exit.OK
    assert cluster.orders == []
    assert run(["group", "delete", "billing", "--yes"]) == Exit.OK
    assert cluster.orders == [("delete group", "billing")]
    assert run(["group", "delete", "nope", "--yes"]) == Exit.NOT_FOUND


def test_delete_offsets_removes_only_the_selected_offsets(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["group", "delete-offsets", "billing", "-t", "a", "--dry-run"]) == Exit.OK
    assert (cluster.orders, "would delete 1 offsets" in capsys.readouterr().err) == ([], True)
    assert run(["group", "delete-offsets", "billing", "-t", "a:0", "-t", "b:5", "--yes"]) == Exit.OK
    assert cluster.orders == [("delete offsets", "billing", [("a", 0)])]
    assert run(["group", "delete-offsets", "billing", "-t", ":", "--yes"]) == Exit.USAGE


def test_a_lag_without_an_offline_partition_is_not_exact(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cluster, "offsets", lambda *_, **__: {("a", 0): 10, ("a", 1): 5})
    assert run(["group", "describe", "billing"]) == Exit.OK
    assert "lag 3 + offline partitions" in capsys.readouterr().out
    assert run(["group", "lag", "billing", "--output", "json"]) == Exit.OK
    out, err = capsys.readouterr()
    assert json.loads(out)[0]["lag_is_exact"] is False
    assert err == "The lag leaves out offline partitions: billing\n"


@pytest.mark.parametrize("command", ["describe", "lag"])
def test_an_offset_after_the_log_end_is_reported(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(cluster, "offsets", lambda *_, **__: {("a", 0): 6, ("a", 1): 5, ("b", 0): 3})
    assert run(["group", command, "billing"]) == Exit.OK
    assert "the offset of group billing is after the log end in a-0, so" in capsys.readouterr().err
