"""Decides whether the rules for tenants allow a client with valid credentials to log in.

A listener can be configured to take the client's tenant from a token claim or a certificate mapping rule. The user name
then cannot select a different tenant. Otherwise the name alone decides: `red/alice` belongs to `red` if that tenant
exists. Without such a tenant, `red/alice` is an ordinary user.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.security.tenants.settings import DELETED_TENANTS
from moldau.security.tenants.tenant import USER_SEPARATOR, Tenant, tenant_of_principal


def login_problem(tenants: Mapping[str, Tenant], principal: str, named: str | None) -> str:
    """Return why a login is rejected because of its tenant, or "" if it is accepted.

    `named` is the tenant in the client's token or certificate. It is "" if the token or certificate names no tenant,
    and None if the listener is not configured to look for a tenant there.
    """
    tenant = tenant_of_principal(tenants, principal)
    if named and tenant is None:
        return f"the tenant {named} does not exist"
    if named is not None and tenant is not None and tenant.name != named:
        return "the user name has the form TENANT/USER, but the credentials do not name that tenant"
    if tenant is not None and tenant.suspended:
        return f"the tenant {tenant.name} is suspended; ask the cluster's administrator to resume it"
    return ""


def deleted_tenant_problem(tenants: Mapping[str, Tenant], deleted: Collection[str], principal: str) -> str:
    """Return a rejection message if the principal belonged to a deleted tenant, and otherwise "".

    That tenant's clients may still be running. Without this check, they would reconnect as users without a tenant, and
    get the rights of `User:*` on the whole cluster.
    """
    name, separator, _ = principal.partition(":")[2].partition(USER_SEPARATOR)
    if not separator or name in tenants or name not in deleted:
        return ""
    return f"the tenant {name} was deleted; to admit its users as non-tenant users, remove it from {DELETED_TENANTS}"


def external_login_problem(tenants: Mapping[str, Tenant], principal: str) -> str:
    """Return a rejection message if the principal's tenant forbids PLAIN, OAuth and certificate logins, else "".

    Such credentials are kept outside the cluster, so they may belong to a deleted tenant of the same name.
    """
    tenant = tenant_of_principal(tenants, principal)
    if tenant is None or tenant.external_logins:
        return ""
    return (
        f"the tenant {tenant.name} accepts only SCRAM users and delegation tokens, because other credentials may "
        "belong to a deleted tenant of the same name; an operator can allow them with `moldau tenant alter "
        f"{tenant.name} --external-logins`"
    )


def group_principals(tenant: Tenant | None, groups: Collection[str]) -> frozenset[str]:
    """Return the `Group:` principals for a user's groups.

    The groups of a tenant's user get the tenant's prefix, so that only this tenant's ACLs apply to them. A group that
    already has the prefix stays unchanged.
    """
    if tenant is not None:
        groups = [name if tenant.own_user(name) is not None else tenant.stored_user(name) for name in groups]
    return frozenset(f"Group:{name}" for name in groups)
