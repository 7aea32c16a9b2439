"""AlterConfigs on the wire's side."""

from __future__ import annotations

import pytest

from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol import codec
from moldau.core.protocol.messages.alter_configs import (
    AlterableConfig,
    AlterConfigsRequest,
    AlterConfigsResource,
    AlterConfigsResponse,
)
from moldau.core.server.handlers.alter_configs import alter_configs
from tests.support.metadata.handler_context import answer, context, started
from tests.support.metadata.manual_log import Node

TOPIC = 2
BROKER = 4


@pytest.fixture
def node() -> Node:
    node = started()
    node.controller.create_topics([NewTopic("t", configs=[("retention.ms", "5"), ("segment.ms", "6")])])
    node.log.sync()
    return node


def altered(node: Node, *resources: AlterConfigsResource, validate_only: bool = False) -> AlterConfigsResponse:
    request = AlterConfigsRequest(list(resources), validate_only)
    response: AlterConfigsResponse = answer(node, alter_configs(context(node), request, 2))
    return response


def test_configs_that_are_not_named_return_to_their_defaults(node: Node) -> None:
    response = altered(node, AlterConfigsResource(TOPIC, "t", [AlterableConfig("retention.ms", "7")]))
    assert [(each.error_code, each.error_message) for each in response.responses] == [(0, None)]
    assert node.controller.image.config(TOPIC, "t") == {"retention.ms": "7"}
    altered(node, AlterConfigsResource(TOPIC, "t", []), validate_only=True)
    assert node.controller.image.config(TOPIC, "t") == {"retention.ms": "7"}
    altered(node, AlterConfigsResource(TOPIC, "t", []))
    assert node.controller.image.config(TOPIC, "t") == {}


def test_every_resource_is_answered(node: Node) -> None:
    response = altered(
        node,
        AlterConfigsResource(TOPIC, "t", [AlterableConfig("retention.ms", None)]),
        AlterConfigsResource(BROKER, "1", [AlterableConfig("num.partitions", "2")]),
        AlterConfigsResource(8, "1", []),
        AlterConfigsResource(TOPIC, "u", []),
        AlterConfigsResource(TOPIC, "u", []),
    )
    assert [(each.error_code, each.error_message, each.resource_name) for each in response.responses] == [
        (42, "Null value not supported for : retention.ms", "t"),
        (42, "Cannot update these configs dynamically: [num.partitions]", "1"),
        (42, "Unknown resource type 8", "1"),
        (42, "Each resource must appear at most once.", "u"),
        (42, "Each resource must appear at most once.", "u"),
    ]


@pytest.mark.parametrize("version", range(3))
def test_the_response_encodes_in_every_version(node: Node, version: int) -> None:
    response = altered(node, AlterConfigsResource(TOPIC, "nope", []))
    assert codec.encoder(AlterConfigsResponse, version)(response)
