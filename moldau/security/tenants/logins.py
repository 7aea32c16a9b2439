"""Whether a client with valid credentials may log in, as far as tenants decide. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.security.tenants.tenant import Tenant, tenant_of_principal


def login_problem(tenants: Mapping[str, Tenant], principal: str, named: str | None) -> str:
    """Why the login is rejected; empty if it is not.

    `named` is the tenant in the client's token or certificate: empty if that names none, and None if the listener does
    not look for one, so that the user name alone decides.
    """
    tenant = tenant_of_principal(tenants, principal)
    if named and tenant is None:
        return f"the tenant {named} does not exist"
    if named is not None and tenant is not None and tenant.name != named:
        return "the user name has the form TENANT/USER, but the credentials do not name that tenant"
    if tenant is not None and tenant.suspended:
        return f"the tenant {tenant.name} is suspended; ask the cluster's administrator to resume it"
    return ""
