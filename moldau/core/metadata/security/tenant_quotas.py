"""The stored form of a tenant's client quota entities. Pure.

Each one has a user of the tenant, so that it cannot apply to anyone else:

    user=alice               user=red/alice
    the default user         user=red/<default>
    client-id=app            user=red/<any>, client-id=app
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
