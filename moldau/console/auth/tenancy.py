"""Finds out which tenant a login belongs to. A token or a certificate does not show it, so the broker is asked."""

from __future__ import annotations

from moldau.client.admin.configs import describe_configs
from moldau.client.errors import UnsupportedApi
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.security.tenants.settings import ID, TENANT_RESOURCE


def own_tenant(brokers: BrokerPool) -> str:
    """Empty for a user without a tenant. Raises Unreachable, LoginFailed.

    A tenant's user may always list its own tenant. Others list all tenants, if they may also describe them.
    """
    try:
        listed = brokers.any.ask(ListConfigResourcesRequest([TENANT_RESOURCE]), ListConfigResourcesResponse)
    except UnsupportedApi:
        return ""
    names = [each.resource_name for each in listed.config_resources if each.resource_type == TENANT_RESOURCE]
    if len(names) != 1:
        return ""
    (result,) = describe_configs(brokers.any, TENANT_RESOURCE, names, [ID])
    if result.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        return names[0]
    return names[0] if [each.value for each in result.configs] == [brokers.metadata().cluster_id] else ""
