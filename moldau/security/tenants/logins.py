"""A client's tenant follows from its login.

| Login | The tenant comes from |
|---|---|
| SCRAM, PLAIN | the user name, such as `red/alice` |
| delegation token | the token's owner |
| OAUTHBEARER | the claim that `moldau.oauthbearer.tenant.claim.name` names |
| client certificate | `moldau.ssl.tenant.mapping.rules` |

These rules turn the certificate `CN=alice,OU=red` into `User:red/alice`:

    ssl.principal.mapping.rules=RULE:^CN=([^,]+),.*$/$1/
    moldau.ssl.tenant.mapping.rules=RULE:^.*,OU=([^,]+).*$/$1/L

A token without the claim, or a certificate that matches no rule, has no tenant. Such a login is rejected if its user
name starts with a tenant's name and a slash. `moldau.oauthbearer.tenant.claim.required=true` rejects all tokens without
the claim.

A login is also rejected if its tenant is suspended, or if its claim or rule names a tenant that does not exist.
SASL clients get the reason. Clients with a certificate are disconnected, and the reason is in the audit log.

On a listener without a tenant claim or rule, the name alone decides. `red/alice` and her groups then belong to `red` if
that tenant exists. Otherwise she is an ordinary user.

Implementation:
Whether a client with valid credentials may log in, as far as tenants decide. Pure.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from moldau.security.tenants.settings import DELETED_TENANTS
from moldau.security.tenants.tenant import USER_SEPARATOR, Tenant, tenant_of_principal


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


def deleted_tenant_problem(tenants: Mapping[str, Tenant], deleted: Collection[str], principal: str) -> str:
    """Why a principal that belonged to a deleted tenant is rejected; empty for any other principal.

    Its clients may still be running, and would reconnect to the real cluster with the rights of `User:*`.
    """
    name, separator, _ = principal.partition(":")[2].partition(USER_SEPARATOR)
    if not separator or name in tenants or name not in deleted:
        return ""
    return f"the tenant {name} was deleted; to admit its users without a tenant, remove it from {DELETED_TENANTS}"


def external_login_problem(tenants: Mapping[str, Tenant], principal: str) -> str:
    """Why a PLAIN user, OAuth token or certificate of this principal is rejected; empty if it is not.

    Nothing in such a credential tells its tenant from an earlier one of the same name.
    """
    tenant = tenant_of_principal(tenants, principal)
    if tenant is None or tenant.external_logins:
        return ""
    return (
        f"the tenant {tenant.name} accepts only SCRAM users and delegation tokens, because other credentials may be "
        f"those of a deleted tenant; an operator allows them with `moldau tenant alter {tenant.name} --external-logins`"
    )


def group_principals(tenant: Tenant | None, groups: Collection[str]) -> frozenset[str]:
    """A member's groups are its tenant's, or they would escape the tenant's ACLs. They may be stored names already."""
    if tenant is not None:
        groups = [name if tenant.own_user(name) is not None else tenant.stored_user(name) for name in groups]
    return frozenset(f"Group:{name}" for name in groups)
