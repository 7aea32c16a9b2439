"""Kafka's own admin tools, unchanged: records are deleted, groups are administered, features are upgraded."""

from __future__ import annotations

import json
import uuid
from pathlib import Path

import pytest

from tests.support import peer, requirements
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.group_members import ConfluentMember
from tests.support.clients.libraries import Confluent
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

TOOLS = "org.apache.kafka.tools."
GROUPS = "consumer.group.ConsumerGroupCommand"


class Tools:
    """Runs a tool against one broker; its output without blank lines."""

    def __init__(self, broker: BrokerProcess) -> None:
        requirements.need_peer()
        self._bootstrap = broker.bootstrap

    def __call__(self, tool: str, *arguments: str) -> list[str]:
        out = peer.run_tool(TOOLS + tool, "--bootstrap-server", self._bootstrap, *arguments)
        return [line.rstrip() for line in out.splitlines() if line.strip()]


@pytest.fixture
def run(broker: BrokerProcess) -> Tools:
    return Tools(broker)


def rows(lines: list[str], first: str) -> list[list[str]]:
    """The words of the lines that begin with `first`."""
    return [line.split() for line in lines if line.startswith(first)]


def test_the_java_tools_delete_records_and_show_log_sizes(
    broker: BrokerProcess, run: Tools, new_topic, tmp_path: Path
) -> None:
    topic = new_topic(3)
    Confluent(broker.bootstrap).produce(topic, [b"%d" % number for number in range(10)], "none")
    plan = {
        "version": 1,
        "partitions": [
            {"topic": topic, "partition": 0, "offset": 4},
            {"topic": topic, "partition": 1, "offset": -1},
            {"topic": topic, "partition": 2, "offset": 5},
        ],
    }
    (tmp_path / "plan.json").write_text(json.dumps(plan))
    said = run("DeleteRecordsCommand", "--offset-json-file", str(tmp_path / "plan.json"))
    assert f"partition: {topic}-0\tlow_watermark: 4" in said
    assert f"partition: {topic}-1\tlow_watermark: 0" in said
    assert any(line.startswith(f"partition: {topic}-2\terror: ") and "OutOfRange" in line for line in said)
    begins = run("GetOffsetShell", "--topic", topic, "--time", "earliest")
    assert begins == [f"{topic}:0:4", f"{topic}:1:0", f"{topic}:2:0"]
    _, _, told = run("LogDirsCommand", "--describe", "--topic-list", topic)
    directories = [directory for each in json.loads(told)["brokers"] for directory in each["logDirs"]]
    sizes = {part["partition"]: part["size"] for directory in directories for part in directory["partitions"]}
    assert {directory["error"] for directory in directories} == {None}
    assert sizes[f"{topic}-0"] > 0
    assert sizes[f"{topic}-1"] == 0


def test_the_java_group_command_administers_a_group_until_its_deletion(
    broker: BrokerProcess, run: Tools, new_topic
) -> None:
    topic = new_topic(2)
    group = f"group-{uuid.uuid4().hex[:12]}"
    Confluent(broker.bootstrap).produce(topic, [b"%d" % number for number in range(10)], "none")
    member = ConfluentMember(broker.bootstrap, group, topic).start()
    try:
        wait_until(lambda: len(member.seen) == 10, "all records are read")
        ((_, _, host, _, owned, *_),) = rows(
            run(GROUPS, "--describe", "--group", group, "--members", "--verbose"), group
        )
        assert (host, owned) == ("/127.0.0.1", "2")
        refused = run(GROUPS, "--delete", "--group", group)
        assert any("The group is not empty" in line for line in refused), refused
    finally:
        member.stop()
    assert [group, "Empty"] in rows(run(GROUPS, "--list", "--state", "Empty"), group)
    # GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG ...
    described = [row[1:6] for row in rows(run(GROUPS, "--describe", "--group", group), group)]
    assert [topic, "0", "10", "10", "0"] in described
    reset = run(GROUPS, "--group", group, "--reset-offsets", "--shift-by", "-7", "--topic", f"{topic}:0", "--execute")
    assert rows(reset, group) == [[group, topic, "0", "3"]]
    forgotten = run(GROUPS, "--group", group, "--delete-offsets", "--topic", f"{topic}:1")
    assert rows(forgotten, topic) == [[topic, "1", "Successful"]]
    described = [row[1:6] for row in rows(run(GROUPS, "--describe", "--group", group), group)]
    assert described == [[topic, "0", "3", "10", "7"]]
    assert run(GROUPS, "--delete", "--group", group) == [
        f"Deletion of requested consumer groups ('{group}') was successful."
    ]
    assert rows(run(GROUPS, "--list"), group) == []


def test_kafkas_feature_tool_describes_and_upgrades_features(run: Tools) -> None:
    described = {row[1]: row for row in rows(run("FeatureCommand", "describe"), "Feature:")}
    assert "FinalizedVersionLevel:" in described["metadata.version"]
    said = run("FeatureCommand", "upgrade", "--feature", "metadata.version=30")
    assert said == ["metadata.version was upgraded to 30."]
