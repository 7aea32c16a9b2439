"""Access control entries: what creating and deleting comes to, and that a snapshot gives them back."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData, ErrorCode, Refusal
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import acls
from moldau.core.protocol.stored.metadata import RemoveAccessControlEntryRecord
from moldau.security.acl import AclBinding, AclFilter, AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.metadata.images import EMPTY, replayed

READ = AclBinding(
    AclResourceType.TOPIC,
    name="t",
    pattern=PatternType.LITERAL,
    principal="User:alice",
    host="*",
    operation=AclOperation.READ,
    permission=AclPermissionType.ALLOW,
)
WRITE = READ._replace(operation=AclOperation.WRITE)
GROUP = READ._replace(resource=AclResourceType.GROUP, name="g", pattern=PatternType.PREFIXED)


class Numbers:
    """Random bytes that count."""

    def __init__(self) -> None:
        self.count = 0

    def __call__(self, size: int) -> bytes:
        self.count += 1
        return self.count.to_bytes(size, "big")


RANDOM = Numbers()


def created(image: MetadataImage, *wanted: AclBinding) -> MetadataImage:
    decision = acls.decide_creation(image, wanted, RANDOM)
    assert decision.answer == [None] * len(wanted)
    return replayed(image, decision.records)


def test_a_duplicate_acl_is_stored_once() -> None:
    image = created(EMPTY, READ, WRITE, READ)
    assert list(image.acls.values()) == [READ, WRITE]
    assert acls.decide_creation(image, [WRITE], RANDOM).records == []


def test_a_dump_restores_the_acls() -> None:
    image = created(EMPTY, READ, GROUP)
    assert replayed(EMPTY, list(acls.dump(image))).acls == image.acls


def test_each_filter_reports_its_matches_and_each_acl_is_deleted_once() -> None:
    image = created(EMPTY, READ, WRITE, GROUP)
    filters = [AclFilter(resource=AclResourceType.TOPIC), AclFilter(operation=AclOperation.READ), AclFilter(name="no")]
    decision = acls.decide_deletion(image, filters)
    assert decision.answer == [[READ, WRITE], [READ, GROUP], []]
    assert replayed(image, decision.records).acls == {}
    assert len(decision.records) == 3


@pytest.mark.parametrize(
    ("change", "text"),
    [
        ({"resource": AclResourceType.CLUSTER}, "The only valid name for the CLUSTER resource is kafka-cluster"),
        ({"name": ""}, "Invalid empty resource name"),
        ({"resource": 99}, "Invalid resourceType UNKNOWN"),
        ({"pattern": 99}, "Invalid patternType UNKNOWN"),
        ({"operation": 99}, "Invalid operation UNKNOWN"),
        ({"permission": 99}, "Invalid permissionType UNKNOWN"),
        ({"principal": "alice"}, "Could not parse principal from `alice`"),
    ],
)
def test_an_invalid_acl_is_rejected_without_the_others(change: dict[str, object], text: str) -> None:
    decision = acls.decide_creation(EMPTY, [READ._replace(**change), WRITE], RANDOM)  # type: ignore[arg-type]
    refusal, other = decision.answer
    assert isinstance(refusal, Refusal)
    assert refusal.code == ErrorCode.INVALID_REQUEST
    assert (refusal.message or "").startswith(text)
    assert other is None
    assert len(decision.records) == 1


@pytest.mark.parametrize(
    "change",
    [
        {"resource": AclResourceType.ANY},
        {"pattern": PatternType.MATCH},
        {"operation": AclOperation.ANY},
        {"permission": AclPermissionType.ANY},
    ],
)
def test_a_filter_only_value_fails_the_whole_creation(change: dict[str, int]) -> None:
    only, unnamed = READ._replace(**change), READ._replace(name="")  # type: ignore[arg-type]
    decision = acls.decide_creation(EMPTY, [WRITE, only, unnamed, READ._replace(principal="alice")], RANDOM)
    assert decision.answer == [Refusal(ErrorCode.UNKNOWN_SERVER_ERROR)] * 4
    assert decision.records == []


@pytest.mark.parametrize(
    ("unknown", "text"),
    [
        (AclFilter(resource=99), "Unknown patternFilter."),
        (AclFilter(pattern=99), "Unknown patternFilter."),
        (AclFilter(operation=99), "Unknown entryFilter."),
        (AclFilter(permission=99), "Unknown entryFilter."),
    ],
)
def test_a_filter_with_an_unknown_code_is_rejected_and_deletes_nothing(unknown: AclFilter, text: str) -> None:
    image = created(EMPTY, READ, GROUP)
    decision = acls.decide_deletion(image, [unknown, AclFilter(resource=AclResourceType.GROUP)])
    assert decision.answer == [Refusal(ErrorCode.INVALID_REQUEST, text), [GROUP]]
    assert len(decision.records) == 1


def test_too_many_acls_in_one_request_are_rejected() -> None:
    wanted = [READ._replace(name=f"t{n}") for n in range(10_001)]
    decision = acls.decide_creation(EMPTY, wanted, RANDOM)
    assert decision.records == []
    assert {refusal.code for refusal in decision.answer if refusal} == {ErrorCode.POLICY_VIOLATION}


def test_removing_an_unknown_acl_is_corrupt_data() -> None:
    with pytest.raises(CorruptData):
        replayed(EMPTY, [RemoveAccessControlEntryRecord(id=b"x" * 16)])
