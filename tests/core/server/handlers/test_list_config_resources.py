"""ListConfigResources on the wire's side, also in its first form."""

from __future__ import annotations

import pytest

from moldau.core.metadata.configs.config_alteration import ConfigAlteration, ConfigChange
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol import codec
from moldau.core.protocol.messages.list_config_resources import (
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from moldau.core.server.handlers.list_config_resources import list_config_resources
from tests.support.metadata.handler_context import context, started
from tests.support.metadata.manual_log import Node


@pytest.fixture
def node() -> Node:
    node = started()
    node.controller.create_topics([NewTopic("t"), NewTopic("s")])
    wanted = [
        ConfigAlteration(16, "m", [ConfigChange("metrics", 0, "a")]),
        ConfigAlteration(32, "g", [ConfigChange("consumer.session.timeout.ms", 0, "50000")]),
    ]
    node.controller.alter_configs(wanted, {})
    node.log.sync()
    return node


@pytest.mark.parametrize(
    ("kinds", "version", "code", "found"),
    [
        ([], 0, 0, [(16, "m")]),
        ([], 1, 0, [(32, "g"), (16, "m"), (8, "1"), (4, "1"), (2, "s"), (2, "t")]),
        ([2], 1, 0, [(2, "s"), (2, "t")]),
        ([4, 4], 1, 0, [(4, "1")]),
        ([3], 1, 35, []),
        ([16, 99], 1, 35, []),
    ],
)
def test_resources_are_listed_by_type(
    node: Node, kinds: list[int], version: int, code: int, found: list[tuple[int, str]]
) -> None:
    response = list_config_resources(context(node), ListConfigResourcesRequest(kinds), version)
    assert response.error_code == code
    assert [(each.resource_type, each.resource_name) for each in response.config_resources] == found
    assert codec.encoder(ListConfigResourcesResponse, version)(response)
