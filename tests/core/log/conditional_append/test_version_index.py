"""What the index decides; that it follows the log is shown by
`tests/core/replication/append/test_conditional_log.py`.
"""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.protocol.partitioner import partition_of


def claim(key: str, version: int, id: str = "") -> VersionClaim:
    return VersionClaim(key.encode(), version, id.encode())


def text(outcome: Refusal | int | None) -> str:
    assert isinstance(outcome, Refusal)
    assert outcome.message is not None
    return outcome.message


def test_a_version_follows_that_of_its_key() -> None:
    index = VersionIndex()
    assert text(index.check_claims([claim("a", 2)])) == "MOLDAU_VERSION_CONFLICT expected=1 actual=0"
    batch = [claim("a", 1), claim("b", 1), claim("a", 2)]
    assert index.check_claims(batch) is None
    index.take(batch, 10)
    assert index.entries() == {b"a": (2, 12), b"b": (1, 11)}
    assert text(index.check_claims([claim("b", 2), claim("a", 2)])) == "MOLDAU_VERSION_CONFLICT expected=1 actual=2"
    refusal = index.check_claims([claim("a", 3), claim("a", 3)])
    assert isinstance(refusal, Refusal)
    assert refusal.records == ((1, "MOLDAU_VERSION_CONFLICT expected=2 actual=3"),)


def test_the_same_batch_is_known_by_its_ids() -> None:
    index = VersionIndex()
    batch = [claim("a", 1, "x"), claim("a", 2, "y"), claim("b", 1, "z")]
    index.take(batch, 5)
    assert index.check_claims(batch) == 5
    assert index.check_claims(batch[:2]) == 5  # all of them are there
    assert text(index.check_claims(batch[1:])).startswith("MOLDAU_VERSION_CONFLICT")  # these were no batch
    assert text(index.check_claims([claim("a", 1, "other"), *batch[1:]])).startswith("MOLDAU_VERSION_CONFLICT")
    assert text(index.check_claims([claim("b", 1)])).startswith("MOLDAU_VERSION_CONFLICT")
    index.take([claim("b", 2)], 8)
    assert text(index.check_claims(batch)) == "MOLDAU_VERSION_CONFLICT expected=0 actual=2"
    index.take([claim("c", 1)], 9)
    assert text(index.check_claims([claim("c", 1)])) == "MOLDAU_VERSION_CONFLICT expected=0 actual=1"  # it had no id


def test_keys_that_an_open_transaction_wrote_to_are_held() -> None:
    index = VersionIndex()
    index.take([claim("a", 1)], 0)
    index.take([claim("a", 2)], 1, producer_id=7)
    assert text(index.check_claims([claim("a", 3)])) == "MOLDAU_VERSION_CONFLICT expected=2 actual=2 pending=1"
    assert index.check_claims([claim("a", 3)], producer_id=7) is None
    index.end(7, 2, commit=False)
    assert index.check_claims([claim("a", 2)]) is None


def test_a_new_key_belongs_to_its_partition() -> None:
    own = partition_of(b"a", 3)
    other = (own + 1) % 3
    assert VersionIndex(own, 3).check_claims([claim("a", 1)]) is None
    assert text(VersionIndex(other, 3).check_claims([claim("a", 1)])) == (
        f"MOLDAU_NOT_ITS_PARTITION expected={own} actual={other}: produce with partitioner=murmur2_random"
    )


def test_keys_are_bounded_and_those_that_are_gone_make_room() -> None:
    index = VersionIndex(keys_max=2)
    index.take([claim("a", 1), claim("b", 1)], 0)
    refusal = index.check_claims([claim("c", 1)])
    assert isinstance(refusal, Refusal)
    assert refusal.code is ErrorCode.POLICY_VIOLATION
    assert "moldau.append.keys.max" in text(refusal)
    assert index.check_claims([claim("b", 2)]) is None
    index.start_offset = 1
    assert index.check_claims([claim("c", 1)]) is None
    assert len(index) == 1


def test_a_key_without_records_begins_again() -> None:
    index = VersionIndex()
    index.take([claim("a", 1)], 0)
    index.take([claim("a", 2), claim("b", 1)], 1)
    index.start_offset = 2
    assert index.check_claims([claim("a", 1)]) is None
    assert index.check_claims([claim("b", 2)]) is None
    assert index.entries() == {b"b": (1, 2)}


def test_the_ids_of_a_key_are_digested_once_per_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []

    def digest(ids: list[bytes]) -> int:
        sizes.append(len(ids))
        return 1

    monkeypatch.setattr("moldau.core.log.conditional_append.version_index._digest", digest)
    VersionIndex().take([claim("a", version, "id") for version in range(1, 101)], 0)
    assert sizes == [100]
