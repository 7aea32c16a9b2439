"""What the two ways to alter settings have in common: who judges, and the order of the answers."""

from __future__ import annotations

import logging

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.alter_configs import AlterableConfig, AlterConfigsRequest, AlterConfigsResource
from moldau.core.server.handlers.alter_configs import alter_configs
from moldau.core.server.handlers.common.config_changes import alter
from tests.support.metadata.direct_channel import DirectChannel
from tests.support.metadata.handler_context import answer, context, started

TOPIC = 2
BROKER = 4
LOGGER = 8


def test_answers_come_in_the_order_asked_when_all_is_committed(caplog: pytest.LogCaptureFixture) -> None:
    node = started()
    node.controller.create_topics([NewTopic("t")])
    node.log.sync()
    asked = [
        ConfigAlteration(3, "x", []),
        ConfigAlteration(TOPIC, "t", [ConfigChange("preallocate", AlterConfigOp.SET, "true")]),
        ConfigAlteration(BROKER, "9", []),
        ConfigAlteration(LOGGER, "1", [ConfigChange("no.such", AlterConfigOp.SET, "INFO")]),
        ConfigAlteration(BROKER, "1", [ConfigChange("num.io.threads", AlterConfigOp.SET, "9")]),
        ConfigAlteration(LOGGER, "2", [], whole=True),
    ]
    with caplog.at_level(logging.WARNING, "moldau.server"):
        pending = alter(context(node), AlterConfigsRequest(), asked, 2)
        assert not pending.done
        outcomes = answer(node, pending)
    assert outcomes == [
        (42, "Unknown resource type 3", 3, "x"),
        (0, None, TOPIC, "t"),
        (42, "Unexpected broker id, expected 1, but received 9", BROKER, "9"),
        (40, "Logger no.such does not exist!", LOGGER, "1"),
        (0, None, BROKER, "1"),
        (42, "Unknown resource type 8", LOGGER, "2"),
    ]
    said = " ".join(record.getMessage() for record in caplog.records)
    assert "preallocate" in said
    assert "num.io.threads" in said


def test_nobody_is_warned_of_defaults_and_of_what_is_removed(caplog: pytest.LogCaptureFixture) -> None:
    """MirrorMaker 2 removes what has its default, and names the value when it does."""
    node = started()
    node.controller.create_topics([NewTopic("t")])
    node.log.sync()
    changes = [
        ConfigChange("preallocate", AlterConfigOp.DELETE, "true"),
        ConfigChange("remote.storage.enable", AlterConfigOp.SET, "false"),
        ConfigChange("leader.replication.throttled.replicas", AlterConfigOp.SET, ""),
    ]
    with caplog.at_level(logging.WARNING, "moldau.server"):
        assert answer(
            node, alter(context(node), AlterConfigsRequest(), [ConfigAlteration(TOPIC, "t", changes)], 2)
        ) == [(0, None, TOPIC, "t")]
    assert caplog.records == []


def test_validate_only_changes_no_config() -> None:
    node = started()
    node.controller.create_topics([NewTopic("t")])
    node.log.sync()
    asked = [ConfigAlteration(TOPIC, "t", [ConfigChange("retention.ms", AlterConfigOp.SET, "7")])]
    assert answer(node, alter(context(node), AlterConfigsRequest(validate_only=True), asked, 2)) == [
        (0, None, TOPIC, "t")
    ]
    assert node.controller.image.config(TOPIC, "t") == {}


def test_a_failed_metadata_write_gives_a_storage_error() -> None:
    node = started()
    node.controller.create_topics([NewTopic("t")])
    node.log.sync()
    asked = [ConfigAlteration(TOPIC, "t", [ConfigChange("retention.ms", AlterConfigOp.SET, "7")])]
    pending = alter(context(node), AlterConfigsRequest(), asked, 2)
    node.controller.writer.failed(0)
    assert [code for code, *_ in pending.value] == [ErrorCode.KAFKA_STORAGE_ERROR]


def test_a_broker_judges_its_own_settings_and_the_controller_keeps_them() -> None:
    active = started()
    other = started()
    answer(active, active.controller.create_topics([NewTopic("t")]))
    other.controller.writer.follow(5, 1)
    client = context(other)
    client.services.to_controller = DirectChannel(context(active), active.log.sync)
    resources = [
        AlterConfigsResource(BROKER, "9", []),
        AlterConfigsResource(TOPIC, "nobody", [AlterableConfig("retention.ms", "7")]),
        AlterConfigsResource(BROKER, "1", [AlterableConfig("num.io.threads", "9")]),
        AlterConfigsResource(TOPIC, "t", [AlterableConfig("retention.ms", "7")]),
    ]
    pending = alter_configs(client, AlterConfigsRequest(resources), 2)
    assert [(each.resource_name, each.error_code) for each in pending.value.responses] == [
        ("9", 42),
        ("nobody", 3),
        ("1", 0),
        ("t", 0),
    ]
    assert active.controller.image.config(TOPIC, "t") == {"retention.ms": "7"}
    assert active.controller.image.config(BROKER, "1") == {"num.io.threads": "9"}
    assert alter_configs(client, AlterConfigsRequest(resources[:1]), 2).value.responses[0].error_code == 42
