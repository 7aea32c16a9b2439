"""Authorizes requests on a cluster with tenants, and keeps each tenant's principals inside their tenant.

An ACL belongs to the tenant of its principal, and affects nobody else. `super.users` and the cluster's `User:*` do not
apply to a tenant's principals. `allow.everyone.if.no.acl.found` applies neither to a tenant's principals nor to its
resources. For a tenant, the cluster resource means its virtual cluster.

Each tenant has its own index and cache, built on first use, so its ACLs do not slow down other decisions. This module
does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import chain

from moldau.security.acl import (
    ANY_NAME,
    ANY_USER,
    CACHED_NAME_MAX,
    NO_GROUPS,
    AclBinding,
    AclOperation,
    AclResourceType,
    AuthorizationResult,
    Authorizer,
    PatternType,
)
from moldau.security.tenants.tenant import USER_SEPARATOR, Tenant, owner_of, tenant_of_principal

TENANT_CACHE_MAX = 2000  # cached decisions per tenant
SHARED_OPERATIONS = frozenset({AclOperation.READ, AclOperation.DESCRIBE, AclOperation.DESCRIBE_CONFIGS})

_PREFIXED_TYPES = frozenset({AclResourceType.TOPIC, AclResourceType.GROUP, AclResourceType.TRANSACTIONAL_ID})


def owns(tenant: Tenant, resource: int, name: str) -> bool:
    """Return whether a resource belongs to the tenant. A topic that is only shared with it does not."""
    if resource == AclResourceType.USER:
        return tenant.own_principal(name) is not None
    return resource == AclResourceType.CLUSTER or name.startswith(tenant.prefix)


class _TenantRules:
    """Authorizes the requests of one tenant's principals."""

    __slots__ = ("acls", "index", "tenant")

    def __init__(self, tenant: Tenant, acls: Mapping[bytes, AclBinding] | None) -> None:
        self.tenant = tenant
        self.acls = acls
        self.index = Authorizer(
            (_narrowed(tenant, acl) for acl in (acls or {}).values()),
            super_users=frozenset(map(tenant.stored_principal, tenant.admins)),
            everyone=tenant.stored_principal(ANY_USER),
            cache_max=TENANT_CACHE_MAX,
            probe=tenant.stored_name("hardcode"),
        )

    def name_to_check(self, operation: int, resource: int, name: str) -> str | None:
        """Return the resource name to check against the ACLs. Return None if no ACL could allow the request.

        A shared topic is checked under the tenant's alias for it.
        """
        tenant = self.tenant
        if tenant.suspended or operation == AclOperation.CLUSTER_ACTION:
            return None
        if owns(tenant, resource, name):
            return name
        if resource == AclResourceType.TOPIC and operation in SHARED_OPERATIONS and name in tenant.aliases:
            return tenant.stored_name(tenant.aliases[name])
        return None


def _narrowed(tenant: Tenant, acl: AclBinding) -> AclBinding:
    """Disable an ACL that covers only resources outside the tenant.

    The result is then a copy that matches nothing. Any other ACL is returned unchanged.

    This keeps `allows_any_resource` from counting resources that the tenant cannot use.
    """
    if acl.resource not in _PREFIXED_TYPES or acl.name.startswith(tenant.prefix):
        return acl
    covers = acl.name == ANY_NAME if acl.pattern == PatternType.LITERAL else tenant.prefix.startswith(acl.name)
    return acl if covers else acl._replace(resource=AclResourceType.UNKNOWN)


