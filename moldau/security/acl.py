"""Defines ACLs and decides access by them, with the same results as Kafka's StandardAuthorizer.

- Super users may do anything. For other users, a deny wins over every allow.
- Allowing `read`, `write`, `delete` or `alter` also allows `describe`. Allowing `alter-configs` also allows
  `describe-configs`. A deny implies nothing.
- Each group of a user is an additional principal, such as `Group:devs`. A deny for the user or for any of its groups
  wins.

ACLs are indexed by resource, so a decision reads only the ACLs for the resource's name, its prefixes and "*". This
module does no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import NamedTuple

ANY_NAME = "*"
ANY_HOST = "*"
ANY_USER = "User:*"
CLUSTER_NAME = "kafka-cluster"
NO_GROUPS: frozenset[str] = frozenset()
CACHE_MAX = 50_000  # cached decisions; a full cache is cleared
CACHED_NAME_MAX = 500  # longer names are not cached: a request can contain names of any length


class AclResourceType(IntEnum):
    """The types of resource that an ACL can protect, numbered as in Kafka."""

    UNKNOWN = 0
    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class PatternType(IntEnum):
    """How an ACL's resource name is matched, numbered as in Kafka. ANY and MATCH are for filters only."""

    UNKNOWN = 0
    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class AclOperation(IntEnum):
    """The operations that an ACL can allow or deny, numbered as in Kafka."""

    UNKNOWN = 0
    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class AclPermissionType(IntEnum):
    """Whether an ACL allows or denies, numbered as in Kafka."""

    UNKNOWN = 0
    ANY = 1
    DENY = 2
    ALLOW = 3


# The operations of each resource type, as `authorized_operations` in responses reports them.
OPERATIONS: dict[AclResourceType, tuple[AclOperation, ...]] = {
    AclResourceType.TOPIC: (
        AclOperation.READ,
        AclOperation.WRITE,
        AclOperation.CREATE,
        AclOperation.DELETE,
        AclOperation.ALTER,
        AclOperation.DESCRIBE,
        AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
    ),
    AclResourceType.GROUP: (
        AclOperation.READ,
        AclOperation.DELETE,
        AclOperation.DESCRIBE,
        AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
    ),
    AclResourceType.CLUSTER: (
        AclOperation.CREATE,
        AclOperation.ALTER,
        AclOperation.DESCRIBE,
        AclOperation.CLUSTER_ACTION,
        AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
        AclOperation.IDEMPOTENT_WRITE,
    ),
}

# For each requested operation, the operations of an ALLOW entry that permit it.
_ALLOWS: dict[int, frozenset[int]] = {
    operation: frozenset({operation, AclOperation.ALL}) for operation in range(max(AclOperation) + 1)
}
_ALLOWS[AclOperation.DESCRIBE] |= {AclOperation.READ, AclOperation.WRITE, AclOperation.DELETE, AclOperation.ALTER}
_ALLOWS[AclOperation.DESCRIBE_CONFIGS] |= {AclOperation.ALTER_CONFIGS}


class AclBinding(NamedTuple):
    """An ACL and its resource pattern. The numbers are enum values as stored; unknown ones match nothing."""

    resource: int
    name: str
    pattern: int
    principal: str
    host: str
    operation: int
    permission: int


class AclFilter(NamedTuple):
    """Selects ACLs. None and ANY match everything. The pattern type MATCH selects all ACLs that apply to a name."""

    resource: int = AclResourceType.ANY
    name: str | None = None
    pattern: int = PatternType.ANY
    principal: str | None = None
    host: str | None = None
    operation: int = AclOperation.ANY
    permission: int = AclPermissionType.ANY

    def matches(self, acl: AclBinding) -> bool:
        return (
            self.resource in (AclResourceType.ANY, acl.resource)
            and self.principal in (None, acl.principal)
            and self.host in (None, acl.host)
            and self.operation in (AclOperation.ANY, acl.operation)
            and self.permission in (AclPermissionType.ANY, acl.permission)
            and self._matches_name(acl)
        )

    def _matches_name(self, acl: AclBinding) -> bool:
        """Return whether the ACL's resource name and pattern type pass this filter."""
        name = self.name
        pattern = self.pattern
        if pattern not in (PatternType.ANY, PatternType.MATCH, acl.pattern):
            return False
        if name is None or name == acl.name:
            return True
        if pattern != PatternType.MATCH:
            return False
        if acl.pattern == PatternType.LITERAL:
            return acl.name == ANY_NAME
        return acl.pattern == PatternType.PREFIXED and name.startswith(acl.name)


