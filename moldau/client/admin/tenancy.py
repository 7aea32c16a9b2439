"""Finds out which tenant a login belongs to, and which others exist.

A token or a certificate does not show it, so the broker is asked.
"""

from __future__ import annotations

from moldau.client.admin.configs import describe_configs
from moldau.client.admin.features import describe_features
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.security.tenants.settings import ID, SHARE, TENANT_RESOURCE, TENANT_VERSION
from moldau.security.tenants.tenant import NAME_SEPARATOR


def own_tenant(brokers: BrokerPool) -> str:
    """Empty for a user without a tenant. Raises Unreachable, LoginFailed.

    A tenant's user may always list its own tenant. Others list all tenants, if they may also describe them.
    """
    names = visible_tenants(brokers)
    if names is None or len(names) != 1:
        return ""
    (result,) = describe_configs(brokers.any, TENANT_RESOURCE, names, [ID])
    if result.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        return names[0]
    return names[0] if [each.value for each in result.configs] == [brokers.metadata().cluster_id] else ""


def may_be_foreign(brokers: BrokerPool, topic: str) -> bool:
    """Whether a topic belongs to a tenant other than the user's, or the user may not find that out.

    Raises Unreachable, LoginFailed.
    """
    names = visible_tenants(brokers)
    if names == []:
        return False
    if own := own_tenant(brokers):
        (result,) = describe_configs(brokers.any, TENANT_RESOURCE, [own], [SHARE + topic])
        return bool(result.error_code or result.configs)
    prefix, separator, _ = topic.partition(NAME_SEPARATOR)
    return bool(separator) and (names is None or prefix in names)


def visible_tenants(brokers: BrokerPool) -> list[str] | None:
    """None if there are tenants, but the user may not list them. Raises Unreachable, LoginFailed."""
    # Without this check, each login to a cluster without tenants could put a denial into its audit log.
    if not any(each.name == TENANT_VERSION and each.level for each in describe_features(brokers)):
        return []
    listed = brokers.any.ask(ListConfigResourcesRequest([TENANT_RESOURCE]), ListConfigResourcesResponse)
    return None if listed.error_code else [each.resource_name for each in listed.config_resources]
