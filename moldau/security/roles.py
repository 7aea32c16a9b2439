"""Translates roles, such as `reader` or `connector`, to ACLs and back.

Granting a role gives a user several permissions (`RolePart`), such as reading the topic `orders`. Each permission is
stored as the ACLs that it needs, plus a marker. A marker is a dummy ACL on a name such as `role:reader::topics:orders`.
No topic can have such a name, so a marker permits nothing.

The markers record which roles are granted, and therefore which ACLs are still needed. Markers are ordinary ACLs, so
they work with Apache Kafka too. Exports, backups and tenant isolation treat them like any other ACL. This module does
no I/O.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from moldau.security.acl import (
    ANY_HOST,
    ANY_NAME,
    AclBinding,
    AclOperation,
    AclPermissionType,
    AclResourceType,
    PatternType,
)
from moldau.security.tenants.tenant import NAME_SEPARATOR, USER_SEPARATOR

READER = "reader"
WRITER = "writer"
STREAM_PROGRAM = "stream-program"
CONNECTOR = "connector"
EVENT_STORE = "event-store"
DEFAULT_WORKER_GROUP = "connect"
VALUE_LENGTH_MAX = 1000
EVENT_STORE_SUFFIXES = ("", "-snapshots", "-keys", "-parked", "-processes", "-turns")
# A cut topic's name does not start with `topic.prefix`, because consumers subscribe to everything under that prefix.
CUT_TOPIC_PREFIX = "__moldau-cuts."

_TOPIC = AclResourceType.TOPIC
_GROUP = AclResourceType.GROUP
_TRANSACTIONAL_ID = AclResourceType.TRANSACTIONAL_ID
_READ = (AclOperation.READ,)
_WRITE = (AclOperation.WRITE,)
_PRODUCE = (AclOperation.WRITE, AclOperation.CREATE)  # the topic rights of `kafka-acls.sh --producer`
_OWN = (*_READ, *_PRODUCE, AclOperation.DESCRIBE_CONFIGS)

# Operations on a resource. A name that ends in `*` is a prefix.
_Right = tuple[Sequence[AclOperation], AclResourceType, str]

# Maps each role and option to a function that returns the rights to grant. Its arguments are the name in the grant,
# such as a connector's name, and one value of the option. The rights under the key `name` depend only on the first
# argument.
_RIGHTS: dict[str, dict[str, Callable[[str, str], list[_Right]]]] = {
    READER: {
        "topics": lambda _, topic: [(_READ, _TOPIC, topic)],
        "groups": lambda _, group: [(_READ, _GROUP, group)],
    },
    WRITER: {
        "topics": lambda _, topic: [(_PRODUCE, _TOPIC, topic)],
        "transactional_ids": lambda _, id: [(_WRITE, _TRANSACTIONAL_ID, id)],
    },
    STREAM_PROGRAM: {
        "name": lambda app, _: [
            (_READ, _GROUP, app),
            (_WRITE, _TRANSACTIONAL_ID, f"{app}-*"),
            ((*_OWN, AclOperation.DELETE), _TOPIC, f"{app}-*"),
        ],
        "reads": lambda _, topic: [(_READ, _TOPIC, topic)],
        "writes": lambda _, topic: [(_PRODUCE, _TOPIC, topic)],
        "cuts": lambda _, prefix: [(_READ, _TOPIC, f"{CUT_TOPIC_PREFIX}{prefix}.*")],
    },
    CONNECTOR: {
        "name": lambda _name, _: [],
        "reads": lambda name, topic: [(_READ, _TOPIC, topic), (_READ, _GROUP, f"connect-{name}")],
        "writes": lambda _, topic: [(_PRODUCE, _TOPIC, topic)],
        "dead_letters": lambda _, topic: [(_PRODUCE, _TOPIC, topic)],
        "cuts": lambda _, prefix: [((*_READ, *_PRODUCE), _TOPIC, f"{CUT_TOPIC_PREFIX}{prefix}.*")],
        "worker_group": lambda name, group: [
            (_OWN, _TOPIC, f"{group}-offsets"),
            (_WRITE, _TRANSACTIONAL_ID, f"{group}-{name}-*"),
            (_WRITE, _TRANSACTIONAL_ID, f"{group}-{name}@*"),  # for a connector with the setting `node`
        ],
    },
    EVENT_STORE: {
        "topics": lambda _, topic: [
            *((_OWN, _TOPIC, topic + suffix) for suffix in EVENT_STORE_SUFFIXES),
            (_WRITE, _TRANSACTIONAL_ID, f"{topic}-txn-*"),
            (_WRITE, _TRANSACTIONAL_ID, f"{topic}-writer-*"),
            (_READ, _GROUP, f"{topic}.subscription.*"),
        ],
    },
}
ROLES = tuple(_RIGHTS)

_TOPIC_KEYS = frozenset({"topics", "reads", "writes", "dead_letters", "cuts", "worker_group"})
_TOPIC_PATTERN = re.compile(r"[A-Za-z0-9._-]*\*?")
_MARKER = re.compile(r"(?:(?P<tenant>[a-z0-9-]+)\.)?role:([a-z-]+):([^:]*):([a-z_]+):(.*)", re.DOTALL)


class RolePart(NamedTuple):
    """One permission within a granted role, such as a reader's permission for one topic.

    If an operator grants a role to a tenant's user, `tenant` is that tenant's name. It is then added as a prefix to the
    resource names.
    """

    principal: str
    role: str
    name: str
    key: str
    value: str
    tenant: str = ""

    def acls(self) -> list[AclBinding]:
        """Return the ACLs for this permission. The last is a dummy ACL, which marks the permission as granted."""
        prefix = self.tenant and self.tenant + NAME_SEPARATOR
        acls = []
        for operations, kind, name in _RIGHTS[self.role][self.key](self.name, self.value):
            stored = prefix + name
            prefixed = stored != ANY_NAME and stored.endswith("*")
            pattern = PatternType.PREFIXED if prefixed else PatternType.LITERAL
            acls += [self._allow(op, kind, stored[:-1] if prefixed else stored, pattern) for op in operations]
        marker = f"{prefix}role:{self.role}:{self.name}:{self.key}:{self.value}"
        return [*acls, self._allow(AclOperation.DESCRIBE, _TOPIC, marker, PatternType.LITERAL)]

    def _allow(self, operation: int, kind: int, name: str, pattern: int) -> AclBinding:
        return AclBinding(kind, name, pattern, self.principal, ANY_HOST, operation, AclPermissionType.ALLOW)


def role_acls(principal: str, entry: Mapping[str, Any], tenant: str = "") -> list[AclBinding]:
    """Return the ACLs for a grant such as `{"role": "reader", "topics": ["orders"]}`.

    Raise ValueError if the grant is invalid.
    """
    return acls_of(parts_to_grant(principal, entry, tenant))


def acls_of(parts: Iterable[RolePart]) -> list[AclBinding]:
    return list(dict.fromkeys(acl for part in parts for acl in part.acls()))


def parts_to_grant(principal: str, entry: Mapping[str, Any], tenant: str = "") -> list[RolePart]:
    """Split a role grant into single permissions, such as one for each topic. Raise ValueError if the grant is invalid.

    `principal` goes into the ACLs unchanged, even with a `tenant`. If the role needs a name and `entry` has none, the
    user's name is used.
    """
    role, name, values = _checked(principal, entry)
    named = "name" in _RIGHTS[role]
    if named and not name:
        name = _name(role, principal.partition(":")[2].rpartition(USER_SEPARATOR)[2])
    if not values.keys() & {"topics", "reads", "writes"}:
        raise ValueError(f"the role {role} needs {'topics to read or write (reads, writes)' if named else 'topics'}")
    if role == CONNECTOR and "writes" in values:
        values.setdefault("worker_group", [DEFAULT_WORKER_GROUP])
    if named:
        values = {"name": [""], **values}
    return [RolePart(principal, role, name, key, value, tenant) for key, listed in values.items() for value in listed]


def parts_to_revoke(principal: str, entry: Mapping[str, Any], existing: Iterable[AclBinding]) -> list[RolePart]:
    """Return the granted permissions of a role that `entry` selects for revocation.

    An entry that lists no topics or other resources selects the whole role. Raise ValueError if the entry is invalid.
    """
    role, name, values = _checked(principal, entry)
    held = [part for part in granted(existing) if part[:2] == (principal, role) and name in ("", part.name)]
    if not values:
        return held
    chosen = [part for part in held if part.value in values.get(part.key, ())]
    for grant_name in dict.fromkeys(part.name for part in chosen):
        # When the last topic is revoked, also revoke the permissions that are useless without a topic.
        left = [part for part in held if part.name == grant_name and part not in chosen]
        keys = {part.key for part in left}
        if not keys & {"topics", "reads", "writes"}:
            chosen += left
        elif "writes" not in keys:
            chosen += [part for part in left if part.key == "worker_group"]
    return chosen


def acls_to_delete(revoked: Sequence[RolePart], existing: Sequence[AclBinding]) -> list[AclBinding]:
    """Return the existing ACLs that were needed only by the permissions in `revoked`."""
    gone = set(revoked)
    unneeded = set(existing).difference(acls_of(part for part in granted(existing) if part not in gone))
    return [acl for acl in acls_of(revoked) if acl in unneeded]


def granted(acls: Iterable[AclBinding]) -> list[RolePart]:
    """Return the permissions that were granted through roles, sorted. Each is recorded as a dummy ACL in `acls`."""
    parts = []
    for acl in acls:
        match = _MARKER.fullmatch(acl.name) if acl.resource == _TOPIC else None
        if match is not None and match[4] in _RIGHTS.get(match[2], ()):
            part = RolePart(acl.principal, match[2], match[3], match[4], match[5], match["tenant"] or "")
            if part.acls()[-1] == acl:
                parts.append(part)
    return sorted(parts)


def _checked(principal: str, entry: Mapping[str, Any]) -> tuple[str, str, dict[str, list[str]]]:
    """Validate a role grant, and return its role, its name and its values by option. Raise ValueError if invalid."""
    role = entry.get("role")
    if not isinstance(role, str) or role not in _RIGHTS:
        raise ValueError(f"{role} is not a role: use one of {', '.join(ROLES)}")
    if ":" not in principal:
        raise ValueError(f"{principal} is not a principal: write User:{principal}")
    values: dict[str, list[str]] = {}
    for key, option in entry.items():
        if key == "role" or option is None or option in ((), []):
            continue
        if key not in _RIGHTS[role]:
            raise ValueError(f"the role {role} has no option {key}: its options are {', '.join(_RIGHTS[role])}")
        listed = [option] if isinstance(option, str) else option
        if not isinstance(listed, (list, tuple)) or not all(isinstance(value, str) for value in listed):
            raise ValueError(f"{key} of the role {role} must be a name or a list of names")
        values[key] = [_value(role, key, value) for value in dict.fromkeys(listed)]
    names = values.pop("name", [])
    if len(names) > 1:
        raise ValueError(f"the role {role} takes one name")
    return role, _name(role, names[0]) if names else "", values


def _value(role: str, key: str, value: str) -> str:
    """Return the value of a role's option unchanged, or raise ValueError if it is invalid."""
    if not 0 < len(value) <= VALUE_LENGTH_MAX:
        raise ValueError(f"a name in {key} must have 1 to {VALUE_LENGTH_MAX} characters")
    if key in _TOPIC_KEYS and not _TOPIC_PATTERN.fullmatch(value):
        raise ValueError(f"'{value}' in {key} is neither a topic name nor a prefix followed by *")
    if "*" in value and (role == EVENT_STORE or key in ("cuts", "worker_group")):
        raise ValueError(f"'{value}' in {key} cannot be a prefix: other names are derived from it")
    return value


def _name(role: str, name: str) -> str:
    """Return the name of a stream program or connector in a grant. Raise ValueError if it is invalid."""
    if not name or "*" in name or ":" in name:
        raise ValueError(f"'{name}' cannot be the name of a {role}: use a name without '*' or ':'")
    return name
