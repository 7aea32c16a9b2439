"""Translates ACL resources between the names that a tenant uses and their stored form.

    resource                                  the tenant `red` writes    stored as
    topic, group, transactional id or token   orders                     red.orders, with the same pattern type
                                              *                          the prefix red.
    user                                      User:alice                 User:red/alice
                                              *                          the prefix User:red/
    cluster                                   kafka-cluster              unchanged; it means the virtual cluster

A tenant can list and delete an ACL only if both its resource and its principal belong to the tenant. For example, a
tenant cannot remove a DENY that the cluster's operator has set on the cluster-wide wildcard `*`. This module does no
I/O.
"""

from __future__ import annotations

from moldau.security.acl import ANY_NAME, AclBinding, AclFilter, AclResourceType, PatternType
from moldau.security.tenants.tenant import Tenant

USER_TYPE = "User:"


def _prefix(tenant: Tenant, resource: int) -> tuple[str, str]:
    """Return the prefix of a resource type's names as the tenant sees it and as stored, such as ("", "red.")."""
    if resource == AclResourceType.CLUSTER:
        return "", ""
    if resource == AclResourceType.USER:
        return USER_TYPE, tenant.stored_principal(USER_TYPE)
    return "", tenant.prefix


def stored_resource(tenant: Tenant, resource: int, name: str, pattern: int) -> tuple[str, int] | None:
    """Convert a tenant's resource name and pattern type to their stored form.

    Return None for a user resource that is neither `User:NAME` nor the wildcard.
    """
    own, stored = _prefix(tenant, resource)
    if not name or not stored:
        return name, pattern  # an empty name gets no prefix, so that it is still rejected as invalid
    if (name, pattern) == (ANY_NAME, PatternType.LITERAL):
        return stored, PatternType.PREFIXED
    return (stored + name[len(own) :], pattern) if name.startswith(own) and name != own else None


def own_resource(tenant: Tenant, resource: int, name: str, pattern: int) -> tuple[str, int] | None:
    """Convert a stored resource name and pattern type to the form that the tenant sees.

    Return None if the resource is outside the tenant, and so has no such form.
    """
    own, stored = _prefix(tenant, resource)
    if not name.startswith(stored):
        return None
    visible = (ANY_NAME, PatternType.LITERAL) if name == stored else (own + name[len(stored) :], pattern)
    return visible if stored_resource(tenant, resource, *visible) == (name, pattern) else None


def stored_filter_name(tenant: Tenant, resource: int, name: str) -> str:
    """Add the tenant's prefix to the resource name of an ACL filter.

    The name stays unchanged if the filter's resource type is CLUSTER, USER or ANY. For USER and ANY, a name has no
    single stored form.
    """
    return _filter_prefix(tenant, resource) + name


def _filter_prefix(tenant: Tenant, resource: int) -> str:
    return "" if resource in (AclResourceType.ANY, AclResourceType.CLUSTER, AclResourceType.USER) else tenant.prefix


class TenantAclFilter(AclFilter):
    """Matches only the tenant's ACLs, and compares their resource patterns as the tenant sees them."""

    tenant: Tenant

    @classmethod
    def of(cls, tenant: Tenant, wanted: AclFilter) -> TenantAclFilter:
        """Restrict a filter to the tenant's ACLs.

        The principal in `wanted` must be in its stored form, and the name must come from `stored_filter_name`.
        """
        name = wanted.name and wanted.name.removeprefix(_filter_prefix(tenant, wanted.resource))
        restricted = cls(*wanted._replace(name=name))
        restricted.tenant = tenant
        return restricted

    def matches(self, acl: AclBinding) -> bool:
        """Return whether an ACL belongs to the tenant and matches this filter, using the tenant's own names."""
        if self.tenant.own_principal(acl.principal) is None:
            return False
        own = own_resource(self.tenant, acl.resource, acl.name, acl.pattern)
        return own is not None and super().matches(acl._replace(name=own[0], pattern=own[1]))
