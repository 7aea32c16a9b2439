"""Each client quota of a tenant is stored with one of its users, so clients of different tenants never share a quota.

| The tenant `red` writes | Stored as |
|---|---|
| the user `alice` | the user `red/alice` |
| the default user | the user `red/<default>` |
| a client id, or the default one, without a user | the same with the user `red/<any>` |
| an IP address | rejected with `CLUSTER_AUTHORIZATION_FAILED` |

Kafka's order of precedence applies first to the tenant's quotas, and then to the cluster's defaults. So a tenant can
override those defaults, and only its limits bind it. If a quota and a limit both apply, the longer throttle time wins.

Implementation:
This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.metadata.security.client_quotas import USER
from moldau.security.tenants.tenant import Tenant

DEFAULT_USER = "<default>"
ANY_USER = "<any>"

Names = Mapping[str, str | None]  # by entity type; None is the default


def stored_entity(tenant: Tenant, names: Names) -> Names:
    """An entity that is empty, or has an empty user name, stays invalid."""
    user = names.get(USER, ANY_USER)
    if not names or user == "":
        return names
    return {**names, USER: tenant.stored_user(DEFAULT_USER if user is None else user)}


def own_entity(tenant: Tenant, stored: Names) -> Names | None:
    """The reverse of `stored_entity`; None for an entity that is not the tenant's."""
    user = tenant.own_user(stored.get(USER) or "")
    if not user:
        return None
    if user == ANY_USER:
        return {kind: name for kind, name in stored.items() if kind != USER} or None
    return {**stored, USER: None if user == DEFAULT_USER else user}
