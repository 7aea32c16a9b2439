"""Adds and removes a tenant's prefix on topic names, in a way that keeps invalid names invalid."""

from __future__ import annotations

from moldau.security.tenants.tenant import Tenant

# These topic names are invalid, but would become valid with a tenant's prefix. To keep them invalid, an illegal
# character is added too.
_RESERVED = frozenset({"", ".", ".."})
LONGEST_RESERVED = 2
INVALID_MARK = "!"


def stored_topic(tenant: Tenant, name: str) -> str:
    """Return the stored name of a tenant's topic. Unlike `Tenant.stored_topic`, keep invalid names invalid."""
    if name in _RESERVED or name[0] == INVALID_MARK:
        return tenant.prefix + INVALID_MARK + name
    return tenant.shares.get(name) or tenant.prefix + name


def own_topic(tenant: Tenant, stored: str) -> str | None:
    """Return the tenant's name for a stored topic, or None if the tenant cannot see it."""
    name = stored.removeprefix(tenant.prefix)
    return tenant.aliases.get(stored) if name == stored else name.removeprefix(INVALID_MARK)
