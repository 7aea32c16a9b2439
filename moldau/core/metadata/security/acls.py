"""Handles CreateAcls and DeleteAcls, and replays ACL records. `moldau.security.acl` evaluates ACLs.

An ACL has an id only in the log. Elsewhere it is identified by its contents, and duplicates are not stored. The checks,
their order and the messages are Kafka's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal, invalid_request
from moldau.core.base.ids import random_uuid
from moldau.core.metadata.decision import Decision, MetadataRecord
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_creation import RandomBytes
from moldau.core.metadata.topics.topic_records import OPERATIONS_MAX, TOO_MANY_OPERATIONS
from moldau.core.protocol.stored.metadata import AccessControlEntryRecord, RemoveAccessControlEntryRecord
from moldau.security.acl import (
    CLUSTER_NAME,
    AclBinding,
    AclFilter,
    AclOperation,
    AclPermissionType,
    AclResourceType,
    PatternType,
)

CreateAclOutcome = Refusal | None
DeleteAclsOutcome = Refusal | list[AclBinding]


def acl_problem(acl: AclBinding) -> Refusal | None:
    if acl.resource == AclResourceType.CLUSTER and acl.name != CLUSTER_NAME:
        return invalid_request("The only valid name for the CLUSTER resource is kafka-cluster")
    if not acl.name:
        return invalid_request("Invalid empty resource name")
    for what, number, known in (
        ("resourceType", acl.resource, _RESOURCES),
        ("patternType", acl.pattern, _PATTERNS),
        ("operation", acl.operation, _OPERATIONS),
        ("permissionType", acl.permission, _PERMISSIONS),
    ):
        if number not in known:
            return invalid_request(f"Invalid {what} UNKNOWN")
    if ":" not in acl.principal:
        return invalid_request(
            f"Could not parse principal from `{acl.principal}` "
            "(no colon is present separating the principal type from the principal name)"
        )
    return None


def has_filter_only_value(acl: AclBinding) -> bool:
    """Return whether the ACL has a value (ANY, MATCH) that only filters may have."""
    return (
        acl.resource == AclResourceType.ANY
        or acl.pattern in (PatternType.ANY, PatternType.MATCH)
        or acl.operation == AclOperation.ANY
        or acl.permission == AclPermissionType.ANY
    )


def filter_problem(wanted: AclFilter) -> Refusal | None:
    """Return an error if a DeleteAcls filter is invalid."""
    if wanted.resource not in _RESOURCES or wanted.pattern not in _PATTERNS:
        return invalid_request("Unknown patternFilter.")
    if wanted.operation not in _OPERATIONS or wanted.permission not in _PERMISSIONS:
        return invalid_request("Unknown entryFilter.")
    return None


_RESOURCES = frozenset(AclResourceType) - {AclResourceType.UNKNOWN}
_PATTERNS = frozenset(PatternType) - {PatternType.UNKNOWN}
_OPERATIONS = frozenset(AclOperation) - {AclOperation.UNKNOWN}
_PERMISSIONS = frozenset(AclPermissionType) - {AclPermissionType.UNKNOWN}


def decide_creation(
    image: MetadataImage, wanted: Sequence[AclBinding], random: RandomBytes
) -> Decision[list[CreateAclOutcome]]:
    """Create ACLs, with one result each. An existing ACL is not created again.

    As in Kafka, one ACL with a filter-only value fails the whole request.
    """
    if any(map(has_filter_only_value, wanted)):
        return Decision([], [Refusal(ErrorCode.UNKNOWN_SERVER_ERROR)] * len(wanted))
    existing = set(image.acls.values())
    records: list[MetadataRecord] = []
    outcomes: list[CreateAclOutcome] = []
    for acl in wanted:
        problem = acl_problem(acl)
        outcomes.append(problem)
        if problem is None and acl not in existing:
            existing.add(acl)
            records.append(AccessControlEntryRecord(random_uuid(random(16)), *acl))
    if len(records) > OPERATIONS_MAX:
        return Decision([], [TOO_MANY_OPERATIONS] * len(outcomes))
    return Decision(records, outcomes)


def decide_deletion(image: MetadataImage, filters: Sequence[AclFilter]) -> Decision[list[DeleteAclsOutcome]]:
    """Delete the ACLs that match any filter. An ACL is listed under every filter that matches it."""
    deleted: dict[bytes, None] = {}
    answers: list[DeleteAclsOutcome] = []
    for acl_filter in filters:
        problem = filter_problem(acl_filter)
        if problem is not None:
            answers.append(problem)
            continue
        matches = {id: acl for id, acl in image.acls.items() if acl_filter.matches(acl)}
        deleted.update(dict.fromkeys(matches))
        answers.append(list(matches.values()))
    if len(deleted) > OPERATIONS_MAX:
        return Decision([], [TOO_MANY_OPERATIONS] * len(answers))
    return Decision([RemoveAccessControlEntryRecord(id=id) for id in deleted], answers)


def _replay_entry(draft: MetadataDelta, record: AccessControlEntryRecord) -> None:
    draft.acls[record.id] = AclBinding(
        record.resource_type,
        record.resource_name,
        record.pattern_type,
        record.principal,
        record.host,
        record.operation,
        record.permission_type,
    )


def _replay_removal(draft: MetadataDelta, record: RemoveAccessControlEntryRecord) -> None:
    if draft.acls.discard(record.id) is None:
        raise CorruptData(f"metadata removes an ACL that does not exist: {record.id.hex()}")


REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {
    AccessControlEntryRecord: _replay_entry,
    RemoveAccessControlEntryRecord: _replay_removal,
}


def dump(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the records that recreate all ACLs in a snapshot."""
    for id, acl in image.acls.items():
        yield AccessControlEntryRecord(id, *acl)
