"""Records of features that are not served: no snapshot loses them."""

from __future__ import annotations

from moldau.core.metadata.image import verbatim_records
from moldau.core.protocol.stored.metadata import (
    DelegationTokenRecord,
    NoOpRecord,
    RegisterControllerRecord,
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
    ZkMigrationStateRecord,
)
from tests.support.metadata.images import EMPTY, replayed

KEPT = [
    UserScramCredentialRecord(name="alice", mechanism=1, iterations=4096),
    DelegationTokenRecord(token_id="t", owner="User:alice"),
    RegisterControllerRecord(controller_id=1, incarnation_id=b"i" * 16),
]


def test_kept_records_come_out_as_they_went_in() -> None:
    image = replayed(EMPTY, KEPT)
    assert list(verbatim_records.dump(image)) == KEPT
    assert replayed(EMPTY, list(verbatim_records.dump(image))).kept == image.kept


def test_a_later_record_replaces_an_earlier_one() -> None:
    image = replayed(EMPTY, [KEPT[0], UserScramCredentialRecord(name="alice", mechanism=1, iterations=8192)])
    assert [record.iterations for record in verbatim_records.dump(image)] == [8192]


def test_removal_records_drop_credentials_and_tokens() -> None:
    removals = [
        RemoveUserScramCredentialRecord(name="alice", mechanism=1),
        RemoveDelegationTokenRecord(token_id="t"),
    ]
    assert list(verbatim_records.dump(replayed(replayed(EMPTY, KEPT), removals))) == [KEPT[2]]


def test_no_op_and_migration_records_are_not_kept() -> None:
    assert replayed(EMPTY, [NoOpRecord(), ZkMigrationStateRecord(zk_migration_state=0)]).kept == {}
