"""An operator sees a tenant's ACLs in their stored form.

| The tenant `red` writes | Stored as |
|---|---|
| the principal `User:alice`, `User:*` or `Group:devs` | `User:red/alice`, `User:red/*` or `Group:red/devs` |
| the topic, group, transactional id or token `orders` | `red.orders`, with the same pattern type |
| `*` for one of those resources | the prefix `red.` |
| the user resource `User:alice` or `*` | `User:red/alice` or the prefix `User:red/`; other names are rejected |
| the cluster | `kafka-cluster`, which means the tenant's virtual cluster |

A tenant lists and deletes only ACLs of this form, whoever created them. It cannot see ACLs for outside principals, or
on the literal `*`. So an operator's deny for `User:red/alice` on `*` stays in force. An ACL on a shared topic uses the
reader's name for the topic.

Implementation:
This module does no I/O.
"""

from __future__ import annotations

from moldau.security.acl import ANY_NAME, AclBinding, AclFilter, AclResourceType, PatternType
from moldau.security.tenants.tenant import Tenant

USER_TYPE = "User:"


def _prefix(tenant: Tenant, resource: int) -> tuple[str, str]:
    """How the names of a resource type begin: for the tenant, and stored."""
    if resource == AclResourceType.CLUSTER:
        return "", ""
    if resource == AclResourceType.USER:
        return USER_TYPE, tenant.stored_principal(USER_TYPE)
    return "", tenant.prefix


def stored_resource(tenant: Tenant, resource: int, name: str, pattern: int) -> tuple[str, int] | None:
    """The stored name and pattern type; None for a user resource that is neither `User:NAME` nor the wildcard."""
    own, stored = _prefix(tenant, resource)
    if not name or not stored:
        return name, pattern  # an empty name stays invalid
    if (name, pattern) == (ANY_NAME, PatternType.LITERAL):
        return stored, PatternType.PREFIXED
    return (stored + name[len(own) :], pattern) if name.startswith(own) and name != own else None


def own_resource(tenant: Tenant, resource: int, name: str, pattern: int) -> tuple[str, int] | None:
    """The reverse of `stored_resource`; None for a pattern that the tenant could not have written."""
    own, stored = _prefix(tenant, resource)
    if not name.startswith(stored):
        return None
    found = (ANY_NAME, PatternType.LITERAL) if name == stored else (own + name[len(stored) :], pattern)
    return found if stored_resource(tenant, resource, *found) == (name, pattern) else None


def stored_filter_name(tenant: Tenant, resource: int, name: str) -> str:
    """A filter for users or for all resource types keeps its name, which has no single stored form."""
    return _filter_prefix(tenant, resource) + name


def _filter_prefix(tenant: Tenant, resource: int) -> str:
    return "" if resource in (AclResourceType.ANY, AclResourceType.CLUSTER, AclResourceType.USER) else tenant.prefix


class TenantAclFilter(AclFilter):
    """Matches only the tenant's ACLs, and compares their resource patterns as the tenant sees them."""

    tenant: Tenant

    @classmethod
    def of(cls, tenant: Tenant, wanted: AclFilter) -> TenantAclFilter:
        """`wanted` has a stored principal, and a name from `stored_filter_name`."""
        name = wanted.name and wanted.name.removeprefix(_filter_prefix(tenant, wanted.resource))
        made = cls(*wanted._replace(name=name))
        made.tenant = tenant
        return made

    def matches(self, acl: AclBinding) -> bool:
        if self.tenant.own_principal(acl.principal) is None:
            return False
        own = own_resource(self.tenant, acl.resource, acl.name, acl.pattern)
        return own is not None and super().matches(acl._replace(name=own[0], pattern=own[1]))
