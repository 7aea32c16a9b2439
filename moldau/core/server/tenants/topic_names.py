"""Prefixes topic names so that invalid ones stay invalid. Pure."""

from __future__ import annotations

from moldau.security.tenants.tenant import Tenant

# The prefix would make these names valid, so they are stored with a character that keeps them invalid.
_RESERVED = frozenset({"", ".", ".."})
LONGEST_RESERVED = 2
INVALID_MARK = "!"


def stored_topic(tenant: Tenant, name: str) -> str:
    """Like `Tenant.stored_topic`, but an invalid name stays invalid."""
    if name in _RESERVED or name[0] == INVALID_MARK:
        return tenant.prefix + INVALID_MARK + name
    return tenant.shares.get(name) or tenant.prefix + name


def own_topic(tenant: Tenant, stored: str) -> str | None:
    """The reverse of `stored_topic`; None for a topic that the tenant cannot see."""
    name = stored.removeprefix(tenant.prefix)
    return tenant.aliases.get(stored) if name == stored else name.removeprefix(INVALID_MARK)
