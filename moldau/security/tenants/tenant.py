"""A tenant's name has up to 32 lower-case letters, digits and `-`.

The prefix counts towards the 249 characters of a topic name, so a topic of `red` may have 245.

Inside a tenant, and in `--admin`, write `alice`. There, `red/alice` would mean `red/red/alice`, so commands reject it.

Implementation:
A tenant, and the names under which its things are stored.

    topic, group, transactional id     orders       ->  red.orders
    user, principal                    User:alice   ->  User:red/alice
    a topic that `red` shares          red-orders   ->  red.orders     (for the tenant that it is shared with)

A tenant's name has neither '.' nor '_' nor '/', so a stored name has at most one owner.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field

NAME_SEPARATOR = "."
USER_SEPARATOR = "/"
NAME_LENGTH_MAX = 32

_NAME = re.compile(r"[a-z0-9][a-z0-9-]*", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class TenantLimits:
    """Totals over the whole cluster; None is unlimited. `topic_bounds`: (lowest, highest) by topic setting."""

    partitions: int | None = None
    storage_bytes: int | None = None
    remote_storage_bytes: int | None = None
    produce_bytes_per_second: int | None = None
    fetch_bytes_per_second: int | None = None
    request_percentage: int | None = None
    connections: int | None = None
    groups: int | None = None
    producer_ids: int | None = None
    topic_bounds: Mapping[str, tuple[int | None, int | None]] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Tenant:
    """Immutable: a change replaces it in the metadata image.

    `id` differs from that of an earlier tenant with the same name, and is its cluster id. `admins` are principals as
    the tenant sees them. `shares` maps its own names for other tenants' topics to their stored names.
    `external_logins`: whether credentials from outside the metadata, which an earlier tenant may have left, are valid.
    """

    name: str
    id: str = ""
    suspended: bool = False
    deleting: bool = False
    external_logins: bool = True
    admins: frozenset[str] = frozenset()
    limits: TenantLimits = field(default_factory=TenantLimits)
    shares: Mapping[str, str] = field(default_factory=dict)
    prefix: str = field(init=False)
    aliases: Mapping[str, str] = field(init=False)  # `shares` in reverse

    def __post_init__(self) -> None:
        object.__setattr__(self, "prefix", self.name + NAME_SEPARATOR)
        object.__setattr__(self, "aliases", {stored: own for own, stored in self.shares.items()})

    def stored_name(self, name: str) -> str:
        """Of a group or a transactional id."""
        return self.prefix + name

    def own_name(self, stored: str) -> str | None:
        """The reverse of `stored_name`; None for what is not this tenant's."""
        return stored[len(self.prefix) :] if stored.startswith(self.prefix) else None

    def stored_topic(self, name: str) -> str:
        return self.shares.get(name) or self.prefix + name

    def own_topic(self, stored: str) -> str | None:
        """The reverse of `stored_topic`; None for a topic that this tenant cannot see."""
        return stored[len(self.prefix) :] if stored.startswith(self.prefix) else self.aliases.get(stored)

    def stored_user(self, user: str) -> str:
        return f"{self.name}{USER_SEPARATOR}{user}"

    def own_user(self, stored: str) -> str | None:
        tenant, separator, user = stored.partition(USER_SEPARATOR)
        return user if separator and tenant == self.name else None

    def stored_principal(self, principal: str) -> str:
        """`User:alice` becomes `User:red/alice`, and `User:*` becomes `User:red/*`."""
        kind, separator, name = principal.partition(":")
        return f"{kind}:{self.stored_user(name)}" if separator else principal

    def own_principal(self, stored: str) -> str | None:
        kind, _, name = stored.partition(":")
        user = self.own_user(name)
        return None if user is None else f"{kind}:{user}"


def tenant_name_problem(name: str) -> str | None:
    if len(name) > NAME_LENGTH_MAX or _NAME.fullmatch(name) is None:
        return (
            f"'{name}' is not a valid tenant name: use up to {NAME_LENGTH_MAX} lower-case letters, digits and '-', "
            "and do not start with '-'"
        )
    return None


def tenant_of_principal(tenants: Mapping[str, Tenant], principal: str) -> Tenant | None:
    """The tenant of `User:red/alice`. A name with a slash is an ordinary one unless that tenant exists."""
    name, separator, _ = principal.partition(":")[2].partition(USER_SEPARATOR)
    return tenants.get(name) if separator else None


def owner_of(tenants: Mapping[str, Tenant], stored: str) -> Tenant | None:
    """The tenant that owns a stored topic, group or transactional id."""
    name, separator, _ = stored.partition(NAME_SEPARATOR)
    return tenants.get(name) if separator else None
