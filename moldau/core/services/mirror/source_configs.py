"""Reads the configs of topics and groups at a mirror's source, which may hide them."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.messages.describe_configs import (
    DECLARATION_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResult,
)
from moldau.core.services.mirror.source import MirrorSource
from moldau.core.services.mirror.sync_job import Steps

# These errors mean that the source does not show something to this login, however often it asks.
HIDING_ERRORS = (
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.UNSUPPORTED_VERSION,
    ErrorCode.INVALID_REQUEST,
    ErrorCode.POLICY_VIOLATION,
)


def describe_configs(
    source: MirrorSource, resources: list[DescribeConfigsResource]
) -> Steps[list[DescribeConfigsResult]]:
    """Return a result for each resource. If the source lacks the API, each has the error UNSUPPORTED_VERSION."""
    if source.version(DescribeConfigsRequest) < 1:
        code = ErrorCode.UNSUPPORTED_VERSION
        return [DescribeConfigsResult(code, None, row.resource_type, row.resource_name) for row in resources]
    response = yield from source.ask_any(DescribeConfigsRequest(resources))
    return list(response.results)


def describe_topics(source: MirrorSource, names: Sequence[str]) -> Steps[list[DescribeConfigsResult]]:
    """Return the configs of topics, including the declarations of views and of origins."""
    results = yield from describe_configs(
        source, [DescribeConfigsResource(ResourceType.TOPIC, name, None) for name in names]
    )
    # A broker returns a declaration only if the request names its config.
    resources = [DescribeConfigsResource(ResourceType.TOPIC, name, [*DECLARATION_CONFIGS]) for name in names]
    declarations = {view.resource_name: view.configs for view in (yield from describe_configs(source, resources))}
    for result in results:
        result.configs = [*result.configs, *declarations.get(result.resource_name, ())]
    return results


def are_hidden(result: DescribeConfigsResult) -> bool:
    """Return whether the source hides a topic's configs. Any other error is temporary."""
    return result.error_code in HIDING_ERRORS if result.error_code else not result.configs