class AuthorizationResult(NamedTuple):
    """A decision, the ACL that caused it (if any), and the reason in words."""

    allowed: bool
    acl: AclBinding | None
    why: str


# A cache key: principal, host, operation, resource type, name (None for "any resource"), groups.
_Question = tuple[str, str, int, int, str | None, frozenset[str]]


class Authorizer:
    """Authorizes against one fixed set of ACLs, and caches its decisions. It is replaced when the ACLs change.

    In its methods, `groups` are further principals of the same client, such as "Group:devs". `everyone` is the wildcard
    principal. `probe` is the dummy resource name that `allows_any_resource` checks first.
    """

    __slots__ = (
        "_cache",
        "_cache_max",
        "_everyone",
        "_literal",
        "_of_type",
        "_prefix_sizes",
        "_prefixed",
        "_probe",
        "allow_without_acl",
        "super_users",
    )

    def __init__(
        self,
        acls: Iterable[AclBinding] = (),
        *,
        super_users: frozenset[str] = frozenset(),
        allow_without_acl: bool = False,
        everyone: str = ANY_USER,
        cache_max: int | None = None,
        probe: str = "hardcode",
    ) -> None:
        """Index ACLs by resource type and name, for fast authorization checks."""
        self._everyone = everyone
        self._cache_max = cache_max
        self._probe = probe
        self.super_users = super_users
        self.allow_without_acl = allow_without_acl
        self._literal: dict[tuple[int, str], list[AclBinding]] = {}
        self._prefixed: dict[tuple[int, str], list[AclBinding]] = {}
        self._of_type: dict[int, list[AclBinding]] = {}
        sizes: dict[int, set[int]] = {}
        for acl in acls:
            self._of_type.setdefault(acl.resource, []).append(acl)
            if acl.pattern == PatternType.LITERAL:
                self._literal.setdefault((acl.resource, acl.name), []).append(acl)
            elif acl.pattern == PatternType.PREFIXED:
                self._prefixed.setdefault((acl.resource, acl.name), []).append(acl)
                sizes.setdefault(acl.resource, set()).add(len(acl.name))
        self._prefix_sizes = {resource: sorted(lengths) for resource, lengths in sizes.items()}
        self._cache: dict[_Question, bool] = {}

    def allows(
        self, principal: str, host: str, operation: int, resource: int, name: str, groups: frozenset[str] = NO_GROUPS
    ) -> bool:
        """Return whether `principal`, such as "User:alice", may perform the operation on a resource from `host`."""
        key = (principal, host, operation, resource, name, groups)
        known = self._cache.get(key)
        if known is None:
            known = self.explain(*key).allowed
            if len(name) <= CACHED_NAME_MAX:
                self._remember(key, known)
        return known

    def _remember(self, key: _Question, allowed: bool) -> None:
        if len(self._cache) >= (self._cache_max or CACHE_MAX):
            self._cache.clear()
        self._cache[key] = allowed

    def is_super_user(self, principal: str, groups: frozenset[str] = NO_GROUPS) -> bool:
        users = self.super_users
        # As in Kafka, `User:*` is not a wildcard in super.users. In a tenant's list of administrators, it matches every
        # user.
        return (
            principal in users
            or not users.isdisjoint(groups)
            or (self._everyone != ANY_USER and self._everyone in users)
        )

    def reaches(self, principal: str, operation: int, resource: int, name: str) -> bool:  # noqa: ARG002
        """Return whether the principal's cluster-wide rights apply to this resource.

        Without tenants, they always do.
        """
        return True

    def explain(
        self, principal: str, host: str, operation: int, resource: int, name: str, groups: frozenset[str] = NO_GROUPS
    ) -> AuthorizationResult:
        """Decide whether the operation is allowed, and return the decision with its reason."""
        if self.is_super_user(principal, groups):
            return AuthorizationResult(True, None, f"{principal} is a super user")
        allowing: AclBinding | None = None
        has_acls = False
        for acl in self._acls_for(resource, name):
            has_acls = True
            if not self._applies(acl, principal, host, groups):
                continue
            if acl.permission == AclPermissionType.DENY:
                if acl.operation in (operation, AclOperation.ALL):
                    return AuthorizationResult(False, acl, "an entry denies it")
            elif acl.permission == AclPermissionType.ALLOW and allowing is None and acl.operation in _ALLOWS[operation]:
                allowing = acl
        if allowing is not None:
            return AuthorizationResult(True, allowing, "an entry allows it")
        if has_acls:
            return AuthorizationResult(False, None, "the resource has entries, and none allows it")
        if self.allow_without_acl:
            return AuthorizationResult(
                True, None, "the resource has no entries, and allow.everyone.if.no.acl.found is true"
            )
        return AuthorizationResult(False, None, "the resource has no entries")

    def allows_any_resource(
        self, principal: str, host: str, operation: int, resource: int, groups: frozenset[str] = NO_GROUPS
    ) -> bool:
        """Return whether `principal` may perform the operation on at least one resource of this type (KIP-679).

        Implied operations do not count here, as in Kafka.
        """
        key = (principal, host, operation, resource, None, groups)
        known = self._cache.get(key)
        if known is None:
            known = self._allows_any(principal, host, operation, resource, groups)
            self._remember(key, known)
        return known

    def _allows_any(self, principal: str, host: str, operation: int, resource: int, groups: frozenset[str]) -> bool:
        """Return whether some resource of this type is allowed to the principal and not also denied."""
        # As Kafka does, first check a dummy resource name. Super users always pass this check. With
        # `allow.everyone.if.no.acl.found`, other users can pass it too, even if they are denied other resources.
        if self.allows(principal, host, operation, resource, self._probe, groups):
            return True
        allowed: list[AclBinding] = []
        denied: set[tuple[int, str]] = set()
        for acl in self._of_type.get(resource, ()):
            if not self._applies(acl, principal, host, groups):
                continue
            if acl.operation not in (operation, AclOperation.ALL):
                continue
            if acl.permission == AclPermissionType.ALLOW:
                allowed.append(acl)
            elif acl.permission == AclPermissionType.DENY:
                if acl.name == ANY_NAME and acl.pattern == PatternType.LITERAL:
                    return False
                denied.add((acl.pattern, acl.name))
        if any(acl.name == ANY_NAME and acl.pattern == PatternType.LITERAL for acl in allowed):
            return True
        return any(not _covered(acl, denied) for acl in allowed)

    def operations(
        self, principal: str, host: str, resource: AclResourceType, name: str, groups: frozenset[str] = NO_GROUPS
    ) -> int:
        """Return the operations that the principal may perform on a resource, as a bit mask."""
        return sum(
            1 << operation
            for operation in OPERATIONS[resource]
            if self.allows(principal, host, operation, resource, name, groups)
        )

    def _applies(self, acl: AclBinding, principal: str, host: str, groups: frozenset[str]) -> bool:
        """Return whether an ACL's principal and host match this client."""
        return (acl.principal in (principal, self._everyone) or acl.principal in groups) and acl.host in (
            host,
            ANY_HOST,
        )

    def _acls_for(self, resource: int, name: str) -> Iterator[AclBinding]:
        """Yield the ACLs that apply to a resource: by its exact name, by the wildcard, or by a prefix."""
        yield from self._literal.get((resource, name), ())
        if name != ANY_NAME:
            yield from self._literal.get((resource, ANY_NAME), ())
        for size in self._prefix_sizes.get(resource, ()):
            if size > len(name):
                break
            yield from self._prefixed.get((resource, name[:size]), ())


def _covered(acl: AclBinding, denied: set[tuple[int, str]]) -> bool:
    """Return whether every resource of an ALLOW ACL is also denied. `denied` holds the denied names and prefixes."""
    if acl.pattern == PatternType.LITERAL and (PatternType.LITERAL, acl.name) in denied:
        return True
    return any((PatternType.PREFIXED, acl.name[:size]) in denied for size in range(1, len(acl.name) + 1))
