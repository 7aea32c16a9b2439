"""DescribeConfigs v1-4: returns the settings of resources. v3: types and documentation. v4: flexible.

A resource is a topic, this broker, the cluster-wide broker defaults, this broker's loggers, a group, a client metrics
subscription, a tenant or a mirror. A null or empty key list means all keys. Unknown keys are left out.

Deviations: an unknown resource type fails only its own entry, whereas Kafka fails the whole request. Settings that have
no effect say so in their documentation. Kafka broker settings that Moldau does not define are not listed.
A broker's `moldau.damaged.replicas` and a topic's `moldau.view` and `moldau.origins` are returned only when they are
requested by name.
"""

from __future__ import annotations

import json

from moldau.core.base.errors import ErrorCode, Refusal, invalid_request
from moldau.core.metadata.configs import resource_entries
from moldau.core.metadata.configs.config_view import ConfigEntry, ConfigSource, ConfigType
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, ResourceType
from moldau.core.metadata.mirrors.mirror_alteration import unknown_mirror
from moldau.core.metadata.tenants.tenant_settings import tenant_entries
from moldau.core.metadata.topics.topic_names import topic_name_problem
from moldau.core.protocol.messages.describe_configs import (
    DAMAGED_REPLICAS,
    DECLARATION_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from moldau.core.protocol.mirrors import LOGIN, MIRROR_RESOURCE, REPORT
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.monitoring import log_levels
from moldau.core.server.tenant_limits.usage import usage_entries
from moldau.security.tenants.settings import TENANT_RESOURCE, unknown_tenant

STRING_MAX = 32_767  # the protocol's limit


@handles(DescribeConfigsRequest)
def describe_configs(ctx: RequestContext, request: DescribeConfigsRequest, version: int) -> DescribeConfigsResponse:
    return DescribeConfigsResponse(results=[_result(ctx, resource, request) for resource in request.resources])


def _result(
    ctx: RequestContext, resource: DescribeConfigsResource, request: DescribeConfigsRequest
) -> DescribeConfigsResult:
    rows = _rows(ctx, resource)
    if isinstance(rows, Refusal):
        return DescribeConfigsResult(rows.code, rows.message, resource.resource_type, resource.resource_name)
    keys = set(resource.configuration_keys or ())
    listed = (row for row in rows if row.name not in DECLARATION_CONFIGS)
    configs = [_entry(row, request) for row in listed if not keys or row.name in keys]
    for key in DECLARATION_CONFIGS:
        if key in keys and resource.resource_type == ResourceType.TOPIC:
            declaration = ctx.image.config(ResourceType.TOPIC, resource.resource_name).get(key)
            configs.append(DescribeConfigsResourceResult(key, declaration, config_source=ConfigSource.TOPIC))
    if DAMAGED_REPLICAS in keys and resource.resource_type == ResourceType.BROKER and resource.resource_name:
        configs.append(_damaged_replicas(ctx))
    return DescribeConfigsResult(ErrorCode.NONE, "", resource.resource_type, resource.resource_name, configs)


def _damaged_replicas(ctx: RequestContext) -> DescribeConfigsResourceResult:
    """Return a config entry that lists this broker's damaged replicas as JSON, shortened to fit."""
    replicas = ctx.replicas
    damaged = [
        {"topic": log.topic, "partition": log.partition, "reason": reason}
        for log in replicas.directories.logs()
        if (reason := replicas.repairs.problem(log)) is not None
    ]
    while len(value := json.dumps(damaged)) > STRING_MAX:
        del damaged[len(damaged) // 2 :]
    return DescribeConfigsResourceResult(DAMAGED_REPLICAS, value, read_only=True, config_source=ConfigSource.DEFAULT)


def _rows(ctx: RequestContext, resource: DescribeConfigsResource) -> list[ConfigEntry] | Refusal:
    """Return all config entries of one resource, or the error for an invalid resource."""
    kind = resource.resource_type
    name = resource.resource_name
    if kind == ResourceType.TOPIC:
        problem = topic_name_problem(name)
        if problem is not None:
            return Refusal(ErrorCode.INVALID_TOPIC_EXCEPTION, problem)
        if name not in ctx.image.topics_by_name:
            return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "")
        return ctx.config_view.topic_rows(ctx.image, ctx.image.config(ResourceType.TOPIC, name))
    if kind == ResourceType.BROKER:
        return _broker_rows(ctx, name)
    if kind == ResourceType.BROKER_LOGGER:
        return _logger_rows(ctx, name)
    stored = ctx.image.config(kind, name)
    if kind == TENANT_RESOURCE:
        return tenant_entries(stored) + _usage_rows(ctx, name) if stored else unknown_tenant(name)
    if kind == MIRROR_RESOURCE:
        return _mirror_rows(ctx, resource) if stored else unknown_mirror(name)
    if kind == ResourceType.CLIENT_METRICS:
        if not name:
            return invalid_request("Client metrics subscription name must not be empty")
        return resource_entries.client_metrics_entries(stored)
    if kind == ResourceType.GROUP:
        if not name:
            return invalid_request("Group name must not be empty")
        return resource_entries.group_entries(stored, ctx.config_view.broker_rows(ctx.image))
    return invalid_request(f"Unexpected resource type UNKNOWN for resource {name}")


def _mirror_rows(ctx: RequestContext, resource: DescribeConfigsResource) -> list[ConfigEntry]:
    """Return a mirror's settings. If the request asks for the key `REPORT`, return a status report instead."""
    entries = list(ctx.image.config(MIRROR_RESOURCE, resource.resource_name).items())
    if REPORT in (resource.configuration_keys or ()) and ctx.services.mirrors is not None:
        import msgspec  # imported late, because most brokers have no mirror

        # `json.dumps` escapes non-ASCII characters, so a piece of STRING_MAX characters also fits in STRING_MAX bytes.
        text = json.dumps(msgspec.to_builtins(ctx.services.mirrors.report(resource.resource_name)))
        entries = [(REPORT, text[start : start + STRING_MAX]) for start in range(0, len(text), STRING_MAX)]
    rows = [ConfigEntry(key, value, ConfigSource.DEFAULT, True, ConfigType.STRING, [], "") for key, value in entries]
    return [row.hidden() if row.name == LOGIN else row for row in rows]


def _usage_rows(ctx: RequestContext, tenant: str) -> list[ConfigEntry]:
    """Return a tenant's current resource usage as read-only config entries."""
    limiter = ctx.services.tenant_limits
    entries = {} if limiter is None else usage_entries(limiter.cluster_usage(tenant))
    return [
        ConfigEntry(key, value, ConfigSource.DEFAULT, True, ConfigType.STRING, [], "") for key, value in entries.items()
    ]


def _broker_rows(ctx: RequestContext, name: str) -> list[ConfigEntry] | Refusal:
    if name == CLUSTER_DEFAULT:
        return ctx.config_view.cluster_rows(ctx.image)
    refusal = _other_node(ctx, name, "expected {} or empty string,")
    return ctx.config_view.broker_rows(ctx.image) if refusal is None else refusal


def _logger_rows(ctx: RequestContext, name: str) -> list[ConfigEntry] | Refusal:
    if not name:
        return invalid_request("Broker id must not be empty")
    refusal = _other_node(ctx, name, "expected {}")
    return resource_entries.logger_entries(log_levels.levels()) if refusal is None else refusal


def _other_node(ctx: RequestContext, name: str, expected: str) -> Refusal | None:
    """Return an error unless `name` is this node's id. `expected` is a template for the message."""
    try:
        node_id = int(name)
    except ValueError:
        return invalid_request(f"Broker id must be an integer, but it is: {name}")
    if node_id == ctx.config.node_id:
        return None
    return invalid_request(f"Unexpected broker id, {expected.format(ctx.config.node_id)} but received {name}")


def _entry(row: ConfigEntry, request: DescribeConfigsRequest) -> DescribeConfigsResourceResult:
    synonyms = [DescribeConfigsSynonym(*synonym) for synonym in row.synonyms] if request.include_synonyms else []
    documented = request.include_documentation or row.source == ConfigSource.LOGGER
    documentation = row.documentation if documented else None
    return DescribeConfigsResourceResult(
        row.name, row.value, row.read_only, row.source, row.sensitive, synonyms, row.type, documentation
    )
