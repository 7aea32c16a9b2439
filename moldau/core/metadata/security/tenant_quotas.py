"""Translates client quota entities between a tenant's view and their stored form.

A tenant's quota is always stored with a user name that has the tenant's prefix. So clients of different tenants never
share a quota. For the tenant `red`:

    the user alice                 is stored as the user red/alice
    the default user               is stored as the user red/<default>
    a client id without a user     is stored together with the user red/<any>
"""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.metadata.security.client_quotas import USER
from moldau.security.tenants.tenant import Tenant

DEFAULT_USER = "<default>"
ANY_USER = "<any>"

Names = Mapping[str, str | None]  # by entity type; None is the default


def stored_entity(tenant: Tenant, names: Names) -> Names:
    """Return the entity under which a tenant's quota is stored.

    An entity that is empty or has an empty user name is returned unchanged, so that validation rejects it.
    """
    user = names.get(USER, ANY_USER)
    if not names or user == "":
        return names
    return {**names, USER: tenant.stored_user(DEFAULT_USER if user is None else user)}


def own_entity(tenant: Tenant, stored: Names) -> Names | None:
    """Return a stored quota entity as the tenant sees it, or None if it is not the tenant's."""
    user = tenant.own_user(stored.get(USER) or "")
    if not user:
        return None
    if user == ANY_USER:
        return {kind: name for kind, name in stored.items() if kind != USER} or None
    return {**stored, USER: None if user == DEFAULT_USER else user}
