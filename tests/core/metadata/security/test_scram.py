"""SCRAM credentials in the metadata: Kafka's answers, and that the record holds no password."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.security import scram
from moldau.core.metadata.security.scram import ScramDeletion, ScramUpsertion
from moldau.security.sasl.scram import ScramMechanism, salted_password
from tests.support.metadata.images import EMPTY, replayed

SHA256 = ScramMechanism.SCRAM_SHA_256
SALTED = salted_password(SHA256, "secret", b"salt", 4096)


def upsertion(name: str = "alice", mechanism: int = 1, iterations: int = 4096) -> ScramUpsertion:
    return ScramUpsertion(name, mechanism, iterations, b"salt", SALTED)


def codes(deletions: list[ScramDeletion], upsertions: list[ScramUpsertion]) -> dict[str, int]:
    outcomes = scram.decide_alteration(EMPTY, deletions, upsertions).answer
    return {name: refusal.code if refusal else 0 for name, refusal in outcomes.items()}


def test_credentials_are_set_found_and_removed() -> None:
    decision = scram.decide_alteration(EMPTY, [], [upsertion(), upsertion("bob", 2, 8192)])
    assert decision.answer == {"alice": None, "bob": None}
    image = replayed(EMPTY, decision.records)
    found = scram.find(image, "alice", SHA256)
    assert found is not None
    assert (found.salt, found.iterations) == (b"salt", 4096)
    assert SALTED not in (found.stored_key, found.server_key)
    assert scram.find(image, "alice", ScramMechanism.SCRAM_SHA_512) is None
    assert scram.users(image) == {"alice": [(1, 4096)], "bob": [(2, 8192)]}
    gone = scram.decide_alteration(image, [ScramDeletion("alice", 1)], [])
    assert scram.users(replayed(image, gone.records)) == {"bob": [(2, 8192)]}


def test_invalid_credential_changes_get_their_error_codes() -> None:
    assert codes([ScramDeletion("alice", 1)], []) == {"alice": ErrorCode.RESOURCE_NOT_FOUND}
    assert codes([], [upsertion("")]) == {"": ErrorCode.UNACCEPTABLE_CREDENTIAL}
    assert codes([], [upsertion(mechanism=0)]) == {"alice": ErrorCode.UNSUPPORTED_SASL_MECHANISM}
    assert codes([], [upsertion(iterations=4095)]) == {"alice": ErrorCode.UNACCEPTABLE_CREDENTIAL}
    assert codes([], [upsertion(iterations=16385)]) == {"alice": ErrorCode.UNACCEPTABLE_CREDENTIAL}
    assert codes([], [upsertion()._replace(salted_password=b"")]) == {"alice": ErrorCode.UNACCEPTABLE_CREDENTIAL}


def test_a_user_named_twice_warns_and_others_are_altered() -> None:
    decision = scram.decide_alteration(EMPTY, [], [upsertion(), upsertion(mechanism=2), upsertion("bob")])
    assert [record.name for record in decision.records] == ["bob"]
    assert codes([], [upsertion(), upsertion(mechanism=2)]) == {"alice": ErrorCode.DUPLICATE_RESOURCE}


def test_ending_a_login_that_nodes_use_succeeds_with_a_warning() -> None:
    image = replayed(EMPTY, scram.decide_alteration(EMPTY, [], [upsertion()]).records)
    other = upsertion()._replace(salted_password=salted_password(SHA256, "other", b"salt", 4096))

    def warns(password: str, deletions: list[ScramDeletion], upsertions: list[ScramUpsertion]) -> bool:
        in_use = [scram.ScramLogin("alice", SHA256, password)]
        decision = scram.decide_alteration(image, deletions, upsertions, in_use)
        assert decision.records
        return decision.answer["alice"] is not None

    assert warns("secret", [], [other])
    assert warns("secret", [ScramDeletion("alice", 1)], [])
    assert not warns("secret", [], [upsertion()])
    assert not warns("secret", [], [upsertion(mechanism=2)])
    assert not warns("other", [], [other])
    assert not warns("outdated", [ScramDeletion("alice", 1)], [])
