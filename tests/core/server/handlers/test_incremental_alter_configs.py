"""IncrementalAlterConfigs on the wire's side."""

from __future__ import annotations

import logging

import pytest

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol import codec
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from moldau.core.server.handlers.incremental_alter_configs import incremental_alter_configs
from tests.support.metadata.handler_context import answer, context, started
from tests.support.metadata.manual_log import Node

TOPIC = 2
BROKER = 4
LOGGER = 8
GROUP = 32


@pytest.fixture
def node() -> Node:
    node = started()
    node.controller.create_topics([NewTopic("t", configs=[("retention.ms", "5")])])
    node.log.sync()
    return node


def altered(node: Node, *resources: AlterConfigsResource) -> IncrementalAlterConfigsResponse:
    request = IncrementalAlterConfigsRequest(list(resources))
    response: IncrementalAlterConfigsResponse = answer(node, incremental_alter_configs(context(node), request, 1))
    return response


def test_set_delete_append_and_subtract_change_the_config(node: Node) -> None:
    changes = [
        AlterableConfig("segment.ms", 0, "9"),
        AlterableConfig("retention.ms", 1, None),
        AlterableConfig("cleanup.policy", 2, "compact"),
    ]
    response = altered(node, AlterConfigsResource(TOPIC, "t", changes))
    assert [(each.error_code, each.error_message) for each in response.responses] == [(0, None)]
    assert node.controller.image.config(TOPIC, "t") == {"segment.ms": "9", "cleanup.policy": "delete,compact"}
    altered(node, AlterConfigsResource(TOPIC, "t", [AlterableConfig("cleanup.policy", 3, "delete")]))
    assert node.controller.image.config(TOPIC, "t")["cleanup.policy"] == "compact"


def test_broker_group_and_logger_configs_are_altered(node: Node) -> None:
    logger = logging.getLogger("moldau.test.incremental")
    response = altered(
        node,
        AlterConfigsResource(BROKER, "1", [AlterableConfig("max.connections", 0, "5")]),
        AlterConfigsResource(BROKER, "", [AlterableConfig("log.retention.ms", 0, "5")]),
        AlterConfigsResource(GROUP, "g", [AlterableConfig("consumer.session.timeout.ms", 0, "50000")]),
        AlterConfigsResource(LOGGER, "1", [AlterableConfig(logger.name, 0, "ERROR")]),
    )
    assert [each.error_code for each in response.responses] == [0, 0, 0, 0]
    assert logger.level == logging.ERROR
    logger.setLevel(logging.NOTSET)
    assert node.controller.image.configs[BROKER, "1"] == {"max.connections": "5"}
    assert node.controller.image.configs[BROKER, ""] == {"min.insync.replicas": "1", "log.retention.ms": "5"}
    assert (LOGGER, "1") not in node.controller.image.configs


@pytest.mark.parametrize("version", range(2))
def test_the_response_encodes_in_every_version(node: Node, version: int) -> None:
    response = altered(node, AlterConfigsResource(TOPIC, "nope", []))
    assert response.responses[0].error_code == 3
    assert codec.encoder(IncrementalAlterConfigsResponse, version)(response)
