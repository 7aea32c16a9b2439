"""DescribeConfigs on the wire's side."""

from __future__ import annotations

import pytest

from moldau.core.config.node_config import options
from moldau.core.metadata.configs.config_records import topic_options
from moldau.core.metadata.configs.config_view import NOT_ACTED_ON
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol import codec
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from moldau.core.server.handlers.describe_configs import describe_configs
from tests.support.metadata.handler_context import context, started
from tests.support.metadata.manual_log import Node

TOPIC = 2
BROKER = 4


@pytest.fixture
def node() -> Node:
    node = started()
    node.controller.create_topics([NewTopic("t", configs=[("retention.ms", "5"), ("flush.messages", "1")])])
    node.log.sync()
    return node


def described(node: Node, kind: int, name: str, keys: list[str] | None = None, **more: bool) -> DescribeConfigsResult:
    request = DescribeConfigsRequest([DescribeConfigsResource(kind, name, keys)], **more)
    (result,) = describe_configs(context(node, log_segment_bytes="2097152"), request, 4).results
    assert (result.resource_type, result.resource_name) == (kind, name)
    return result


@pytest.mark.parametrize("keys", [None, []])
def test_all_topic_configs_are_described_with_their_sources(node: Node, keys: list[str] | None) -> None:
    result = described(node, TOPIC, "t", keys)
    assert (result.error_code, result.error_message) == (0, "")
    shown = {key for key, option in topic_options().items() if not option.internal}
    assert {config.name for config in result.configs} == shown
    sources = {config.name: config.config_source for config in result.configs}
    assert (sources["retention.ms"], sources["segment.bytes"], sources["segment.ms"]) == (1, 4, 5)
    assert all(config.synonyms == [] and config.documentation is None for config in result.configs)


def test_selected_configs_come_with_synonyms_and_documentation(node: Node) -> None:
    result = described(
        node,
        TOPIC,
        "t",
        ["flush.messages", "unknown", "preallocate"],
        include_synonyms=True,
        include_documentation=True,
    )
    by_name = {config.name: config for config in result.configs}
    assert set(by_name) == {"flush.messages", "preallocate"}
    flush = by_name["flush.messages"]
    assert [(synonym.name, synonym.value, synonym.source) for synonym in flush.synonyms] == [
        ("flush.messages", "1", 1),
        ("log.flush.interval.messages", "9223372036854775807", 5),
    ]
    assert flush.config_type == 5
    assert by_name["preallocate"].documentation.endswith(NOT_ACTED_ON)  # type: ignore[union-attr]


def test_all_configs_of_this_broker_are_described(node: Node) -> None:
    result = described(node, BROKER, "1", None, include_synonyms=True)
    shown = {config.name for config in result.configs}
    assert shown == {key for key, option in options().items() if not option.internal}
    by_name = {config.name: config for config in result.configs}
    assert (by_name["log.segment.bytes"].value, by_name["log.segment.bytes"].config_source) == ("2097152", 4)
    assert by_name["num.partitions"].read_only


def test_the_empty_broker_name_describes_cluster_defaults(node: Node) -> None:
    (config,) = described(node, BROKER, "").configs
    assert (config.name, config.value) == ("min.insync.replicas", "1")  # for eligible leader replicas


@pytest.mark.parametrize(
    ("kind", "name", "code", "message"),
    [
        (TOPIC, "nothing", 3, ""),
        (TOPIC, "", 17, "Topic name is invalid: the empty string is not allowed"),
        (BROKER, "9", 42, "Unexpected broker id, expected 1 or empty string, but received 9"),
        (BROKER, "x", 42, "Broker id must be an integer, but it is: x"),
        (3, "a", 42, "Unexpected resource type UNKNOWN for resource a"),
        (8, "", 42, "Broker id must not be empty"),
        (8, "9", 42, "Unexpected broker id, expected 1 but received 9"),
        (8, "x", 42, "Broker id must be an integer, but it is: x"),
        (16, "", 42, "Client metrics subscription name must not be empty"),
        (32, "", 42, "Group name must not be empty"),
    ],
)
def test_unknown_and_invalid_resources_get_their_error_codes(
    node: Node, kind: int, name: str, code: int, message: str
) -> None:
    result = described(node, kind, name)
    assert (result.error_code, result.error_message, result.configs) == (code, message, [])


@pytest.mark.parametrize("version", range(1, 5))
def test_the_response_encodes_in_every_version(node: Node, version: int) -> None:
    request = DescribeConfigsRequest([DescribeConfigsResource(TOPIC, "t", None)], True)
    response = describe_configs(context(node), request, version)
    assert codec.encoder(DescribeConfigsResponse, version)(response)


def test_group_subscription_and_logger_configs_are_described(node: Node) -> None:
    group = described(node, 32, "g", ["consumer.session.timeout.ms"], include_synonyms=True)
    assert [(config.value, config.config_source, config.config_type) for config in group.configs] == [("45000", 5, 3)]
    assert [config.name for config in described(node, 16, "m").configs] == ["interval.ms", "match", "metrics"]
    loggers = described(node, 8, "1").configs
    assert "root" in {config.name for config in loggers}
    assert {(config.config_source, config.documentation, config.read_only) for config in loggers} == {(6, "", False)}