class TenantAuthorizer(Authorizer):
    """An authorizer for clusters with tenants. A tenant's principals are checked against only that tenant's ACLs."""

    __slots__ = ("_acls", "_by_owner", "_others", "_others_acls", "_rules", "_tenants")

    def __init__(
        self,
        acls: Mapping[bytes, AclBinding],
        tenants: Mapping[str, Tenant],
        *,
        super_users: frozenset[str] = frozenset(),
        allow_without_acl: bool = False,
        previous: Authorizer | None = None,
    ) -> None:
        """Group the ACLs by tenant, reusing the unchanged indexes and caches of the `previous` authorizer."""
        super().__init__(super_users=super_users, allow_without_acl=allow_without_acl)
        old = previous if isinstance(previous, TenantAuthorizer) else None
        self._acls: Mapping[bytes, AclBinding] = acls
        self._tenants: Mapping[str, Tenant] = tenants
        self._by_owner: dict[str, dict[bytes, AclBinding]] = (
            _regrouped({}, {}, acls) if old is None else _regrouped(old._by_owner, old._acls, acls)
        )
        self._rules: dict[str, _TenantRules] = {
            name: rules
            for name, rules in (old._rules if old else {}).items()
            if rules.tenant is tenants.get(name) and rules.acls is self._by_owner.get(name)
        }
        self._others_acls: list[dict[bytes, AclBinding]] = [
            self._by_owner[owner] for owner in sorted(self._by_owner.keys() - tenants.keys())
        ]
        unchanged = old is not None and (old._others_acls, old.super_users, old.allow_without_acl) == (
            self._others_acls,
            super_users,
            allow_without_acl,
        )
        self._others: Authorizer = (
            old._others
            if old is not None and unchanged
            else Authorizer(
                chain.from_iterable(group.values() for group in self._others_acls),
                super_users=super_users,
                allow_without_acl=allow_without_acl,
            )
        )

    def allows(
        self, principal: str, host: str, operation: int, resource: int, name: str, groups: frozenset[str] = NO_GROUPS
    ) -> bool:
        # All tenants share this cache of allowed requests. When it is cleared, each tenant still has its own cache.
        key = (principal, host, operation, resource, name, groups)
        if key in self._cache:
            return True
        allowed = self._decide(*key)
        if allowed and len(name) <= CACHED_NAME_MAX:
            self._remember(key, allowed)
        return allowed

    def _decide(
        self, principal: str, host: str, operation: int, resource: int, name: str, groups: frozenset[str]
    ) -> bool:
        """Decide a request by the ACLs of the principal's tenant, or by the cluster's ACLs if it has no tenant."""
        rules = self._rules_of(principal)
        if rules is not None:
            checked = rules.name_to_check(operation, resource, name)
            return checked is not None and rules.index.allows(principal, host, operation, resource, checked, groups)
        if self.allow_without_acl and self._is_a_tenants(resource, name):
            return self.explain(principal, host, operation, resource, name, groups).allowed
        return self._others.allows(principal, host, operation, resource, name, groups)

    def explain(
        self, principal: str, host: str, operation: int, resource: int, name: str, groups: frozenset[str] = NO_GROUPS
    ) -> AuthorizationResult:
        rules = self._rules_of(principal)
        if rules is not None:
            checked = rules.name_to_check(operation, resource, name)
            if checked is None:
                return AuthorizationResult(False, None, f"no entry can allow this for the tenant {rules.tenant.name}")
            return rules.index.explain(principal, host, operation, resource, checked, groups)
        result = self._others.explain(principal, host, operation, resource, name, groups)
        by_default = result.allowed and result.acl is None and not self._others.is_super_user(principal, groups)
        if by_default and self._is_a_tenants(resource, name):
            return AuthorizationResult(False, None, "the resource belongs to a tenant, and no entry allows it")
        return result

    def allows_any_resource(
        self, principal: str, host: str, operation: int, resource: int, groups: frozenset[str] = NO_GROUPS
    ) -> bool:
        rules = self._rules_of(principal)
        if rules is None:
            return self._others.allows_any_resource(principal, host, operation, resource, groups)
        if rules.tenant.suspended or operation == AclOperation.CLUSTER_ACTION:
            return False
        return rules.index.allows_any_resource(principal, host, operation, resource, groups)

    def reaches(self, principal: str, operation: int, resource: int, name: str) -> bool:
        """Return whether the principal's cluster-wide rights apply to this resource.

        For a tenant's principal, they apply only to resources that the tenant may use.
        """
        rules = self._rules_of(principal)
        return rules is None or rules.name_to_check(operation, resource, name) is not None

    def confines(self, principal: str) -> bool:
        """Return whether the principal belongs to a tenant. Its cluster rights then cover only that tenant."""
        return tenant_of_principal(self._tenants, principal) is not None

    def _rules_of(self, principal: str) -> _TenantRules | None:
        """Return the rules of the principal's tenant, building them on first use, or None if it has no tenant."""
        tenant = tenant_of_principal(self._tenants, principal)
        if tenant is None:
            return None
        rules = self._rules.get(tenant.name)
        if rules is None:
            rules = self._rules[tenant.name] = _TenantRules(tenant, self._by_owner.get(tenant.name))
        return rules

    def _is_a_tenants(self, resource: int, name: str) -> bool:
        """Return whether the resource belongs to any tenant."""
        if resource == AclResourceType.USER:
            return tenant_of_principal(self._tenants, name) is not None
        return resource in _PREFIXED_TYPES and owner_of(self._tenants, name) is not None


def _regrouped(
    by_owner: dict[str, dict[bytes, AclBinding]], before: Mapping[bytes, AclBinding], acls: Mapping[bytes, AclBinding]
) -> dict[str, dict[bytes, AclBinding]]:
    """Group `acls` by the part of their principal's name before the slash, even if no such tenant exists.

    `before` holds the previous ACLs, and `by_owner` is the previous result. A group is reused if its ACLs are
    unchanged.
    """
    if acls is before:
        return by_owner
    changed: dict[str, dict[bytes, AclBinding]] = {}

    def group_of(acl: AclBinding) -> dict[bytes, AclBinding]:
        """Return a modifiable copy of the ACLs of the tenant that is named in this ACL's principal."""
        name, separator, _ = acl.principal.partition(":")[2].partition(USER_SEPARATOR)
        owner = name if separator else ""
        if owner not in changed:
            changed[owner] = dict(by_owner.get(owner, {}))
        return changed[owner]

    for key in before.keys() - acls.keys():
        del group_of(before[key])[key]
    for key in acls.keys() - before.keys():
        group_of(acls[key])[key] = acls[key]
    return {owner: group for owner, group in (by_owner | changed).items() if group}
