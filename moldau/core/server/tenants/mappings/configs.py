"""Restricts the config APIs to a tenant's own resources, and translates their names.

A tenant can describe and alter its topics and groups. It can also describe itself and selected broker settings.
Loggers, client metrics and other tenants are not accessible.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import uuid_text
from moldau.core.metadata.configs.config_view import ConfigSource
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.messages import alter_configs, incremental_alter_configs
from moldau.core.protocol.messages.describe_configs import (
    DAMAGED_REPLICAS,
    ORIGINS_CONFIG,
    SHARED_ORIGIN,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from moldau.core.protocol.messages.describe_configs import DescribeConfigsResourceResult as ConfigEntry
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest
from moldau.core.protocol.mirrors import HIDDEN_MIRROR, MIRROR
from moldau.core.server.tenants.declarations import NOT_FOR_TENANTS, Step, declare, rewriting
from moldau.core.server.tenants.fields import GROUP, PLAIN, TOPIC, FieldKind, changed, depending_on, unless_empty
from moldau.core.server.tenants.partial_requests import rejecting
from moldau.core.server.tenants.scope import STRING_BYTES_MAX, TenantScope
from moldau.security.tenants.settings import SHARE, TENANT_RESOURCE

# The broker settings that tenants see. A new setting stays hidden until it is added here.
BROKER_SETTINGS = frozenset(
    """
    node.id broker.id broker.rack auto.create.topics.enable delete.topic.enable num.partitions
    default.replication.factor min.insync.replicas unclean.leader.election.enable moldau.durability
    message.max.bytes fetch.max.bytes socket.request.max.bytes max.request.partition.size.limit compression.type
    connections.max.idle.ms connections.max.reauth.ms authorizer.class.name moldau.remote.delete.delay.ms
    moldau.sasl.max.failures.per.ip moldau.sasl.sessions.end.with.credential
    log.cleanup.policy log.retention.bytes log.retention.hours log.retention.minutes log.retention.ms
    log.roll.hours log.roll.ms log.segment.bytes log.cleaner.enable log.cleaner.delete.retention.ms
    log.cleaner.max.compaction.lag.ms log.cleaner.min.compaction.lag.ms log.cleaner.min.cleanable.ratio
    log.message.timestamp.type log.message.timestamp.after.max.ms log.message.timestamp.before.max.ms
    group.initial.rebalance.delay.ms group.max.session.timeout.ms group.min.session.timeout.ms group.max.size
    group.consumer.assignors group.consumer.max.size group.consumer.migration.policy
    group.consumer.assignment.interval.ms group.consumer.max.assignment.interval.ms
    group.consumer.min.assignment.interval.ms group.consumer.heartbeat.interval.ms
    group.consumer.max.heartbeat.interval.ms group.consumer.min.heartbeat.interval.ms
    group.consumer.session.timeout.ms group.consumer.max.session.timeout.ms group.consumer.min.session.timeout.ms
    group.share.assignment.interval.ms group.share.max.assignment.interval.ms group.share.min.assignment.interval.ms
    group.share.heartbeat.interval.ms group.share.max.heartbeat.interval.ms group.share.min.heartbeat.interval.ms
    group.share.session.timeout.ms group.share.max.session.timeout.ms group.share.min.session.timeout.ms
    group.share.record.lock.duration.ms group.share.max.record.lock.duration.ms group.share.min.record.lock.duration.ms
    group.share.delivery.count.limit group.share.max.delivery.count.limit group.share.min.delivery.count.limit
    group.share.partition.max.record.locks group.share.max.partition.max.record.locks
    group.share.min.partition.max.record.locks group.share.max.size
    offset.metadata.max.bytes offsets.retention.minutes offsets.topic.replication.factor
    producer.id.expiration.ms transaction.max.timeout.ms transactional.id.expiration.ms
    transaction.state.log.min.isr transaction.state.log.replication.factor
    delegation.token.expiry.time.ms delegation.token.max.lifetime.ms
    """.split()  # noqa: SIM905
)

_ALTERABLE = (ResourceType.TOPIC, ResourceType.GROUP)
_HIDDEN = FieldKind(PLAIN.inward, lambda _scope, _name, _: None)
_ITSELF = FieldKind(PLAIN.inward, lambda scope, name, _: name if name == scope.tenant.name else None)
_NAMES = {ResourceType.TOPIC: TOPIC, ResourceType.GROUP: unless_empty(GROUP)}

RESOURCE = depending_on("resource_type", _NAMES, PLAIN)
LISTED = depending_on("resource_type", {**_NAMES, ResourceType.BROKER: PLAIN, TENANT_RESOURCE: _ITSELF}, _HIDDEN)


def _only(results: str, row: type[Any], is_open: Callable[[TenantScope, Any], bool]) -> Step:
    """Return a request filter that rejects the config resources for which `is_open` is false.

    `results` names the response's result list, and `row` is the type of its entries.
    """

    def rejection(scope: TenantScope, resource: Any) -> Any:
        """Return an error result if the tenant may not access a config resource, or else None."""
        if is_open(scope, resource):
            return None
        code = ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        return row(code, NOT_FOR_TENANTS, resource.resource_type, resource.resource_name)

    return rejecting("resources", results, rejection)


def _is_alterable(_scope: TenantScope, resource: Any) -> bool:
    return resource.resource_type in _ALTERABLE


def _is_describable(scope: TenantScope, resource: Any) -> bool:
    if resource.resource_type == TENANT_RESOURCE:
        return bool(resource.resource_name == scope.tenant.name)
    return resource.resource_type in (*_ALTERABLE, ResourceType.BROKER)


def _own_settings(scope: TenantScope, answer: DescribeConfigsResponse) -> DescribeConfigsResponse:
    """Remove the settings that a tenant may not see from a DescribeConfigs response."""
    return changed(answer, results=[_own_result(scope, result) for result in answer.results])


def _own_result(scope: TenantScope, result: DescribeConfigsResult) -> DescribeConfigsResult:
    """Return the DescribeConfigs result for one resource, with only the settings that the tenant may see."""
    if result.resource_type == ResourceType.BROKER:
        configs = [shown for entry in result.configs if (shown := _own_broker_setting(scope, entry)) is not None]
    elif result.resource_type == TENANT_RESOURCE:
        configs = [_own_tenant_setting(entry) for entry in result.configs]
    else:
        configs = [_own_topic_setting(scope, result.resource_name, entry) for entry in result.configs]
    return changed(result, configs=configs)


def _own_topic_setting(scope: TenantScope, stored: str, entry: ConfigEntry) -> ConfigEntry:
    """Return a topic's setting without names that a tenant may not see: a mirror's, and those of another tenant."""
    if entry.name == MIRROR and entry.value:
        return changed(entry, value=HIDDEN_MIRROR, synonyms=[])
    if entry.name == ORIGINS_CONFIG and stored in scope.tenant.aliases:
        return changed(entry, value=SHARED_ORIGIN + uuid_text(scope.ctx.image.topics_by_name[stored].id))
    return entry


def _own_broker_setting(scope: TenantScope, entry: ConfigEntry) -> ConfigEntry | None:
    """Return a broker setting as a tenant sees it, or None if it is hidden.

    Authorizer settings show the values that apply inside the tenant, so that tools can explain ACL decisions.
    """
    if entry.name in BROKER_SETTINGS:
        return changed(entry, read_only=True)
    if entry.name == DAMAGED_REPLICAS:
        return _own_damage(scope, entry)
    if entry.name == "super.users":
        value = ";".join(sorted(scope.tenant.admins))
    elif entry.name == "allow.everyone.if.no.acl.found":
        value = "false"
    else:
        return None
    return ConfigEntry(entry.name, value, True, ConfigSource.DEFAULT, config_type=entry.config_type)


def _own_tenant_setting(entry: ConfigEntry) -> ConfigEntry:
    """Return a tenant's setting as read-only.

    Some settings give access to another tenant's topic. Their values are hidden, because they would reveal that
    tenant's name.
    """
    if entry.name.startswith(SHARE):
        return changed(entry, read_only=True, value=None, is_sensitive=True)
    return changed(entry, read_only=True)


def _own_damage(scope: TenantScope, entry: ConfigEntry) -> ConfigEntry:
    """Reduce the list of damaged replicas to the tenant's topics. Hide the reasons, because they contain file paths."""
    damaged = [
        {"topic": name, "partition": replica["partition"], "reason": "damaged; the cluster's operator can see why"}
        for replica in json.loads(entry.value or "[]")
        if (name := scope.own_topic(replica["topic"])) is not None
    ]
    while len(value := json.dumps(damaged)) > STRING_BYTES_MAX:
        del damaged[len(damaged) // 2 :]
    return changed(entry, value=value)


declare(
    DescribeConfigsRequest,
    plain="configuration_keys name value documentation",
    request={"resources.resource_name": RESOURCE},
    response={"results.resource_name": RESOURCE},
    outside=_only("results", DescribeConfigsResult, _is_describable),
    inside=rewriting(_own_settings),
)
for _request in (alter_configs.AlterConfigsRequest, incremental_alter_configs.IncrementalAlterConfigsRequest):
    declare(
        _request,
        plain="configs.name configs.value",
        request={"resources.resource_name": RESOURCE},
        response={"responses.resource_name": RESOURCE},
        outside=_only("responses", alter_configs.AlterConfigsResourceResponse, _is_alterable),
    )
declare(ListConfigResourcesRequest, response={"config_resources.resource_name": LISTED})
