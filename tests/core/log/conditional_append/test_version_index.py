"""What the index decides; that it follows the log is shown by
`tests/core/replication/append/test_conditional_log.py`.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.conditional_append.claims import VersionClaim
from moldau.core.log.conditional_append.version_index import VersionIndex
from moldau.core.protocol.event_records import DELETED_VERSION, receipt_name
from moldau.core.protocol.partitioner import partition_of
from tests.support.log.versioned_batches import heads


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
    assert heads(index, "ab") == {b"a": (2, 12), b"b": (1, 11)}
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


def test_a_new_key_in_the_wrong_partition_is_rejected() -> None:
    own = partition_of(b"a", 3)
    other = (own + 1) % 3
    assert VersionIndex(own, 3).check_claims([claim("a", 1)]) is None
    assert text(VersionIndex(other, 3).check_claims([claim("a", 1)])) == (
        f"MOLDAU_NOT_ITS_PARTITION expected={own} actual={other}: produce with partitioner=murmur2_random"
    )


def test_keys_are_bounded_if_a_limit_is_set() -> None:
    index = VersionIndex(keys_max=2)
    index.take([claim("a", 1), claim("b", 1)], 0)
    refusal = index.check_claims([claim("c", 1)])
    assert isinstance(refusal, Refusal)
    assert refusal.code is ErrorCode.POLICY_VIOLATION
    assert "moldau.append.keys.max" in text(refusal)
    assert index.check_claims([claim("b", 2)]) is None


def test_a_trimmed_key_keeps_its_version_unless_it_is_a_receipt() -> None:
    index = VersionIndex()
    index.take([claim("a", 1, "x"), claim(receipt_name(0, "x"), 1)], 0)
    index.start_offset = 2
    assert text(index.check_claims([claim("a", 1, "x")])).endswith("expected=0 actual=1")
    assert index.check_claims([claim("a", 2), claim(receipt_name(0, "x"), 1)]) is None
    assert index.locate(b"a", 0, None, 9, False, b"x") == (1, False, 0, [], None)


def test_a_deletion_marker_follows_any_version_and_nothing_follows_it() -> None:
    index = VersionIndex()
    marker = claim("a", DELETED_VERSION)
    assert index.check_claims([marker]) is None
    index.take([claim("a", 1, "x")], 0)
    assert text(index.check_claims([marker._replace(checks=((b"a", 2),))])).endswith("actual=1 check=0")
    assert index.check_claims([marker._replace(checks=((b"a", 1),))]) is None
    index.take([marker], 1)
    for later in (claim("a", 1, "x"), claim("a", 2), marker):
        assert text(index.check_claims([later])).endswith(f"actual={DELETED_VERSION}")
    assert index.locate(b"a", 0, None, 9, False, b"x") == (DELETED_VERSION, False, 1, (), None)


def test_a_transactional_batch_is_no_duplicate_of_an_earlier_one() -> None:
    index = VersionIndex()
    index.take([claim("receipt", 1, "x")], 0)
    assert text(index.check_claims([claim("receipt", 1, "x")], producer_id=7)).endswith("expected=0 actual=1")


def test_a_batch_may_expect_the_versions_of_other_keys() -> None:
    def expecting(*checks: tuple[bytes, int]) -> list[VersionClaim]:
        return [claim("x", 1, "id")._replace(checks=((b"none", 0),)), claim("x", 2, "id")._replace(checks=checks)]

    index = VersionIndex()
    index.take([claim("a", 1)], 0)
    index.take([claim("b", 1)], 1, producer_id=7)
    assert index.check_claims(expecting((b"a", 1), (b"x", 0))) is None
    refusal = index.check_claims(expecting((b"a", 1), (b"a", 0)))
    assert isinstance(refusal, Refusal)
    assert refusal.records == ((1, "MOLDAU_VERSION_CONFLICT expected=0 actual=1 check=2"),)
    assert text(index.check_claims(expecting((b"b", 1)))).endswith("expected=1 actual=1 pending=1 check=1")
    assert index.check_claims(expecting((b"b", 1)), producer_id=7) is None
    index.take(expecting((b"a", 1)), 2)
    index.take([claim("a", 2)], 4)
    assert index.check_claims(expecting((b"a", 1))) == 2  # a retry succeeds although the check would fail now


def test_an_expected_key_belongs_to_the_partition() -> None:
    other = next(key for key in (b"b", b"c", b"d", b"e") if partition_of(key, 3) != partition_of(b"a", 3))
    outcome = VersionIndex(partition_of(b"a", 3), 3).check_claims([claim("a", 1)._replace(checks=((other, 0),))])
    assert text(outcome).startswith("MOLDAU_NOT_ITS_PARTITION")


def test_a_stream_that_started_again_hides_its_earlier_records() -> None:
    index = VersionIndex()  # of a replica that has not deleted them
    for offset, (version, id) in enumerate([(1, "old"), (2, ""), (3, ""), (1, "new"), (2, "")]):
        index.take([claim("a", version, id)], offset)
    assert index.locate(b"a", 0, None, 9, False, b"old") == (2, False, 4, [(1, 1, 3), (2, 2, 4)], None)
    assert index.locate(b"a", 0, None, 1, True, b"new") == (2, False, 4, [(2, 2, 4)], (1, 3))


def test_a_transaction_whose_marker_was_deleted_unread_holds_nothing() -> None:
    index = VersionIndex()
    index.take([claim("a", 1)], 0, producer_id=7)
    index.start_offset = 5
    index.skip_to(5)
    assert index.check_claims([claim("a", 1)]) is None
