"""Finds out which tenant a login belongs to, and which other tenants exist.

The broker has to be asked, because a token or a certificate does not show the tenant.
"""

from __future__ import annotations

from collections.abc import Callable

from moldau.client.admin.configs import describe_configs
from moldau.client.admin.features import describe_features
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.list_config_resources import ListConfigResourcesRequest, ListConfigResourcesResponse
from moldau.security.tenants.settings import ID, SHARE, TENANT_RESOURCE, TENANT_VERSION
from moldau.security.tenants.tenant import NAME_SEPARATOR, tenant_name_problem


def own_tenant(brokers: BrokerPool) -> str:
    """Return the tenant of the logged-in user, or an empty string if the user has none.

    A tenant's user sees exactly one tenant in the list of tenants, but so does the administrator of a cluster with one
    tenant. To tell these two users apart, this function asks for that tenant's id. The user belongs to the tenant in
    two cases:

    - An older broker denies the request. A user outside all tenants who may list tenants may always describe them too.
    - The id equals the cluster id, because the broker shows a tenant's users their tenant's id as the cluster id.

    Raise Unreachable or LoginFailed if the broker cannot be asked.
    """
    names = visible_tenants(brokers)
    if names is None or len(names) != 1:
        return ""
    (result,) = describe_configs(brokers.any, TENANT_RESOURCE, names, [ID])
    if result.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
        return names[0]
    return names[0] if [config.value for config in result.configs] == [brokers.metadata().cluster_id] else ""


def other_name(topic: str, tenant: str, list_tenants: Callable[[], list[str] | None]) -> str:
    """Return a topic's alternative name, with the tenant prefix added or removed. `tenant` is the user's own tenant.

    The tenant `red` sees `orders` where an operator sees `red.orders`. A topic outside any tenant keeps its name.
    If `list_tenants` returns None, the prefix is guessed: any valid tenant name before the first dot counts.
    """
    if tenant:
        return tenant + NAME_SEPARATOR + topic
    prefix, _, unprefixed = topic.partition(NAME_SEPARATOR)
    if not unprefixed or tenant_name_problem(prefix):
        return topic
    tenants = list_tenants()
    return unprefixed if tenants is None or prefix in tenants else topic


def may_be_foreign(brokers: BrokerPool, topic: str) -> bool:
    """Return whether a topic may belong to a tenant other than the user's.

    The result is also True if the user lacks the rights to find out. Raise Unreachable or LoginFailed if the broker
    cannot be asked.
    """
    names = visible_tenants(brokers)
    if names == []:
        return False
    if tenant := own_tenant(brokers):
        (result,) = describe_configs(brokers.any, TENANT_RESOURCE, [tenant], [SHARE + topic])
        return bool(result.error_code or result.configs)
    prefix, separator, _ = topic.partition(NAME_SEPARATOR)
    return bool(separator) and (names is None or prefix in names)


def visible_tenants(brokers: BrokerPool) -> list[str] | None:
    """Return the names of the tenants that the user can see, or None if the user may not list tenants.

    If tenants are not enabled, the result is [] for every user. Raise Unreachable or LoginFailed if the broker cannot
    be asked.
    """
    # Check first that tenants are enabled. Otherwise each login could add a denied request to the audit log of a
    # cluster that has no tenants.
    if not any(feature.name == TENANT_VERSION and feature.level for feature in describe_features(brokers)):
        return []
    listed = brokers.any.ask(ListConfigResourcesRequest([TENANT_RESOURCE]), ListConfigResourcesResponse)
    return None if listed.error_code else [resource.resource_name for resource in listed.config_resources]
