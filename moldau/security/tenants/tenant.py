"""Defines a tenant, and translates names between the tenant's form and the stored form.

    topic, group, transactional id     orders       ->  red.orders
    user, principal                    User:alice   ->  User:red/alice
    a topic that `red` shares          red-orders   ->  red.orders     (for the tenant that it is shared with)

A tenant's name contains no '.', '_' or '/', so a stored name has at most one owner.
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
    """A tenant's limits, as totals over the whole cluster.

    None means unlimited. `topic_bounds` holds the lowest and highest allowed value of each restricted topic setting.
    """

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
    """A virtual cluster. It is immutable, so a change replaces it in the metadata image.

    `id` serves as its cluster id, and distinguishes it from earlier tenants with the same name. `admins` holds
    principals without the tenant's prefix. `shares` has the topics that other tenants share with this tenant. It maps
    the name that this tenant uses to the stored name.

    `external_logins` allows PLAIN, OAuth and certificate logins. They have their own setting, because such credentials
    are managed outside the cluster. The credentials may be left over from an earlier tenant with the same name.
    """

    name: str
    id: str = ""
    schemas_id: str = ""  # the id that this tenant has in a mirrored schemas topic
    suspended: bool = False
    deleting: bool = False
    external_logins: bool = True
    admins: frozenset[str] = frozenset()
    limits: TenantLimits = field(default_factory=TenantLimits)
    shares: Mapping[str, str] = field(default_factory=dict)
    prefix: str = field(init=False)
    # Maps the stored name of each shared topic to its alias. This is the reverse of `shares`.
    aliases: Mapping[str, str] = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "prefix", self.name + NAME_SEPARATOR)
        object.__setattr__(self, "aliases", {stored: alias for alias, stored in self.shares.items()})

    def stored_name(self, name: str) -> str:
        """Add the tenant's prefix to a name, such as a group or a transactional id."""
        return self.prefix + name

    def own_name(self, stored: str) -> str | None:
        """Remove the tenant's prefix from a stored name. Return None if the name is not this tenant's."""
        return stored[len(self.prefix) :] if stored.startswith(self.prefix) else None

    def stored_topic(self, name: str) -> str:
        """Translate a tenant's topic name to the stored name. The name may be the alias of a shared topic."""
        return self.shares.get(name) or self.prefix + name

    def own_topic(self, stored: str) -> str | None:
        """Return the tenant's name for a stored topic, or None if the tenant cannot see the topic."""
        return stored[len(self.prefix) :] if stored.startswith(self.prefix) else self.aliases.get(stored)

    def stored_user(self, user: str) -> str:
        return f"{self.name}{USER_SEPARATOR}{user}"

    def own_user(self, stored: str) -> str | None:
        """Convert `red/alice` to `alice`. Return None if the user is not this tenant's."""
        tenant, separator, user = stored.partition(USER_SEPARATOR)
        return user if separator and tenant == self.name else None

    def stored_principal(self, principal: str) -> str:
        """Add the tenant's name to a principal, so that `User:alice` becomes `User:red/alice`."""
        kind, separator, name = principal.partition(":")
        return f"{kind}:{self.stored_user(name)}" if separator else principal

    def own_principal(self, stored: str) -> str | None:
        """Convert `User:red/alice` to `User:alice`. Return None if the principal is not this tenant's."""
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
    """Return the tenant of a principal such as `User:red/alice`, or None if it names no existing tenant."""
    name, separator, _ = principal.partition(":")[2].partition(USER_SEPARATOR)
    return tenants.get(name) if separator else None


def owner_of(tenants: Mapping[str, Tenant], stored: str) -> Tenant | None:
    """Return the tenant that owns a stored topic, group or transactional id, or None."""
    name, separator, _ = stored.partition(NAME_SEPARATOR)
    return tenants.get(name) if separator else None
