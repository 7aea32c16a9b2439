"""CreateAcls, DeleteAcls and the replay of ACL records. Pure; `moldau.security.acl` evaluates the ACLs.

An ACL has an id only in the log. Elsewhere it is identified by its contents, and duplicates are not stored. The checks,
their order and the messages are Kafka's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.base.ids import random_uuid
from moldau.core.metadata.creation import RandomBytes
from moldau.core.metadata.decision import Decision, Record
from moldau.core.metadata.draft import ImageDraft
from moldau.core.metadata.image import ClusterImage
from moldau.core.metadata.topics import OPERATIONS_MAX
from moldau.core.protocol.stored.metadata import AccessControlEntryRecord, RemoveAccessControlEntryRecord
from moldau.security.acl import CLUSTER_NAME, AclBinding, AclFilter, Operation, Pattern, Permission, Resource

Outcome = Refusal | None
Deleted = Refusal | list[AclBinding]

_TOO_MANY = Refusal(ErrorCode.POLICY_VIOLATION, "Unable to perform excessively large batch operation.")


def acl_problem(acl: AclBinding) -> Refusal | None:
    """Why an ACL is invalid, or None."""
    if acl.resource == Resource.CLUSTER and acl.name != CLUSTER_NAME:
        return _invalid("The only valid name for the CLUSTER resource is kafka-cluster")
    if not acl.name:
        return _invalid("Invalid empty resource name")
    for what, number, known in (
        ("resourceType", acl.resource, _RESOURCES),
        ("patternType", acl.pattern, _PATTERNS),
        ("operation", acl.operation, _OPERATIONS),
        ("permissionType", acl.permission, _PERMISSIONS),
    ):
        if number not in known:
            return _invalid(f"Invalid {what} UNKNOWN")
    if ":" not in acl.principal:
        return _invalid(
            f"Could not parse principal from `{acl.principal}` "
            "(no colon is present separating the principal type from the principal name)"
        )
    return None


def is_for_filters(acl: AclBinding) -> bool:
    """Whether the ACL has a value (ANY, MATCH) that only filters may have."""
    return (
        acl.resource == Resource.ANY
        or acl.pattern in (Pattern.ANY, Pattern.MATCH)
        or acl.operation == Operation.ANY
        or acl.permission == Permission.ANY
    )


def filter_problem(wanted: AclFilter) -> Refusal | None:
    """Why a DeleteAcls filter is invalid, or None."""
    if wanted.resource not in _RESOURCES or wanted.pattern not in _PATTERNS:
        return _invalid("Unknown patternFilter.")
    if wanted.operation not in _OPERATIONS or wanted.permission not in _PERMISSIONS:
        return _invalid("Unknown entryFilter.")
    return None


_RESOURCES = frozenset(Resource) - {Resource.UNKNOWN}
_PATTERNS = frozenset(Pattern) - {Pattern.UNKNOWN}
_OPERATIONS = frozenset(Operation) - {Operation.UNKNOWN}
_PERMISSIONS = frozenset(Permission) - {Permission.UNKNOWN}


def decide_creation(image: ClusterImage, wanted: Sequence[AclBinding], random: RandomBytes) -> Decision[list[Outcome]]:
    """Create ACLs, with one result each. An existing ACL is not created again.

    As in Kafka, one ACL with a filter-only value fails the whole request.
    """
    if any(map(is_for_filters, wanted)):
        return Decision([], [Refusal(ErrorCode.UNKNOWN_SERVER_ERROR)] * len(wanted))
    there = set(image.acls.values())
    records: list[Record] = []
    outcomes: list[Outcome] = []
    for acl in wanted:
        problem = acl_problem(acl)
        outcomes.append(problem)
        if problem is None and acl not in there:
            there.add(acl)
            records.append(_record(random_uuid(random(16)), acl))
    if len(records) > OPERATIONS_MAX:
        return Decision([], [_TOO_MANY] * len(outcomes))
    return Decision(records, outcomes)


def decide_deletion(image: ClusterImage, filters: Sequence[AclFilter]) -> Decision[list[Deleted]]:
    """Delete the matching ACLs. Each filter's result lists all its matches, even those of another filter."""
    doomed: dict[bytes, None] = {}
    answers: list[Deleted] = []
    for each in filters:
        problem = filter_problem(each)
        if problem is not None:
            answers.append(problem)
            continue
        found = {id: acl for id, acl in image.acls.items() if each.matches(acl)}
        doomed.update(dict.fromkeys(found))
        answers.append(list(found.values()))
    if len(doomed) > OPERATIONS_MAX:
        return Decision([], [_TOO_MANY] * len(answers))
    return Decision([RemoveAccessControlEntryRecord(id=id) for id in doomed], answers)


def _record(id: bytes, acl: AclBinding) -> AccessControlEntryRecord:
    return AccessControlEntryRecord(
        id, acl.resource, acl.name, acl.pattern, acl.principal, acl.host, acl.operation, acl.permission
    )


def _replay_entry(draft: ImageDraft, record: AccessControlEntryRecord) -> None:
    draft.acls[record.id] = AclBinding(
        record.resource_type,
        record.resource_name,
        record.pattern_type,
        record.principal,
        record.host,
        record.operation,
        record.permission_type,
    )


def _replay_removal(draft: ImageDraft, record: RemoveAccessControlEntryRecord) -> None:
    if draft.acls.discard(record.id) is None:
        raise CorruptData(f"metadata removes an ACL that is not there: {record.id.hex()}")


REPLAY: dict[type, Callable[[ImageDraft, Any], None]] = {
    AccessControlEntryRecord: _replay_entry,
    RemoveAccessControlEntryRecord: _replay_removal,
}


def dump(image: ClusterImage) -> Iterator[Record]:
    """The snapshot records of the ACLs."""
    for id, acl in image.acls.items():
        yield _record(id, acl)


def _invalid(text: str) -> Refusal:
    return Refusal(ErrorCode.INVALID_REQUEST, text)
