"""The commands that look after a cluster, against Moldau and against Apache Kafka."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import confluent_kafka

from tests.interop.commands.test_cli import Shell, cluster, moldau, topic
from tests.support.waiting import wait_until

__all__ = ["cluster", "moldau", "topic"]


def test_topic_configs_and_partition_counts_are_altered(moldau: Shell, topic: str) -> None:
    changed = moldau.json("topic", "alter", topic, "-X", "retention.bytes=1000000", "--reset", "retention.ms")
    assert changed == [{"topic": topic, "name": "retention.bytes", "value": "1000000"}]
    moldau.any("topic", "alter", topic, "-X", "retention.bytes=much")
    assert (moldau.code, moldau.err.startswith("error: ")) == (1, True)
    assert moldau.json("topic", "add-partitions", topic, "-p", "5", "--yes") == [{"name": topic, "partitions": 5}]
    moldau.any("topic", "add-partitions", topic, "-p", "4", "--yes")
    assert moldau.code == 1


def test_topics_are_trimmed(moldau: Shell, topic: str) -> None:
    moldau("produce", topic, "-p", "1", stdin=b"".join(b"%d\n" % number for number in range(100)))
    assert moldau.json("topic", "trim", topic, "--before", "-10", "--yes") == [
        {"topic": topic, "partition": 1, "start": 0, "new_start": 90, "records": 90, "records_is_exact": True}
    ]
    assert moldau("consume", topic, "--exit", "-o", "start").splitlines()[0] == b"90"
    (row,) = moldau.json("topic", "offsets", f"{topic}:1", "--at", "2020-01-01")
    assert (row["start"], row["end"], row["at"]) == (90, 100, 90)


def test_trim_keeps_the_last_records_between_markers_and_aborted_ones(moldau, cluster, topic):
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": topic})
    producer.init_transactions(60)
    for number in range(6):
        producer.begin_transaction()
        producer.produce(topic, b"%d" % number, partition=0)
        producer.flush(60)
        (producer.abort_transaction if number == 4 else producer.commit_transaction)(60)
    wait_until(lambda: moldau.json("topic", "offsets", f"{topic}:0")[0]["end"] == 12, "the last marker is written")
    moldau("topic", "trim", topic, "--before", "-3", "--yes")
    assert moldau("consume", topic, "--exit", "-o", "start").split() == [b"2", b"3", b"5"]


def test_groups_are_reset_and_deleted(moldau: Shell, topic: str, tmp_path: Path) -> None:
    group = f"g-{topic}"
    moldau("produce", topic, "-p", "0", stdin=b"".join(b"%d\n" % number for number in range(10)))
    moldau("consume", topic, "-g", group, "--exit")
    plan = moldau.json("group", "reset", group, "--to", "-4", "-t", f"{topic}:0", "--dry-run")
    assert [(row["current"], row["new"], row["change"]) for row in plan] == [(10, 6, -4)]
    assert moldau.json("group", "describe", group)["lag"] == 0
    moldau("group", "reset", group, "--to", "-4", "-t", f"{topic}:0", "--yes")
    assert moldau.json("group", "describe", group)["lag"] == 4
    assert moldau("consume", topic, "-g", group, "--exit").splitlines() == [b"6", b"7", b"8", b"9"]
    (tmp_path / "plan.csv").write_text(f"{topic},0,2\n")
    moldau("group", "reset", group, "--from-file", str(tmp_path / "plan.csv"), "--yes")
    assert moldau.json("group", "lag", group)[0]["lag"] == 8
    moldau("group", "reset", group, "--to", "@2099-01-01", "-t", topic, "--yes")
    assert moldau.json("group", "lag", group)[0]["lag"] == 0
    moldau("group", "delete-offsets", group, "-t", f"{topic}:0", "--yes")
    left = moldau.json("group", "describe", group)["offsets"]
    assert all(row["committed"] is None for row in left if row["partition"] == 0)
    moldau("group", "delete", group, "--yes")
    moldau.any("group", "describe", group)
    assert moldau.code == 3


def test_a_group_with_members_is_not_reset(moldau: Shell, topic: str) -> None:
    settings = {"bootstrap.servers": moldau.environment["MOLDAU_BOOTSTRAP"], "group.id": f"busy-{topic}"}
    with closing(confluent_kafka.Consumer(settings)) as member:
        member.subscribe([topic])
        wait_until(lambda: member.poll(0.05) or member.assignment(), "it is a member")
        moldau.any("group", "reset", f"busy-{topic}", "--to", "earliest", "-t", topic, "--yes")
        assert (moldau.code, "has 1 members" in moldau.err) == (1, True)


def test_cluster_commands_report_brokers_health_log_dirs_and_settings(moldau: Shell) -> None:
    info = moldau.json("cluster", "info")
    assert [broker["id"] for broker in info["brokers"]] == [1]
    health = moldau.json("cluster", "health", "-w", "--exit-when-healthy")
    assert health["healthy"]
    (directory,) = moldau.json("cluster", "logdirs")
    assert (directory["error"], directory["total_bytes"] > 0) == (0, True)
    quorum = moldau.json("cluster", "quorum")
    assert quorum["leader"] == quorum["replicas"][0]["id"]
    assert quorum["replicas"][0]["role"] == "leader"
    moldau.any("cluster", "unregister", "99", "--yes")
    assert moldau.code == 1
    assert "99" in moldau.err or "not registered" in moldau.err
    assert {"Produce", "Fetch"} <= {api["name"] for api in moldau.json("cluster", "apis")}
    settings = {row["name"]: row["value"] for row in moldau.json("cluster", "config", "1", "--all")}
    assert settings["log.segment.bytes"] == "1073741824"


def test_consume_filters_by_key_and_value(moldau: Shell, topic: str) -> None:
    moldau("produce", topic, "-K", ":", stdin=b"user-1:ok\nuser-2:failed\nother:failed\n")
    shown = moldau("consume", topic, "--exit", "--filter-key", "user-*", "--filter-value", "*fail*", "-f", "%k ")
    assert shown == b"user-2 "


def test_bench_counts_its_records_and_removes_its_own_topic(moldau: Shell, topic: str) -> None:
    produced = moldau.json("bench", "produce", topic, "-n", "5000", "-s", "50")
    assert (produced["records"], produced["failed"]) == (5000, 0)
    consumed = moldau.json("bench", "consume", topic)
    assert consumed["records"] == 5000
    steady = moldau.json("bench", "latency", "-n", "50", "-r", "200")
    assert (steady["records"], steady["p50_ms"] > 0) == (50, True)

    def nothing_is_left() -> bool:
        return b"bench" not in moldau("topic", "list", "--output", "name")

    wait_until(nothing_is_left, "the topic of its own is gone")  # only ever waits on the oracle
