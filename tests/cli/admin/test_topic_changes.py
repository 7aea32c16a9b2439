"""`moldau topic alter|add-partitions|trim|offsets` as commands, against a cluster in memory."""

from __future__ import annotations

import json

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.cli.admin import topics
from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.cli.admin.test_groups import every_offset_is_a_record
from tests.support.cli.fake_cluster import FakeCluster, a_topic


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    made = FakeCluster({"a": a_topic("a")}, {("a", 1): 12})
    monkeypatch.setattr(topics, "Admin", made)
    monkeypatch.setattr(topics, "unread_records", every_offset_is_a_record)
    monkeypatch.setattr(topics, "_last_records", lambda *_: {})
    return made


def test_alter_sets_and_resets_topic_configs(cluster: FakeCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["topic", "alter", "a", "-X", "retention.ms=5", "--reset", "segment.ms"]) == Exit.OK
    assert cluster.orders == [("alter", "a", {"retention.ms": "5"}, ("segment.ms",), False)]
    shown = capsys.readouterr().out.splitlines()[1].split()
    assert shown == ["a", "retention.ms", "5"], "as set, though the broker that answers has not heard of it yet"
    assert run(["topic", "alter", "a", "--reset", "retention.ms", "--output", "json"]) == Exit.OK
    assert json.loads(capsys.readouterr().out) == []
    assert run(["topic", "alter", "a", "-X", "retention.ms=5", "--dry-run"]) == Exit.OK
    assert cluster.orders[-1][-1] is True
    assert capsys.readouterr().err == "the broker would change a\n"
    assert run(["topic", "alter", "a"]) == Exit.USAGE


def test_add_partitions_needs_confirmation_or_a_dry_run(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["topic", "add-partitions", "a", "-p", "5", "--dry-run"]) == Exit.OK
    assert run(["topic", "add-partitions", "a", "-p", "5", "--yes"]) == Exit.OK
    assert cluster.orders == [("add", "a", 5, True), ("add", "a", 5, False)]
    assert "instead of 2" in capsys.readouterr().err
    assert run(["topic", "add-partitions", "a", "-p", "5"]) == Exit.USAGE, "nobody to ask"


def test_trim_deletes_records_before_an_offset_or_a_time(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["topic", "trim", "a", "--before", "-2", "--yes"]) == Exit.OK
    assert cluster.orders == [("trim", {("a", 1): 10})]
    assert capsys.readouterr().out.splitlines()[1].split() == ["a", "1", "0", "10", "10"]
    assert run(["topic", "trim", "a:1", "--before", "@1000", "--yes"]) == Exit.OK
    assert cluster.orders[-1] == ("trim", {("a", 1): 4})
    assert run(["topic", "trim", "a:0", "--before", "end", "--yes"]) == Exit.OK
    assert len(cluster.orders) == 3, "nothing to delete is no order"
    capsys.readouterr()
    assert run(["topic", "trim", "a", "--before", "end", "--dry-run", "--output", "json"]) == Exit.OK
    assert [row["records"] for row in json.loads(capsys.readouterr().out)] == [12]


def test_trim_explains_the_refusal_for_a_compacted_topic(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(before: object) -> None:
        raise KafkaException(KafkaError(KafkaError.POLICY_VIOLATION))

    monkeypatch.setattr(cluster, "delete_records", refuse)
    assert run(["topic", "trim", "a", "--before", "end", "--yes"]) == Exit.ERROR
    assert "cleanup.policy=compact,delete" in capsys.readouterr().err


def test_offsets_shows_the_start_the_end_and_the_offset_of_a_time(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run(["topic", "offsets", "a"]) == Exit.OK
    assert capsys.readouterr().out.splitlines()[2].split() == ["a", "1", "0", "12"]
    assert run(["topic", "offsets", "a:1", "--at", "1000"]) == Exit.OK
    assert capsys.readouterr().out.splitlines()[1].split() == ["a", "1", "0", "12", "4"]


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        (["trim", "a", "--before", "soon", "-y"], Exit.USAGE),
        (["trim", "a:x", "--before", "end", "-y"], Exit.USAGE),
        (["offsets", "a:7"], Exit.NOT_FOUND),
        (["offsets", "a", "--at", "soon"], Exit.USAGE),
        (["offsets", "zz"], Exit.NOT_FOUND),
    ],
)
def test_invalid_arguments_fail_without_changing_the_topic(
    cluster: FakeCluster, arguments: list[str], code: Exit
) -> None:
    assert run(["topic", *arguments]) == code
    assert cluster.orders == []


def test_a_leaderless_partition_shows_no_offsets_and_cannot_be_trimmed(
    cluster: FakeCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster.leaderless = {("a", 0)}
    assert run(["topic", "offsets", "a", "--at", "1000"]) == Exit.OK
    assert [line.split() for line in capsys.readouterr().out.splitlines()[1:]] == [
        ["a", "0", "-", "-", "-"],
        ["a", "1", "0", "12", "4"],
    ]
    assert run(["topic", "trim", "a", "--before", "end", "--yes"]) == Exit.ERROR
    assert "no leader, or their leader does not respond: a-0" in capsys.readouterr().err
