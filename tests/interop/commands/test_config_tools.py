"""Unmodified clients and Kafka's own tool describe and alter settings. Also on the oracle."""

from __future__ import annotations

import re
from collections.abc import Callable

import confluent_kafka
import kafka.admin
import pytest
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType

from tests.support import peer, requirements
from tests.support.brokers.process import BrokerProcess
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import admin_client

TOOL = "kafka.admin.ConfigCommand"
PATIENCE_S = 30

NewTopic = Callable[..., str]


def tool(broker: BrokerProcess, *arguments: str) -> str:
    return peer.run_tool(TOOL, "--bootstrap-server", broker.bootstrap, *arguments)


def settings(output: str) -> dict[str, str]:
    """The settings in the tool's output, those that were set or all."""
    return dict(re.findall(r"^  ([\w.]+)=(.*?) sensitive=", output, re.MULTILINE))


@pytest.fixture
def configs_tool() -> None:
    requirements.need_peer()


def confluent_value(broker: BrokerProcess, kind: ResourceType, name: str, key: str) -> tuple[str | None, int]:
    resource = ConfigResource(kind, name)
    admin = admin_client(broker.bootstrap)  # lives until it has answered
    row = admin.describe_configs([resource])[resource].result(PATIENCE_S)[key]
    return row.value, row.source


def wait_for_setting(broker: BrokerProcess, topic: str, key: str, value: str) -> None:
    """The oracle takes settings over a moment after it has answered."""
    wait_until(lambda: confluent_value(broker, ResourceType.TOPIC, topic, key)[0] == value)


def test_confluent_kafka_alters_and_describes_configs(broker: BrokerProcess, new_topic: NewTopic) -> None:
    topic = new_topic(1, **{"retention.ms": "7"})
    admin = admin_client(broker.bootstrap)
    changed = ConfigResource(
        ResourceType.TOPIC,
        topic,
        incremental_configs=[
            ConfigEntry("segment.ms", "8", incremental_operation=AlterConfigOpType.SET),
            ConfigEntry("cleanup.policy", "compact", incremental_operation=AlterConfigOpType.APPEND),
            ConfigEntry("retention.ms", None, incremental_operation=AlterConfigOpType.DELETE),
        ],
    )
    assert admin.incremental_alter_configs([changed])[changed].result(PATIENCE_S) is None
    wait_for_setting(broker, topic, "cleanup.policy", "delete,compact")
    assert confluent_value(broker, ResourceType.TOPIC, topic, "segment.ms") == ("8", 1)
    assert confluent_value(broker, ResourceType.TOPIC, topic, "retention.ms") == ("604800000", 5)
    broken = ConfigResource(
        ResourceType.TOPIC,
        topic,
        incremental_configs=[ConfigEntry("foo", "8", incremental_operation=AlterConfigOpType.SET)],
    )
    with pytest.raises(confluent_kafka.KafkaException, match="Unknown topic config name: foo"):
        admin.incremental_alter_configs([broken])[broken].result(PATIENCE_S)
    whole = ConfigResource(ResourceType.TOPIC, topic, set_config={"retention.ms": "9"})
    with pytest.warns(DeprecationWarning, match="alter_configs"):
        future = admin.alter_configs([whole])[whole]
    assert future.result(PATIENCE_S) is None
    wait_for_setting(broker, topic, "retention.ms", "9")
    assert confluent_value(broker, ResourceType.TOPIC, topic, "segment.ms")[1] == 5
    assert confluent_value(broker, ResourceType.BROKER, "1", "log.retention.hours") == ("168", 5)


def test_kafka_python_alters_and_describes_configs(broker: BrokerProcess, new_topic: NewTopic) -> None:
    topic = new_topic()
    admin = kafka.admin.KafkaAdminClient(bootstrap_servers=broker.bootstrap)
    try:
        resource = kafka.admin.ConfigResource(kafka.admin.ConfigResourceType.TOPIC, topic, {"retention.ms": "11"})
        admin.alter_configs([resource])
        wait_for_setting(broker, topic, "retention.ms", "11")
        described = admin.describe_configs([kafka.admin.ConfigResource(kafka.admin.ConfigResourceType.TOPIC, topic)])
        assert "11" in str(described)
        node = kafka.admin.ConfigResource(kafka.admin.ConfigResourceType.BROKER, "1")
        assert "num.partitions" in str(admin.describe_configs([node], config_filter="all"))
    finally:
        admin.close()


def test_kafka_python_lists_the_dynamic_broker_configs(broker: BrokerProcess) -> None:
    admin = kafka.admin.KafkaAdminClient(bootstrap_servers=broker.bootstrap)
    try:
        node = kafka.admin.ConfigResource(kafka.admin.ConfigResourceType.BROKER, "1")
        assert "message.max.bytes" in str(admin.describe_configs([node], config_filter="dynamic"))
    finally:
        admin.close()


@pytest.mark.external
@pytest.mark.usefixtures("configs_tool")
def test_kafka_configs_alters_a_topic(broker: BrokerProcess, new_topic: NewTopic) -> None:
    topic = new_topic()
    entity = ("--entity-type", "topics", "--entity-name", topic)
    added = tool(broker, *entity, "--alter", "--add-config", "retention.ms=12,cleanup.policy=[delete,compact]")
    assert "Completed updating config for topic" in added
    wait_for_setting(broker, topic, "retention.ms", "12")
    assert settings(tool(broker, *entity, "--describe")) == {"retention.ms": "12", "cleanup.policy": "delete,compact"}
    tool(broker, *entity, "--alter", "--delete-config", "retention.ms")
    wait_for_setting(broker, topic, "retention.ms", "604800000")


@pytest.mark.prove  # the tool also alters a topic, and tests/conformance has these settings
@pytest.mark.usefixtures("configs_tool")
def test_kafka_configs_alters_brokers_and_groups(broker: BrokerProcess) -> None:
    everything = settings(tool(broker, "--entity-type", "brokers", "--entity-name", "1", "--describe", "--all"))
    assert everything["log.segment.bytes"] == "1073741824"
    default = ("--entity-type", "brokers", "--entity-default")
    tool(broker, *default, "--alter", "--add-config", "log.cleaner.threads=2")
    described = tool(broker, *default, "--describe")
    assert settings(described)["log.cleaner.threads"] == "2"
    assert "DYNAMIC_DEFAULT_BROKER_CONFIG:log.cleaner.threads=2" in described
    tool(broker, *default, "--alter", "--delete-config", "log.cleaner.threads")
    group = ("--entity-type", "groups", "--entity-name", "some-group")
    tool(broker, *group, "--alter", "--add-config", "consumer.session.timeout.ms=50000")
