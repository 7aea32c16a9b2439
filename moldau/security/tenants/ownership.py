"""Determines which ACLs concern a tenant. The controller and `moldau tenant delete` must agree on this."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.core.base.errors import some_of
from moldau.security.acl import AclBinding, AclResourceType, PatternType
from moldau.security.tenants.tenant import Tenant

_NAMED = (AclResourceType.TOPIC, AclResourceType.GROUP, AclResourceType.TRANSACTIONAL_ID)


def is_tenants_acl(tenant: Tenant, acl: AclBinding) -> bool:
    """Return whether an ACL has one of the tenant's principals, or covers only the tenant's resources."""
    if tenant.own_principal(acl.principal) is not None:
        return True
    if acl.resource == AclResourceType.USER:
        return tenant.own_principal(acl.name) is not None or tenant.own_user(acl.name) is not None
    return acl.resource in _NAMED and acl.name.startswith(tenant.prefix)


def covers_tenant(tenant: Tenant, acl: AclBinding) -> bool:
    """Return whether an ACL's prefix matches all of the tenant's resources, and other resources too.

    For example, the prefix `re` matches everything of the tenant `red`.
    """
    return acl.resource in _NAMED and acl.pattern == PatternType.PREFIXED and tenant.name.startswith(acl.name)


def overlap_text(name: str, existing: Sequence[str]) -> str:
    return f"The name {name} overlaps existing names: {some_of(existing)}. Remove them, or choose another tenant name."
