"""Kafka's rules of authorization as a short model that looks at every entry, however long that takes."""

from __future__ import annotations

from collections.abc import Iterable

from moldau.security.acl import OPERATIONS, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType

IMPLIED = {
    AclOperation.DESCRIBE: {AclOperation.READ, AclOperation.WRITE, AclOperation.DELETE, AclOperation.ALTER},
    AclOperation.DESCRIBE_CONFIGS: {AclOperation.ALTER_CONFIGS},
}


def model(acls: Iterable[AclBinding], question: tuple[str, str, int, int, str], *, open_without: bool) -> bool:
    """Kafka's rules, entry by entry."""
    principal, host, operation, resource, name = question
    found = allowed = False
    for acl in acls:
        literal = acl.pattern == PatternType.LITERAL and acl.name in (name, "*")
        prefixed = acl.pattern == PatternType.PREFIXED and name.startswith(acl.name)
        if acl.resource != resource or not (literal or prefixed):
            continue
        found = True
        if acl.principal not in (principal, "User:*") or acl.host not in (host, "*"):
            continue
        same = acl.operation in (operation, AclOperation.ALL)
        if acl.permission == AclPermissionType.DENY and same:
            return False
        if acl.permission == AclPermissionType.ALLOW and (
            same or acl.operation in IMPLIED.get(AclOperation(operation), ())
        ):
            allowed = True
    return allowed or (not found and open_without)


def operations(acls: Iterable[AclBinding], principal: str, host: str, kind: AclResourceType, name: str) -> int:
    """What an answer shows as authorized operations, where everybody may do all with what has no entries."""
    return sum(
        1 << each for each in OPERATIONS[kind] if model(acls, (principal, host, each, kind, name), open_without=True)
    )
